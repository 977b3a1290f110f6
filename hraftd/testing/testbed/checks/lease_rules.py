"""
The rules that keep a leader's lease safe during a leadership transfer.

Voters elect a transfer's target at once, although they have promised the leader to
wait. A stale read then needs several messages to be late by just the right amounts, so
:class:`LeaseRules` checks what makes such a read possible:

- A leader has no lease while a server that it has told to campaign may still do so. The
  leader cannot tell a lost message from a late one, so only a response ends that.
- A candidate claims a transfer only in the term after the one in which it was told to
  campaign.

See dissertation 3.10, 4.2.3 and 6.4.1.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING

from hraftd.raft.invariants import require
from hraftd.raft.messages import RequestVote, TimeoutNow

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Call, Request, Response


class LeaseRules:
    """
    Follows the TimeoutNow requests of all servers.

    :ivar on_timeout_now: called with the ids of the leader and the target, just before
        such a request is sent.
    """

    def __init__(self) -> None:
        self.on_timeout_now: Callable[[str, str], object] = lambda *_: None
        #: By term and target, how many requests have been sent and not declined.
        self._open: defaultdict[int, Counter[str]] = defaultdict(Counter)

    def called(self, call: Call) -> None:
        """Record or check a request that is about to be sent."""
        match call.request:
            case TimeoutNow(term=term, leader_id=leader_id):
                self._open[term][call.to] += 1
                self.on_timeout_now(leader_id, call.to)
            case RequestVote(leadership_transfer=True) as request:
                require(
                    request.candidate_id in self._open[request.term - 1],
                    f"{request.candidate_id} claims a transfer in term {request.term}, "
                    "but the previous term's leader has not told it to campaign",
                )

    def answered(self, server_id: str, request: Request, response: Response) -> None:
        """Record a response. A target that campaigns responds with a later term."""
        if isinstance(request, TimeoutNow) and response.term == request.term:
            self._open[request.term][server_id] -= 1

    def check(self, core: ConsensusModule, has_lease: Callable[[], bool]) -> None:
        """Check that a server has no lease if a successor may be campaigning."""
        term = core.led_term or 0
        if term in self._open and (targets := +self._open[term]):
            require(
                not has_lease(),
                f"{core.server_id} has a lease, although it has told "
                f"{', '.join(targets)} to campaign and has had no response",
            )
