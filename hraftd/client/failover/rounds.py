"""
Decides which node a request tries next, within one *round* over all nodes.

A round starts with the client's route (:mod:`hraftd.client.failover.endpoints`), and
adapts it:

- After a redirect, the leader comes next. If the client cannot reach the leader, the
  node that named it is asked to forward the request.
- Once any node has responded, the nodes that are known to hang are left out. Waiting
  for them would delay the next round, and a probe notices when they recover.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.client.failover.probes import RELAXED_INTERVAL
from hraftd.client.messages.request import RequestKind

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.client.failover.endpoints import Endpoints

#: A node's address, and whether that node should forward the request to the leader.
type Target = tuple[str, bool]


class Round:
    """
    One pass of a request over the nodes. Each target is tried at most once.

    :ivar asked: the targets so far.
    :ivar has_response: whether any node has responded since the round began.
    :ivar skipped: the nodes that were left out because they hang, with the reasons.
    """

    def __init__(
        self, endpoints: Endpoints, kind: RequestKind, seconds: Callable[[], float]
    ) -> None:
        self._endpoints = endpoints
        self._kind = kind
        self._seconds = seconds
        self._targets = [(address, False) for address in self.route()]
        #: For each leader that the request was redirected to, the node that named it.
        self._named_by: dict[str, str] = {}
        self.asked: tuple[Target, ...] = ()
        self.has_response = False
        self.skipped: dict[str, str] = {}

    def route(self) -> list[str]:
        """Return the client's current order of nodes for this kind of request."""
        if self._kind is RequestKind.STREAM:
            return self._endpoints.route_with_leader()
        return self._endpoints.route(by_leader=self._kind is not RequestKind.LOCAL)

    def next_target(self) -> Target | None:
        """Return the next target that is worth trying, if any."""
        while self._targets:
            target = self._targets.pop(0)
            if self._endpoints.suspects:
                address, forward = target
                if self._skip_if_hanging(address):
                    continue
                target = address, forward or self._should_forward(address)
            if target not in self.asked:
                self.asked += (target,)
                return target
        return None

    def has_alternative_to(self, address: str) -> bool:
        """Return whether this round will go on if a node does not respond."""
        return bool(self._targets) or address in self._named_by

    def repeat(self) -> None:
        """Make the current target the next one, as if it had not been tried."""
        self._targets.insert(0, self.asked[-1])
        self.asked = self.asked[:-1]

    def reconsider(self) -> Target | None:
        """
        Choose the current target again, using what other calls have since found out.

        :return: the target, or ``None`` if it is no longer the next one to try.
        """
        address, forward = self.asked[-1]
        best = self.route()[0]
        was_asked = (best, False) in self.asked or (best, True) in self.asked
        if not was_asked and not self._skip_if_hanging(best):
            self.repeat()
            self._targets.insert(0, (best, False))
            return None
        if best != address and best not in self._endpoints.suspects:
            # It failed earlier in this round, but has since responded to another call.
            self.has_response = True
        if self._skip_if_hanging(address):
            return None
        return address, forward or self._should_forward(address)

    def follow(self, follower: str, leader: str, *, is_reachable: bool) -> None:
        """Go to the leader next or, if it is unreachable, have the follower forward."""
        if is_reachable:
            self._targets.insert(0, (leader, False))
            self._named_by[leader] = follower
        else:
            self._targets.insert(0, (follower, True))

    def record_unreachable(self, address: str) -> None:
        """
        Reorder the remaining targets by what other calls have found out meanwhile.

        If a follower named this node as the leader, have it forward in the end.
        """
        places = {one: place for place, one in enumerate(self.route())}
        self._targets.sort(key=lambda it: (it[1], places.get(it[0], len(places))))
        if (follower := self._named_by.get(address)) is not None:
            self._targets.append((follower, True))

    def _skip_if_hanging(self, address: str) -> bool:
        suspect = self._endpoints.suspects.get(address)
        if not self.has_response or suspect is None or not suspect.may_hang:
            return False
        self.skipped[address] = suspect.reason
        return True

    def _should_forward(self, address: str) -> bool:
        """
        Return whether to ask a node to forward a write without first being redirected.

        This stops whenever the unreachable leader is due for a probe. The redirect then
        shows whether that node is still the leader.
        """
        leader = self._endpoints.leader
        if leader is None or leader == address:
            return False
        suspect = self._endpoints.suspects.get(leader)
        return (
            suspect is not None
            and self._kind is RequestKind.WRITE
            and suspect.was_probed(self._seconds(), RELAXED_INTERVAL)
        )
