"""Bugs in the layers around the Raft core, which ``--whole`` has to find."""

from __future__ import annotations

from tests.mutants.mutant import Mutant


def _bug(name: str, module: str, right: str, wrong: str) -> Mutant:
    return Mutant(name, f"hraftd.{module}", right, wrong, "hraftd", is_whole=True)


WHOLE_MUTANTS = (
    # Bugs that hraftd 0.4.0 had.
    _bug(
        "a recovered cluster keeps its id, so former members can return",
        "node.recovery",
        "[], str(cluster), snapshot=snapshot)",
        "[], str(cluster) if members[1:] else self.cluster_id, snapshot=snapshot)",
    ),
    _bug(
        "a restore adds a fixed billion, so a second one repeats indexes",
        "gateway.backups",
        "continue_index(known, await self._time_after(known))",
        "known + 1_000_000_000",
    ),
    _bug(
        "a restore does not raise indexes that have passed the backup's",
        "gateway.backups",
        "if requests.all_peers_support_user_tokens():",
        "if index >= requests.applied_index:",
    ),
    _bug(
        "indexes continue in microseconds since 1970, with 16 digits",
        "kv.indexes",
        "_SINCE_1970 if index >= 10**15 else _SINCE_2026",
        "_SINCE_1970",
    ),
    _bug(
        "a follower adds its own outdated offset to a forwarded write's index",
        "gateway.forwarding",
        "Applied(applied.index + applied.index_offset, applied.result)",
        "self._with_own_offset(applied)",
    ),
    _bug(
        "new bytes overtake pipelined requests that are waiting for their turn",
        "web.channel",
        "        self._unread += data\n",
        "        if self._is_postponed:\n"
        "            self._unread, data = data, self._unread\n"
        "        self._unread += data\n",
    ),
    _bug(
        "the founder acknowledges writes before the others have joined",
        "server.formation",
        "        if suffix is None:\n",
        "        if True:\n",
    ),
    _bug(
        "a forwarded write keeps waiting for a frozen leader",
        "server.forwarded",
        "if core.now != self._due:",
        "if True:",
    ),
    _bug(
        "concurrent calls return to the hung address of a name",
        "client.suspects",
        "return known.suspects.split(others + declined)",
        "return list(resolved), []",
    ),
    _bug(
        "every write waits for a leader that clients cannot reach",
        "client.retry",
        "if self._leads_nowhere(leader) or leader in session.endpoints.suspects:",
        "if self._leads_nowhere(leader):",
    ),
    _bug(
        "a lock that does not wait gives up on the cluster after a second",
        "client.locks",
        "left = self._timeout",
        "left = max(left, 1.0)",
    ),
    _bug(
        "a watch fails at the first node that has discarded its changes",
        "client.watching",
        "self._record_compaction(error, reasons)",
        "raise",
    ),
    _bug(
        "a watch's index falls back between the changes of one entry",
        "client.watching",
        "                self._taken = self._reached\n",
        "                pass\n",
    ),
)
