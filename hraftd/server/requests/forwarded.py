"""
Requests that a follower has sent to the leader, and that await a response.

A leader that is frozen or cut off leaves its connections open, so nothing but a timeout
would end these requests. They are abandoned sooner, shortly after this server learns of
another leader. Their outcome is unknown, because the former leader may have replicated
a command before it went silent.

A former leader that is healthy, as after a leadership transfer, responds once it has
applied the command, which may be queued behind a long one. That response is definite,
so this server waits while the former leader keeps saying that it does not lead. Like
a leader, it may be silent for up to an election timeout.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraftd.errors import LeadershipLost
from hraftd.raft.errors import NotLeader

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.monitoring.round_trips import RoundTripTimes


@define(eq=False)
class ForwardedRequests:
    """Fails the requests that a former leader leaves unanswered."""

    _core: ConsensusModule
    _round_trips: RoundTripTimes
    #: Asks a server for something that a leader would answer at once.
    _probe: Callable[[str], Deferred[Any]]
    #: By the Deferred that the caller holds: the server that was asked, and its
    #: response.
    _waiting: dict[Deferred[Any], tuple[str, Deferred[Any]]] = field(
        factory=dict, init=False
    )
    #: The latest known leader, and for each of its predecessors, the tick at which that
    #: has been silent for too long.
    _leader_id: str | None = field(default=None, init=False)
    _due: dict[str, int] = field(factory=dict, init=False)
    #: The tick at which the latest known leader was last heard from.
    _heard_at: int = field(default=0, init=False)
    #: The former leaders that have yet to answer a probe.
    _probed: set[str] = field(factory=set, init=False)

    def track(self, leader_id: str, response: Deferred[Any]) -> Deferred[Any]:
        """
        Wait for a leader's response.

        :return: a Deferred with the outcome of ``response``. It fails with
            :exc:`~hraftd.errors.LeadershipLost` if that leader is replaced and does not
            respond. Cancelling it cancels ``response``.
        """
        outcome: Deferred[Any] = Deferred(self._cancel)
        self._waiting[outcome] = leader_id, response
        response.addBoth(self._responded, outcome)
        return outcome

    def _responded(self, result: object, outcome: Deferred[Any]) -> None:
        if self._waiting.pop(outcome, None) is not None:
            outcome.callback(result)

    def _cancel(self, outcome: Deferred[Any]) -> None:
        _, response = self._waiting.pop(outcome)
        response.cancel()

    def poll(self) -> None:
        """Abandon the requests to former leaders when due. Call this at every tick."""
        core = self._core
        if core.leader_id not in (None, self._leader_id):
            former, self._leader_id = self._leader_id, core.leader_id
            self._due.pop(self._leader_id or "", None)
            if former is not None:
                self._allow_time(former, self._heard_at)
        if core.leader_id is not None:
            self._heard_at = core.now - (core.ticks_since_leader or 0)
        for former, due in list(self._due.items()):
            unanswered = [
                outcome
                for outcome, (asked, _) in self._waiting.items()
                if asked == former
            ]
            if not unanswered or core.now >= due:
                del self._due[former]
                self._abandon(former, unanswered)
            elif former not in self._probed:
                self._probed.add(former)
                self._probe(former).addBoth(self._probe_ended, former)

    def _allow_time(self, former: str, heard_at: int) -> None:
        self._due[former] = max(
            self._core.now + self._round_trips.response_ticks(former),
            heard_at + self._core.timing.election_timeout,
        )

    def _probe_ended(self, result: object, former: str) -> None:
        self._probed.discard(former)
        has_stepped_down = isinstance(result, Failure) and result.check(NotLeader)
        if has_stepped_down and former in self._due:
            self._allow_time(former, self._core.now)

    def _abandon(self, former: str, outcomes: list[Deferred[Any]]) -> None:
        for outcome in outcomes:
            # An earlier callback may have cancelled this request.
            if outcome in self._waiting:
                self._cancel(outcome)
                outcome.errback(
                    LeadershipLost(
                        f"{former} was replaced as the leader before it responded"
                    )
                )
