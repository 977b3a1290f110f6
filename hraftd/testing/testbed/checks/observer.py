"""
Checks Raft's invariants (figure 3 and related rules) throughout a simulation.

:class:`Observer` is called for each event on each server. It remembers all leaders, all
committed entries, the contents of each disk and the last index that each state machine
has applied. It raises :exc:`~hraftd.raft.invariants.InvariantViolated` at the first
event that breaks a rule. The checks on disks and messages are in
:mod:`hraftd.testing.testbed.checks.observed_disks`. Checks that need only the current
state of all servers, and no history, are in :mod:`hraftd.raft.invariants`.

The observer takes no part in the algorithm.

See Raft figure 3, 5.4 and 7, and dissertation 4.1 and (for reads) 6.4.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import Factory, define

from hraftd.raft.configuration import Configuration
from hraftd.raft.invariants import InvariantViolated, name, require
from hraftd.raft.leader import Leader
from hraftd.raft.messages import HardState
from hraftd.testing.testbed.checks.observed_disks import (
    ObservedDisk,
    ObservedDisks,
    check_succession,
)

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Entry, Payload, Snapshot
    from hraftd.raft.progress import Progress
    from hraftd.raft.ready import Ready


@define
class _ServerRun:
    """One run of a server, from start to exit, with its last checked state."""

    server: ConsensusModule
    hard_state: HardState
    configuration: Configuration
    configuration_index: int
    commit_index: int
    entries: dict[int, Entry] = Factory(dict)
    last_index: int = 0
    led_term: int | None = None
    snapshot: Snapshot | None = None
    #: For each read round, the highest index that was committed on any server when the
    #: read was requested.
    reads: dict[int, int] = Factory(dict)
    #: The leader's progress record and match index for each other member, keyed by id.
    known: dict[str, tuple[Progress, int]] = Factory(dict)


class Observer(ObservedDisks):
    """
    Checks every event on every server, and raises on the first violation.

    Call these methods:

    - :meth:`observe` after each event on a server;
    - :meth:`handed_out` for each Ready, and :meth:`saved` when its content is on disk;
    - :meth:`called` and :meth:`answered` when a request or a response is sent;
    - :meth:`compacted` when a server's own snapshot is on its disk, and
      :meth:`restored` when a received snapshot has been loaded into its state machine;
    - :meth:`elected` when a server becomes leader, and :meth:`asked` for each read.

    A server that restarts is a new :class:`~hraftd.raft.consensus.ConsensusModule` with
    the same id. Call :meth:`forget` first if its disk was wiped. The observer must know
    all servers before they commit anything.

    The cost of a check depends on how much the event changed, not on the length of the
    logs. Entries are compared backwards from the end, until one is found that was
    already there. Earlier entries are correct by induction, since each new entry is
    checked together with the term of its predecessor.

    :ivar leaders: the leader of each term.
    """

    def __init__(self) -> None:
        super().__init__()
        self.leaders: dict[int, str] = {}
        #: The term in which each entry was committed.
        self._committed_in: dict[int, int] = {}
        #: Each entry's payload and its predecessor's term, keyed by index and term.
        self._entries: dict[tuple[int, int], tuple[Payload, int | None]] = {}
        self._lives: dict[str, _ServerRun] = {}
        #: For each wiped server, the latest term that had a leader when it was wiped.
        self._wiped_in: dict[str, int] = {}

    def forget(self, server_id: str) -> None:
        """Forget a server whose disk was wiped, so that it can restart empty."""
        self._lives.pop(server_id, None)
        self._disks.pop(server_id, None)
        self._wiped_in[server_id] = max(self.leaders, default=0)

    def observe(self, server: ConsensusModule) -> None:
        """Check a server's current state against the history so far."""
        life = self._life(server)
        before = life.hard_state
        if (server.current_term, server.voted_for) != (
            before.current_term,
            before.voted_for,
        ):
            check_succession(server.server_id, before, server)
            life.hard_state = server.hard_state
        self._check_own_snapshot(life)
        kept = self._check_entries(life)
        self._check_configuration(life)
        self._check_leadership(life, kept)
        self._check_committed(life, kept)
        self._check_stable(life, kept)
        self._check_followers(life)
        if server.led_term != life.led_term:
            # Read rounds are numbered afresh in each leader's term.
            life.reads.clear()
        life.configuration = server.configuration
        life.configuration_index = server.log.configuration_index
        life.last_index = server.log.last_index
        life.led_term = server.led_term

    def _life(self, server: ConsensusModule) -> _ServerRun:
        life = self._lives.get(server.server_id)
        if life is not None and life.server is server:
            return life
        log = server.log
        saved = log.between(log.memory_index + 1, server.stable_index)
        disk = self._disks.setdefault(
            server.server_id,
            ObservedDisk(
                server.hard_state, {entry.index: entry for entry in saved}, log.snapshot
            ),
        )
        disk.received.clear()
        if (
            life is not None
            and life.entries
            and not any(one.entries or one.snapshot for one in self._disks.values())
        ):
            # The server bootstrapped a cluster but went down before any disk had the
            # first entry. That entry was never sent, so the next attempt may differ
            # from it.
            self._entries.clear()
        held = {
            index: entry
            for index, entry in disk.entries.items()
            if index > log.memory_index
        }
        saved_hard_state = disk.hard_state
        if not saved_hard_state.current_term and not disk.entries and not log.snapshot:
            saved_hard_state = HardState(votes_from=None)
        require(
            server.hard_state == saved_hard_state
            and log.snapshot == disk.snapshot
            and held == {entry.index: entry for entry in saved},
            f"the state that {server.server_id} started with differs from the state "
            "on its disk",
        )
        life = self._lives[server.server_id] = _ServerRun(
            server=server,
            hard_state=disk.hard_state,
            configuration=server.configuration,
            configuration_index=log.configuration_index,
            commit_index=log.snapshot_index,
            snapshot=log.snapshot,
        )
        disk.applied = disk.compared = log.snapshot_index
        return life

    def _check_own_snapshot(self, life: _ServerRun) -> None:
        """
        Check that a server's new snapshot covers only committed entries (Raft 7).

        The snapshot must also be newer than the one it replaces.
        """
        snapshot = life.server.log.snapshot
        if snapshot is not None and snapshot is not life.snapshot:
            self._check_snapshot(life.server.server_id, snapshot)
            before = 0 if life.snapshot is None else life.snapshot.last_index
            require(
                snapshot.last_index > before,
                f"{life.server.server_id} replaced its snapshot at index {before} "
                f"with one at index {snapshot.last_index}, which is not newer",
            )
        life.snapshot = snapshot

    def _check_entries(self, life: _ServerRun) -> int:
        """
        Check the Log Matching property for a server's new entries.

        :return: the last index up to which the log has not changed.
        """
        server = life.server
        log = life.server.log
        new: list[Entry] = []
        kept = log.last_index
        while kept > log.memory_index:
            (entry,) = log.between(kept, kept)
            if life.entries.get(kept) is entry:
                break
            new.append(entry)
            kept -= 1
        for entry in reversed(new):
            previous_term = log.term_at(entry.index - 1)
            content = (entry.payload, previous_term)
            if not (previous_term or 0) <= entry.term <= server.current_term:
                raise InvariantViolated(
                    f"terms are out of order in the log of {server.server_id}: "
                    f"{name(entry)} follows an entry from term {previous_term}, and "
                    f"the current term is {server.current_term}"
                )
            if self._entries.setdefault((entry.index, entry.term), content) != content:
                raise InvariantViolated(
                    f"Log Matching: {server.server_id} holds a different version of "
                    f"{name(entry)}, or different entries before it"
                )
            life.entries[entry.index] = entry
        for index in range(log.last_index + 1, life.last_index + 1):
            life.entries.pop(index, None)
        return kept

    @staticmethod
    def _check_configuration(life: _ServerRun) -> None:
        """
        Check that the configuration matches the log, and that changes never overlap.

        A leader may begin a membership change only after the previous change and an
        entry from its own term are committed. See dissertation 4.1, and Ongaro's 2015
        correction on the raft-dev mailing list.
        """
        server = life.server
        log = life.server.log
        index = log.configuration_index
        if index <= log.snapshot_index:
            expected = log.snapshot and log.snapshot.configuration
            require(
                expected is None or server.configuration == expected,
                f"the configuration that {server.server_id} uses differs from the one "
                f"in its snapshot at index {log.snapshot_index}",
            )
            return
        entry = life.entries.get(index)
        require(
            index <= log.last_index
            and entry is not None
            and entry.payload == server.configuration,
            lambda: (
                f"{server.server_id} uses the configuration from entry {index}, but "
                "its log has no such entry"
            ),
        )
        if index == life.configuration_index or server.led_term is None:
            return
        require(
            life.configuration_index <= server.commit_index
            and log.term_at(server.commit_index) == server.led_term,
            f"{server.server_id}, the leader of term {server.led_term}, started a "
            f"membership change at entry {index} when only entries up to "
            f"{server.commit_index} were committed",
        )

    def _check_leadership(self, life: _ServerRun, kept: int) -> None:
        """Check Election Safety, Leader Append-Only and Leader Completeness."""
        server = life.server
        term = server.led_term
        if term is None:
            return
        if term == life.led_term:
            require(
                kept >= life.last_index,
                f"Leader Append-Only: {server.server_id} changed its log after entry "
                f"{kept} while it was the leader of term {term}",
            )
            return
        elected = self.leaders.setdefault(term, server.server_id)
        require(
            elected == server.server_id,
            f"Election Safety: {elected} and {server.server_id} were both elected in "
            f"term {term}",
        )
        for index, entry in self.committed.items():
            if self._committed_in[index] < term:
                _require_in_log(server, entry)

    def _check_committed(self, life: _ServerRun, kept: int) -> None:
        """Check State Machine Safety, and that the commit index never decreases."""
        server = life.server
        log = life.server.log
        commit_index = server.commit_index
        require(
            max(life.commit_index, log.snapshot_index)
            <= commit_index
            <= server.log.last_index,
            lambda: (
                f"the commit index of {server.server_id} changed from "
                f"{life.commit_index} to {commit_index}, but it must never decrease, "
                f"and must lie between the snapshot (index {log.snapshot_index}) and "
                f"the end of the log (index {server.log.last_index})"
            ),
        )
        first = max(min(life.commit_index, kept), log.memory_index) + 1
        newly = log.between(first, commit_index)
        for entry in newly:
            known = self.committed.get(entry.index)
            if known is None:
                self._check_commitment(life, entry)
            elif known is not entry and known != entry:
                raise InvariantViolated(
                    f"State Machine Safety: {server.server_id} considers "
                    f"{name(entry)} committed, but {name(known)} was already "
                    "committed at the same index"
                )
        if server.led_term is not None and commit_index > life.commit_index:
            require(
                newly[-1].term == server.led_term,
                f"{server.server_id}, the leader of term {server.led_term}, committed "
                f"{name(newly[-1])} by counting replicas (figure 8)",
            )
        life.commit_index = commit_index

    def _check_commitment(self, life: _ServerRun, entry: Entry) -> None:
        """
        Check that a newly committed entry was committed by a leader.

        A majority must also have saved the entry.
        """
        server = life.server
        require(
            server.led_term is not None,
            f"{server.server_id} considers {name(entry)} committed, but no leader has "
            "committed it",
        )
        holders = {
            server_id
            for server_id, disk in self._disks.items()
            if self._holds(disk, entry.index, entry.term)
        }
        # One event can commit an entry and then begin to change the configuration.
        require(
            server.configuration.is_majority(holders)
            or life.configuration.is_majority(holders),
            f"{server.server_id} committed {name(entry)} before a majority had saved "
            f"it; it is only on the disks of {sorted(holders)}",
        )
        self.committed[entry.index] = entry
        self._committed_in[entry.index] = server.current_term
        if isinstance(entry.payload, Configuration):
            self._configurations[entry.index] = entry.payload
        for other in self._lives.values():
            if (other.server.led_term or 0) > server.current_term:
                _require_in_log(other.server, entry)

    def _check_stable(self, life: _ServerRun, kept: int) -> None:
        """Check that the entries a server considers durable are on its disk."""
        server = life.server
        log = life.server.log
        disk = self._disks[server.server_id]
        first = max(min(disk.compared, kept), log.memory_index) + 1
        for entry in log.between(first, server.stable_index):
            if not self._holds(disk, entry.index, entry.term):
                raise InvariantViolated(
                    f"{server.server_id} wrongly believes that {name(entry)} is on "
                    "its disk"
                )
        require(
            server.stable_index < log.snapshot_index
            or self._holds(disk, log.snapshot_index, log.snapshot_term),
            lambda: (
                f"{server.server_id} wrongly believes that its snapshot at index "
                f"{log.snapshot_index} is on its disk"
            ),
        )
        disk.compared = server.stable_index

    def _check_followers(self, life: _ServerRun) -> None:
        """
        Check that each member has the entries up to its match index on disk.

        A match index must also never decrease. There are two exceptions to the disk
        check: a member in a later term may have replaced entries that it accepted in
        this term, and a removed server may have lost its disk before a deposed leader
        learns of the removal.
        """
        role = life.server.role
        if not isinstance(role, Leader):
            life.known.clear()
            return
        log = life.server.log
        for server_id, progress in role.progress.items():
            match_index = progress.match_index
            before, matched = life.known.get(server_id, (progress, 0))
            if before is progress and matched == match_index:
                continue
            is_member = life.server.configuration.get(server_id) is not None
            disk = self._disks.get(server_id) if is_member else None
            term = log.term_at(match_index) if match_index >= log.snapshot_index else 0
            is_there = (
                disk is None
                or disk.hard_state.current_term > life.server.current_term
                or self._wiped_in.get(server_id, 0) > life.server.current_term
                or not term
                or self._holds(disk, match_index, term)
            )
            require(
                is_there and (before is not progress or match_index > matched),
                f"{life.server.server_id} has an invalid match index for {server_id}: "
                f"it changed from {matched} to {match_index}",
            )
            life.known[server_id] = (progress, match_index)

    def elected(self, server: ConsensusModule) -> None:
        """
        Check that a majority of the voters have saved a vote for a new leader.

        Servers that have since moved to a later term, or were wiped, are assumed to
        have voted for it.
        """
        term = server.current_term
        leader_id = server.server_id
        against = {
            server_id
            for server_id, disk in self._disks.items()
            if disk.hard_state.current_term < term
            or (
                disk.hard_state.current_term == term
                and disk.hard_state.voted_for != leader_id
            )
        }
        voters = {voter.id for voter in server.configuration.voters}
        require(
            server.configuration.is_majority(voters - against),
            f"{leader_id} became the leader of term {term} without a majority: it did "
            f"not get the votes of {sorted(against)}",
        )

    def handed_out(self, server: ConsensusModule, ready: Ready) -> None:
        """Check a Ready: the entries to be applied and the reads to be served."""
        life = self._lives[server.server_id]
        disk = self._disks[server.server_id]
        for entry in ready.committed:
            if not (
                entry.index == disk.applied + 1
                and entry == self.committed.get(entry.index)
                and (
                    server.max_unsynced_bytes > 0
                    or entry == disk.entries.get(entry.index)
                )
            ):
                raise InvariantViolated(
                    f"State Machine Safety: {server.server_id} applied {name(entry)} "
                    f"after entry {disk.applied}, but entries must be applied in "
                    "order, once they are committed and on disk"
                )
            disk.applied = entry.index
        in_memory = server.log.last_index - server.log.memory_index
        require(
            not ready.committed
            or min(disk.applied, server.stable_index) < server.log.last_index
            or in_memory <= server.timing.memory_entries,
            lambda: (
                f"{server.server_id} has applied its whole log, but still keeps "
                f"{in_memory} entries in memory"
            ),
        )
        for confirmed in ready.confirmed_reads:
            since = life.reads.pop(confirmed.round, 0)
            require(
                since <= confirmed.index and confirmed.index in self.committed,
                f"{server.server_id} allowed a read at entry {confirmed.index}, but "
                f"entry {since} was already committed when the read was requested",
            )

    def restored(self, server: ConsensusModule, snapshot: Snapshot) -> None:
        """Check a snapshot that a server has received and restored its state from."""
        disk = self._disks[server.server_id]
        require(
            snapshot == disk.snapshot and snapshot.last_index > disk.applied,
            f"{server.server_id} restored the wrong snapshot: it restored index "
            f"{snapshot.last_index}, but it has applied entries up to {disk.applied}, "
            f"and the snapshot on its disk is at index {disk.snapshot_index}",
        )
        disk.applied = snapshot.last_index

    def asked(self, server: ConsensusModule, round_: int) -> None:
        """
        Note that a read has started waiting for heartbeat round ``round_``.

        The highest index committed so far is recorded, because the read must see at
        least that entry.
        """
        life = self._lives[server.server_id]
        life.reads[round_] = max(self.committed, default=0)


def _require_in_log(leader: ConsensusModule, entry: Entry) -> None:
    require(
        entry.index <= leader.log.snapshot_index
        or leader.log.matches(entry.index, entry.term),
        f"Leader Completeness: {leader.server_id} leads term {leader.led_term} without "
        f"{name(entry)}, which is committed",
    )
