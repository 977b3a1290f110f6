"""
Knows which replicas are really damaged, and fails if a correct one is outvoted.

It also fails if a node halts although no two replicas have differed.

A *flaw* stands for a wrong value that no user reads, so that all other checks still
apply. It changes only the node's digest. It survives restarts, and a node that installs
a snapshot has its sender's flaw from then on, or none.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import chain, count
from math import inf
from typing import TYPE_CHECKING

from hraftd.raft.messages import InstallSnapshot
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.probes import after, before
from hraftd.simulator.whole.situations import Situation

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.node.node import Node
    from hraftd.raft.messages import Snapshot
    from hraftd.simulator.whole.cluster import Cluster
    from hraftd.simulator.whole.machines import Machine


class Flaws:
    """
    The flaws of all machines in one schedule.

    :ivar has_struck: whether any replica has been damaged so far.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.has_struck = False
        #: By log index, the flaws that scans have met there, with 0 for none.
        self._scanned: defaultdict[int, set[int]] = defaultdict(set)
        self._numbers = count(1)
        self._flaws: dict[Machine, int] = {}
        #: For each machine, the flaws of the snapshots that it has begun to save.
        self._received: dict[Machine, dict[int, int]] = {}
        #: The last log entry before the wrong values are overwritten.
        self._until: float = inf
        cluster.listeners.append(self._notice_start)

    def of(self, machine: Machine) -> int:
        """Return a number that identifies a machine's flaw; 0 if it has none."""
        return self._flaws.get(machine, 0)

    def damage(self, machine: Machine) -> None:
        """Give one machine a new flaw, after all earlier ones are overwritten."""
        self._flaws = {machine: next(self._numbers)}
        self._until = inf
        for received in self._received.values():
            received.clear()
        self.has_struck = True

    def overwrite_after(self, index: int) -> None:
        """Let the log entry after ``index`` correct every replica."""
        self._until = index

    def _notice_start(self, moment: Moment, machine: Machine) -> None:
        if moment is not Moment.START or (node := machine.node) is None:
            return
        received = self._received.setdefault(machine, {})
        log = node.server.consensus.log
        if not log.last_index:
            self._flaws.pop(machine, None)
        self._adopt(machine, log.snapshot)
        received.clear()
        self._follow_snapshots(machine, node)
        self._judge_verdicts(machine, node)

    def _adopt(self, machine: Machine, snapshot: Snapshot | None) -> None:
        received = self._received[machine]
        if snapshot is None or snapshot.last_index not in received:
            return
        self._flaws[machine] = flaw = received.pop(snapshot.last_index)
        if flaw and snapshot.last_index <= self._until:
            Situation.COPIED_FLAW.count(self._cluster.transcript, machine.id)

    def _follow_snapshots(self, machine: Machine, node: Node) -> None:
        offered: dict[int, int] = {}

        def handling(request: object) -> None:
            if isinstance(request, InstallSnapshot):
                senders = {each.id: self.of(each) for each in self._cluster.members}
                offered[request.snapshot.last_index] = senders.get(request.leader_id, 0)

        def saving(*_: object, snapshot: Snapshot | None = None, **__: object) -> None:
            if snapshot is not None:
                index = snapshot.last_index
                self._received[machine][index] = offered[index]

        before(node.server, "handle", handling)
        before(node.parts.storage, "save", saving)
        before(node.server.consensus, "restored", lambda it: self._adopt(machine, it))

    def _judge_verdicts(self, machine: Machine, node: Node) -> None:
        server = node.server
        scanned_flaw = 0
        was_outvoted = server.health.is_outvoted
        was_halted = server.replica_checks.is_halted

        def with_flaw(checksums: Iterator[int]) -> Iterator[int]:
            nonlocal scanned_flaw
            scanned_flaw = self.of(machine) if server.last_applied <= self._until else 0
            self._scanned[server.last_applied].add(scanned_flaw)
            return chain(checksums, [scanned_flaw]) if scanned_flaw else checksums

        def judge() -> None:
            nonlocal was_outvoted, was_halted
            is_halted = server.replica_checks.is_halted
            if is_halted and not was_halted and machine.is_observed:
                Situation.HALTED.count(self._cluster.transcript, machine.id)
                if len(self._scanned[server.replica_checks.index]) < 2:
                    details = f"{machine.id} halts, although all replicas are equal"
                    self._cluster.verdict.fail(Promise.COMPARISONS, details)
            was_halted = is_halted
            # A node may withdraw only after volumes have been restored.
            if server.health.is_outvoted and not was_outvoted and machine.is_observed:
                Situation.OUTVOTED.count(self._cluster.transcript, machine.id)
                if not scanned_flaw:
                    details = f"{machine.id} is outvoted, although its data is correct"
                    self._cluster.verdict.fail(Promise.COMPARISONS, details)
            was_outvoted = server.health.is_outvoted

        after(server.replica_checks, "_checksums", with_flaw)
        server.on_change(judge)
