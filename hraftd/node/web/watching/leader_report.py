"""
Fetches member details that only the leader knows, for a follower's status page.

The follower queries the leader's HTTP API like any other client, so this works with
leaders of every version. If the leader does not respond, the status page instead tells
the viewer which node has the details.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from twisted.internet.defer import Deferred, succeed

if TYPE_CHECKING:
    from collections.abc import Mapping

    from twisted.python.failure import Failure

    from hraftd.node.web.context import MemberConnections, Members

#: The request timeout, in seconds.
_TIMEOUT = 2.0


class ReportedMember(msgspec.Struct, frozen=True):
    """A member, as the leader sees it."""

    id: str
    match_index: int | None
    last_contact_ms: int | None


class SlowPart(msgspec.Struct, frozen=True):
    """A disk or network link that the leader considers slow."""

    part: str
    id: str
    message: str


class _Nodes(msgspec.Struct):
    """The response to ``GET /nodes``."""

    nodes: list[ReportedMember]
    leader: str | None
    failures_tolerated: int | None = None
    slow: tuple[SlowPart, ...] = ()


class LeaderReport:
    """
    The leader's most recent report on the members of the cluster.

    :ivar members: the members, keyed by id; empty if the leader has not responded
        recently.
    :ivar tolerates: how many more failures the cluster can tolerate.
    :ivar slow: the disks and network links that the leader reports as slow.
    """

    def __init__(self, members: Members) -> None:
        """Start with an empty report."""
        self._connect = members.connect
        self._connections: MemberConnections | None = None
        self._in_flight: Deferred[None] | None = None
        self.members: Mapping[str, ReportedMember] = {}
        self.tolerates: int | None = None
        self.slow: tuple[SlowPart, ...] = ()

    def refresh(self, leader_id: str, address: str) -> Deferred[None]:
        """
        Query the leader, unless an earlier request is still in flight.

        :return: a Deferred that fires when the query ends, or immediately if no query
            was sent. It never fails.
        """
        if self._in_flight is not None:
            return succeed(None)
        if self._connections is None:
            self._connections = self._connect()

        def received(body: object) -> None:
            answer = msgspec.convert(body, _Nodes)
            # A node that is no longer the leader knows no more than this node.
            is_leader = answer.leader == leader_id
            self.members = {one.id: one for one in answer.nodes} if is_leader else {}
            self.tolerates = answer.failures_tolerated if is_leader else None
            self.slow = answer.slow if is_leader else ()

        def failed(_: Failure) -> None:
            # The page shows the details as unknown. The next attempt comes in a second,
            # with new credentials if this node has received any.
            self.members = {}
            self.tolerates = None
            self.slow = ()
            self._close()

        def ended(_: None) -> None:
            self._in_flight = None

        reply = self._connections.get(address, "/nodes", _TIMEOUT)
        in_flight = self._in_flight = reply.addCallback(received).addErrback(failed)
        return in_flight.addCallback(ended)

    def clear_members(self) -> None:
        """Discard the members, because there is no other leader to report them."""
        self.members = {}

    def forget(self) -> None:
        """Discard the report and cancel any request in flight."""
        self.members = {}
        self.tolerates = None
        self.slow = ()
        if self._in_flight is not None:
            self._in_flight.cancel()
        self._close()

    def _close(self) -> None:
        if self._connections is not None:
            self._connections.close()
            self._connections = None
