"""Bugs that show only while a message, a request or a save is on its way."""

from tests.mutants.mutant import Mutant

_LEASES = "tests.server.test_lease_races"
_SAVES = "tests.server.test_crashes_during_saves"
_LOCKS = "tests.client.test_lock_races"
_MEMBERS = "tests.etcd_api.test_member_races"

_NEW_VALUE = 'self.value = f"{self._client._session.random_hex(16)} {self._holder}"'
_SYNCED_COMMIT = "min(self._committed.last_applied, self._core.stable_index)"

RACE_MUTANTS = (
    # Lease reads during a leadership transfer.
    Mutant(
        "a leader gets its lease back when a transfer times out",
        "hraftd.raft.leader",
        "            self.transfer = None\n            is_due = True\n",
        "            self.transfer = None\n"
        "            server.told_to_campaign = 0\n"
        "            is_due = True\n",
        "dissertation 6.4.1",
    ),
    Mutant(
        "a leader gets its lease back when its TimeoutNow fails",
        "hraftd.raft.leader",
        "self.transfer.call is call:\n",
        "self.transfer.call is call:\n            self._server.told_to_campaign -= 1\n",
        "dissertation 6.4.1",
        test=_LEASES,
    ),
    Mutant(
        "one target that declines to campaign speaks for all",
        "hraftd.raft.leader",
        "told_to_campaign -= 1",
        "told_to_campaign = 0",
        "dissertation 6.4.1",
        test=_LEASES,
    ),
    # A follower that crashes during a slow save.
    Mutant(
        "a follower stores a commit index beyond its saved log",
        "hraftd.server.driver",
        _SYNCED_COMMIT,
        "self._committed.last_applied",
        "hraftd",
    ),
    Mutant(
        "a stored commit index is limited by the log in memory",
        "hraftd.server.driver",
        _SYNCED_COMMIT,
        "min(self._committed.last_applied, self._core.log.last_index)",
        "hraftd",
        is_whole=True,
    ),
    Mutant(
        "entries are saved ahead of the floors that came before them",
        "hraftd.server.driver",
        "            self._floor_table.save()\n            saving = ",
        "            saving = ",
        "hraftd",
        test=_SAVES,
    ),
    Mutant(
        "a snapshot that arrives during the save of another counts as saved",
        "hraftd.raft.outbox",
        "max(self.stable_index, ready.snapshot.last_index)",
        "max(self.stable_index, self.log.snapshot_index)",
        "Raft 7",
        test=_SAVES,
    ),
    # A lock object that is used again.
    Mutant(
        "a lock keeps its value after a release",
        "hraftd.client.locking.held_key",
        _NEW_VALUE,
        f"if self._reason != 'released':\n            {_NEW_VALUE}",
        "hraftd",
        is_whole=True,
    ),
    Mutant(
        "the cleanup after a cancelled acquisition overtakes its request",
        "hraftd.client.locking.held_key",
        "        later.addCallback(lambda _: request.pending)\n",
        "",
        "hraftd",
        test=_LOCKS,
    ),
    Mutant(
        "a lock adopts the key that its earlier use has left",
        "hraftd.client.locking.acquisition",
        "if found is not None and found.value == self._value:\n",
        "if found is not None and found.value[32:] == self._value[32:]:\n"
        "            self._value = found.value\n",
        "hraftd",
        test=_LOCKS,
    ),
    # etcd's member calls during a join.
    Mutant(
        "a removal misses a member that has just joined",
        "hraftd.node.etcd_api.members",
        "if member := self._find(request, record.id):",
        "if member := None:",
        "hraftd",
        test=_MEMBERS,
    ),
    Mutant(
        "a server that is removed while the leader probes it still joins",
        "hraftd.server.membership.changes",
        "            if known is None:\n                # The verdict",
        "            if False:\n                # The verdict",
        "hraftd",
        test=_MEMBERS,
    ),
    Mutant(
        "a write of the roster overwrites one that it has not seen",
        "hraftd.node.gateway.etcd.roster_keeper",
        "Transaction((unchanged,), (write,))",
        "Transaction((), (write,))",
        "hraftd",
        test=_MEMBERS,
    ),
)
