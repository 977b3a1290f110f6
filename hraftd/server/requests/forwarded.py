"""
Requests that a follower has sent to the leader, and that await a response.

A leader that is frozen or cut off leaves its connections open, so nothing but a timeout
would end these requests. They are abandoned sooner, shortly after this server learns of
another leader. Their outcome is unknown, because the former leader may have replicated
a command before it went silent.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.internet.defer import Deferred

from hraftd.errors import LeadershipLost

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.monitoring.round_trips import RoundTripTimes


@define(eq=False)
class ForwardedRequests:
    """Fails the requests that a former leader leaves unanswered."""

    _core: ConsensusModule
    _round_trips: RoundTripTimes
    #: By the Deferred that the caller holds: the server that was asked, and its
    #: response.
    _waiting: dict[Deferred[Any], tuple[str, Deferred[Any]]] = field(
        factory=dict, init=False
    )
    #: The latest known leader, and the tick at which its predecessors have had enough
    #: time to respond.
    _leader_id: str | None = field(default=None, init=False)
    _due: int = field(default=0, init=False)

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
            # A former leader that is healthy, as after a leadership transfer, is about
            # to respond. Its response is worth waiting for, because it is definite.
            self._due = core.now + self._round_trips.response_ticks(self._leader_id)
            self._leader_id = core.leader_id
        if core.now != self._due:
            return
        for outcome, (asked, _) in list(self._waiting.items()):
            # An earlier callback may have cancelled this request.
            if asked != self._leader_id and outcome in self._waiting:
                self._cancel(outcome)
                outcome.errback(
                    LeadershipLost(
                        f"{asked} was replaced as the leader before it responded"
                    )
                )
