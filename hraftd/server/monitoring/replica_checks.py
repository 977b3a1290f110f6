"""
Compares the members' states in the background, without writing to the log.

Raft guarantees equal logs, but a bug or bad memory can still change one member's state.
So the leader regularly begins a *round*, by naming its last index in its heartbeats and
in every request that leads up to the next entry. No follower can apply that next entry
before it knows of the round. Each member freezes its state at the index, computes a
*digest* in short steps, and reports it in its responses. The leader then relays the
digest of the majority, and each member judges itself.

A false alarm is worse than a missed one, so:

- A member abstains unless it is exactly at the round's entry. It may have restarted or
  installed a snapshot since, or run an earlier release, which ignores the round.
- A member is *outvoted* only by *independent replicas* that form a majority of the
  voters, and never by a single replica. Any other difference is a *dispute*, which
  blames nobody.
- A dispute between voters *halts* every member, once each voter has reported or is
  down. A voter that is merely slow may yet decide it, and an outvoted one has lost
  already. A nonvoter that differs from all voters halts alone. Nobody halts while the
  members run different releases.
- A member that installs a snapshot is no longer independent, since it has copied any
  fault of the leader's, whether or not that fault is known yet. So a leader can send
  snapshots during a dispute, and the cluster keeps its redundancy.
- The first round in which a member has the agreed digest makes it independent, and ends
  its being outvoted. If too few replicas are independent, a digest is agreed only when
  every member has it, so that nobody is left to outvote. Only an agreed digest ends a
  halt.

A replicated class has a similar check
(:mod:`hraftd.replicated.checkpoints.checksum_reports`), in which only voters count.
Here, a nonvoter can second a sole voter.

This is not in the paper.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from attrs import define, evolve, field
from twisted.logger import Logger

from hraftd.common.steps import STEP_DELAY_SECONDS
from hraftd.raft.messages import Comparison, Unfitness
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import AppendEntries, AppendEntriesResponse

#: What clients of an outvoted server are told.
OUTVOTED = "this node's data differs from the majority's; try another node"

#: What clients of a halted server are told.
HALTED = (
    "the nodes' data differs, and no majority agrees on it; `hraftd status` says how "
    "to choose a copy"
)

#: Rounds are at least this many times as far apart as the leader's scan kept it busy.
_IDLE_FACTOR = 50

#: If a step of a scan seems to take longer, the process was probably suspended.
_MAX_STEP_SECONDS = 0.05

#: A digest has to fit into the numbers that servers exchange.
_MODULUS = 1 << 63

_log = Logger()


@define(eq=False)
class _Round:
    """What one server knows about a round."""

    #: The leader's term, which is also the term of the round's entry, and the round's
    #: number in that term.
    id: tuple[int, int] = (0, 0)
    #: This server's digest, and the majority's.
    own: int | None = None
    agreed: int | None = None
    #: On the leader, the digest of each member that has reported one.
    reports: dict[str, int] = field(factory=dict)
    #: The members that were independent replicas when they reported.
    independent: set[str] = field(factory=set)
    #: Those of them that were outvoted when they reported.
    outvoted: set[str] = field(factory=set)
    #: Those members that the leader has told to halt.
    halted: tuple[str, ...] = ()
    is_judged: bool = False

    @property
    def has_differences(self) -> bool:
        return len(set(self.reports.values())) > 1


@define(eq=False)
class ReplicaChecks:
    """One server's part in the comparisons. It abstains until :meth:`start`."""

    _core: ConsensusModule
    _clock: IReactorTime
    #: The usual number of seconds between two rounds.
    _interval: float
    #: Returns the index of the last entry that is applied.
    _applied: Callable[[], int]
    #: Called when this server's standing, or :attr:`is_disputed`, has changed.
    _on_change: Callable[[], object]

    #: The index at which to call :meth:`scan_if_reached`.
    index: int = field(default=0, init=False)
    #: Whether this server's state differs from the majority's.
    is_outvoted: bool = field(default=False, init=False)
    #: Whether the last round found differences, and no majority.
    is_disputed: bool = field(default=False, init=False)
    #: Whether this server refuses requests until a dispute is settled.
    is_halted: bool = field(default=False, init=False)
    #: False while this server's state may be an unconfirmed copy of another's.
    is_independent: bool = field(default=True, init=False)
    #: How often this server has compared its state with the majority's.
    completed: int = field(default=0, init=False)

    _checksums: Callable[[], Iterator[int]] | None = field(default=None, init=False)
    _has_own_release: Callable[[str], bool] = field(default=lambda _: True, init=False)
    _round: _Round = field(factory=_Round, init=False)
    _next_step: IDelayedCall | None = field(default=None, init=False)
    _completed_at: float = field(default=0.0, init=False)
    #: Whether a round has ended without an agreed digest since the last one completed.
    _was_undecided: bool = field(default=False, init=False)
    #: The next round begins at the later of these times. The first can be brought
    #: forward; the second limits the cost, and lets the last round finish.
    _due: float = field(default=-inf, init=False)
    _not_before: float = field(default=-inf, init=False)

    def start(
        self,
        checksums: Callable[[], Iterator[int]],
        *,
        is_outvoted: bool = False,
        is_halted: bool = False,
        is_independent: bool = True,
        has_own_release: Callable[[str], bool] = lambda _: True,
    ) -> None:
        """
        Take part from now on.

        :param checksums: freezes the state, and returns numbers whose sum depends only
            on that state. Each takes at most a few milliseconds to compute.
        :param is_outvoted: whether the server was outvoted before it restarted.
        :param is_halted: likewise, whether it was halted.
        :param is_independent: whether the loaded state is an independent replica.
        :param has_own_release: returns whether a peer runs this release of hraftd.
        """
        self._checksums = checksums
        self.is_outvoted = is_outvoted
        self.is_halted = is_halted
        self.is_independent = is_independent
        self._has_own_release = has_own_release
        self._completed_at = self._clock.seconds()

    def stop(self) -> None:
        """Abandon any scan, and abstain from now on."""
        self._checksums = None
        self._enter(_Round(), 0)

    @property
    def age(self) -> float:
        """Seconds since this server last completed a comparison, or else started."""
        return self._clock.seconds() - self._completed_at

    @property
    def is_suspect(self) -> bool:
        """Whether this server's state may be wrong, so that it must not be served."""
        return self.is_outvoted or self.is_halted

    @property
    def is_uncounted(self) -> bool:
        """Whether this server is not independent, and a round has failed to fix it."""
        return not self.is_independent and (self.is_disputed or self._was_undecided)

    # The leader.

    @property
    def withholds_snapshot_from(self) -> list[str]:
        """The members that need this server's snapshot, if it leads while outvoted."""
        core = self._core
        if not self.is_outvoted or core.led_term is None:
            return []
        return [
            server_id
            for server_id, progress in core.check_leader().progress.items()
            if progress.next_index < core.log.first_index
        ]

    def hurry(self) -> None:
        """Begin the next round soon, because a member may have just started."""
        self._due = -inf

    def poll(self) -> None:
        """Begin a round if this server leads and one is due. Call this every tick."""
        core = self._core
        now = self._clock.seconds()
        last = self._round
        if self._checksums is None or core.led_term is None or now < self._not_before:
            return
        term, number = last.id
        if term == core.led_term:
            # A halted leader adds few entries, and one may have removed a member.
            has_news = self.is_halted and core.log.last_index > self.index
            if (now < self._due and not has_news) or last.own is None:
                return
            # Members that have not reported by now abstain.
            self._set_disputed(last.agreed is None and last.has_differences)
            if self._halt(awaits_absent=False):
                return
        self._due = now + self._interval
        self._enter(_Round((core.led_term, number + 1)), core.log.last_index)
        self._announce()

    def record(
        self, server_id: str, request: AppendEntries, response: AppendEntriesResponse
    ) -> None:
        """Count the digest in a follower's response, if there is one."""
        comparison = request.comparison
        digest = response.own_digest
        if comparison is None or (request.term, comparison.number) != self._round.id:
            return
        if response.unfitness == Unfitness.OUTVOTED:
            self._round.outvoted.add(server_id)
        if digest is not None:
            self._count(server_id, digest, is_independent=response.digest is not None)

    def _count(self, server_id: str, digest: int, *, is_independent: bool) -> None:
        current = self._round
        term, _ = current.id
        if term != self._core.led_term or server_id in current.reports:
            return
        current.reports[server_id] = digest
        if is_independent:
            current.independent.add(server_id)
        if current.has_differences and not self.is_halted:
            _log.warn(
                "the replicas differ at entry {index}; the digests are {digests}",
                index=self.index,
                digests=", ".join(
                    f"{each:x} on {who}" for who, each in current.reports.items()
                ),
            )
        if current.agreed is None and self._is_agreed(digest):
            current.agreed = digest
            self._set_disputed(False)
            self._announce()
        elif current.agreed is None and self._have_all_reported():
            self._set_disputed(current.has_differences)
            self._announce()
        self._halt(awaits_absent=True)
        self._judge()

    def _halt(self, *, awaits_absent: bool) -> bool:
        """Announce any further members that must halt; return whether there are any."""
        halted = self._members_to_halt(awaits_absent=awaits_absent)
        if len(halted) <= len(self._round.halted):
            return False
        self._round.halted = halted
        self._set_disputed(True)
        self._announce()
        self._obey(halted)
        return True

    def _members_to_halt(self, *, awaits_absent: bool) -> tuple[str, ...]:
        """:param awaits_absent: whether a voter that is out of contact may return."""
        core = self._core
        current = self._round
        peers = current.reports.keys() - {core.server_id}
        if current.agreed is not None or not all(map(self._has_own_release, peers)):
            return ()
        members = core.configuration.by_id
        voters = {voter.id for voter in core.configuration.voters}
        for silent in voters - current.reports.keys():
            # The leader stops waiting only after it has reported its own digest.
            if awaits_absent or core.check_leader().has_contact(silent):
                return ()
        outvoted = current.outvoted | ({core.server_id} if self.is_outvoted else set())
        reports = {
            who: current.reports[who]
            for who in members
            if who in current.reports and who not in outvoted
        }
        digests = {digest for who, digest in reports.items() if who in voters}
        if len(digests) > 1:
            return tuple(members)
        return tuple(who for who, digest in reports.items() if digests - {digest})

    def _have_all_reported(self) -> bool:
        return self._core.configuration.by_id.keys() <= self._round.reports.keys()

    def _is_agreed(self, digest: int) -> bool:
        current = self._round
        if self._have_all_reported() and not current.has_differences:
            return True
        holders = {who for who in current.independent if current.reports[who] == digest}
        # If a sole voter differs from a nonvoter, either of them may be wrong.
        return len(holders) > 1 and self._core.configuration.is_majority(holders)

    def _announce(self) -> None:
        """Put the round into the leader's requests, and give it time to arrive."""
        current = self._round
        _, number = current.id
        self._core.announce_comparison(
            Comparison(
                number, self.index, current.agreed, self.is_disputed, current.halted
            )
        )
        self._postpone(self._core.timing.election_timeout * TICK)

    def _postpone(self, seconds: float) -> None:
        self._not_before = max(self._not_before, self._clock.seconds() + seconds)

    # A follower.

    def follow(
        self, term: int, comparison: Comparison, response: AppendEntriesResponse
    ) -> AppendEntriesResponse:
        """Take part in a leader's round, and add any digest to the response."""
        if self._checksums is None or term != self._core.current_term:
            return response
        round_id = term, comparison.number
        if round_id < self._round.id:
            return response
        if round_id > self._round.id:
            self._enter(_Round(round_id), comparison.last_index)
        # Requests may arrive out of order, but a majority is final.
        if self._round.agreed is None:
            self._round.agreed = comparison.agreed
            self._set_disputed(comparison.is_disputed)
            self._obey(comparison.halted)
            self._judge()
        own = self._round.own
        return evolve(
            response, own_digest=own, digest=own if self.is_independent else None
        )

    def record_copy(self) -> None:
        """Record that a leader's snapshot has replaced this server's state."""
        # A digest of the former state must not confirm the new one.
        self._enter(evolve(self._round, own=None, is_judged=False), self.index)
        self.is_independent = self._was_undecided = False

    # Every member.

    def _enter(self, new: _Round, index: int) -> None:
        if self._round.own is not None and self._round.agreed is None:
            self._was_undecided = True
        if self._next_step is not None:
            self._next_step.cancel()
        self._round = new
        self.index = index
        self._next_step = None
        self.scan_if_reached()

    def scan_if_reached(self) -> None:
        """Freeze the state and begin to scan it, if it is at the round's entry."""
        term, _ = self._round.id
        log = self._core.log
        if (
            self._checksums is not None
            and self._applied() == self.index
            # Otherwise a snapshot from the leader is about to replace the state.
            and self.index >= log.snapshot_index
            # After a recovery, a member may have another entry at the same index.
            and log.matches(self.index, term)
        ):
            self._next_step = self._clock.callLater(
                STEP_DELAY_SECONDS, self._scan, self._checksums(), 0, 0.0
            )

    def _scan(self, checksums: Iterator[int], total: int, busy: float) -> None:
        self._next_step = None
        began = self._clock.seconds()
        if (checksum := next(checksums, None)) is not None:
            spent = min(self._clock.seconds() - began, _MAX_STEP_SECONDS)
            # Leave at least half of the time to clients.
            self._next_step = self._clock.callLater(
                max(spent, STEP_DELAY_SECONDS),
                self._scan,
                checksums,
                total + checksum,
                busy + spent,
            )
            return
        self._postpone(_IDLE_FACTOR * busy)
        self._round.own = total % _MODULUS
        self._count(
            self._core.server_id, self._round.own, is_independent=self.is_independent
        )
        self._judge()

    def _judge(self) -> None:
        current = self._round
        if current.is_judged or current.own is None or current.agreed is None:
            return
        current.is_judged = True
        self.completed += 1
        self._completed_at = self._clock.seconds()
        self._was_undecided = False
        self.is_independent |= current.own == current.agreed
        if self.is_halted or self.is_outvoted != (current.own != current.agreed):
            self.is_halted = False
            self.is_outvoted = current.own != current.agreed
            self._on_change()

    def _obey(self, halted: tuple[str, ...]) -> None:
        if self._core.server_id in halted and not self.is_halted:
            self.is_halted = True
            self._on_change()

    def _set_disputed(self, is_disputed: bool) -> None:
        if is_disputed != self.is_disputed:
            self.is_disputed = is_disputed
            self._on_change()
