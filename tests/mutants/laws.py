"""Bugs that need the rough cases of a law in ``tests/laws``, which must detect them."""

from tests.mutants.mutant import Mutant

LAW_MUTANTS = (
    Mutant(
        "a shared renewal sorts its leases, but not their TTLs",
        "hraftd.node.etcd_api.renewals",
        "RenewLeases(tuple(distinct))",
        "RenewLeases(tuple(sorted(distinct)))",
        "hraftd",
        caught_by="tests/laws/test_together.py",
    ),
    Mutant(
        "a stopping node cancels a slow gRPC call like a stream",
        "hraftd.node.etcd_api.grpc.connection",
        "if stream.is_endless and (is_overdue or stream.is_answered):",
        "if is_overdue or (stream.is_endless and stream.is_answered):",
        "hraftd",
        caught_by="tests/laws/test_times.py",
    ),
    Mutant(
        "a former member joins without the consent of root",
        "hraftd.node.gateway.etcd.roster_keeper",
        "if applicant is not None and self._lacks_consent(newcomer):",
        "if applicant and applicant.value == 'new' and self._lacks_consent(newcomer):",
        "hraftd",
        caught_by="tests/laws/test_ways_in.py",
    ),
    Mutant(
        "a waiter grants one grace period in all, not one for each handover",
        "hraftd.client.locking.lock_queue",
        "await sleep(self._reactor, _GRACE)",
        "ends = vars(self).setdefault(self.key, self._seconds() + _GRACE)\n"
        "                await sleep(self._reactor, max(ends - self._seconds(), 0))",
        "hraftd",
        caught_by="tests/laws/test_times.py",
    ),
    Mutant(
        "a late attempt's index is compared with an index of the log",
        "hraftd.node.gateway.writes.attempts",
        "since >= self._store.client_index(self._recent_from)",
        "since >= self._recent_from",
        "hraftd",
        caught_by="tests/laws/test_numbering.py",
    ),
    Mutant(
        "a follower's lag starts again when it has no leader",
        "hraftd.server.health",
        "        if core.leader_id is None:\n            self.lag = 0.0\n",
        "        if core.leader_id is None:\n"
        "            self.lag, self._log_lag = 0.0, Lag(self._ticks_with_leader)\n",
        "hraftd",
        caught_by="tests/laws/test_times.py",
    ),
    Mutant(
        "a lock that finds its own key counts on it without a renewal",
        "hraftd.client.locking.acquisition",
        "found.value == self._value:\n            return Finding.UNCONFIRMED",
        "found.value == self._value:\n            return Finding.GRANTED",
        "hraftd",
        caught_by="tests/laws/test_ways_in.py",
    ),
    Mutant(
        "a table that has forgotten a key ignores where the history starts",
        "hraftd.node.gateway.writes.attempts",
        "since >= forgotten and since >= self.history_start",
        "since >= (forgotten or self.history_start)",
        "hraftd",
        caught_by="tests/laws/test_fill_levels.py",
    ),
    Mutant(
        "a denied mirror deletes only the file that it has written",
        "hraftd.client.mirroring.files",
        "if state.credentials == self._credentials:",
        "if path == self._file and state.credentials == self._credentials:",
        "hraftd",
        caught_by="tests/laws/test_mirror_caches.py",
    ),
    Mutant(
        "a hash names the revision at which its scan has ended",
        "hraftd.node.etcd_api.cluster",
        "        response = omit_defaults(\n            compact_revision=",
        "        latest = self._backend.revision\n"
        "        response = omit_defaults(\n            compact_revision=",
        "hraftd",
        caught_by="tests/laws/test_fill_levels.py",
    ),
    Mutant(
        "a token keeps its rights until some password changes",
        "hraftd.security.tokens",
        "elif users is self._source[0]:",
        "elif (old := self._source[0]) and {*old.by_digest} == {*users.by_digest}:",
        "hraftd",
        caught_by="tests/laws/test_revocation.py",
    ),
)
