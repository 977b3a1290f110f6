"""
What only the leader knows of the other members, for the pages of a follower.

The follower asks the leader's HTTP API, as any client could. So leaders of all versions
can answer, and if one does not, the page says who knows.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from twisted.internet.defer import Deferred, succeed

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.python.failure import Failure

    from hraftd.client.connections import Connections
    from hraftd.client.responses import Reply
    from hraftd.raft.configuration import Server

#: The timeout for the answer, in seconds.
_SECONDS = 2.0


class Member(msgspec.Struct, frozen=True):
    """A member, as the leader sees it."""

    id: str
    match_index: int | None
    last_contact_ms: int | None


class SlowPart(msgspec.Struct, frozen=True):
    """A disk or a link that the leader finds slow."""

    part: str
    id: str
    message: str


class _Nodes(msgspec.Struct):
    """The answer to ``GET /nodes``."""

    nodes: list[Member]
    leader: str | None
    failures_tolerated: int | None = None
    slow: tuple[SlowPart, ...] = ()


class LeaderReport:
    """
    The latest answer of the leader.

    :ivar members: by their ids; empty if the leader has not answered lately.
    :ivar tolerates: how many more failures it reports to be tolerated.
    :ivar slow: the slow disks and links that it reports.
    """

    def __init__(self, connect: Callable[[], Connections]) -> None:
        """Start without an answer; ``connect`` returns what makes requests."""
        self._connect = connect
        self._connections: Connections | None = None
        self._asked: Deferred[None] | None = None
        self.members: Mapping[str, Member] = {}
        self.tolerates: int | None = None
        self.slow: tuple[SlowPart, ...] = ()

    def refresh(self, leader: Server) -> Deferred[None]:
        """
        Ask the leader, unless it has still to answer an earlier question.

        :return: fires when there is nothing more to wait for; never fails.
        """
        if self._asked is not None:
            return succeed(None)
        # Imported here, since only nodes with an open page need the client.
        from hraftd.client.request import Request, RequestKind

        if self._connections is None:
            self._connections = self._connect()

        def told(reply: Reply) -> None:
            answer = msgspec.convert(reply.content, _Nodes)
            # After an election it knows no more than this node does.
            knows = answer.leader == leader.id
            self.members = {one.id: one for one in answer.nodes} if knows else {}
            self.tolerates = answer.failures_tolerated if knows else None
            self.slow = answer.slow if knows else ()

        def failed(_: Failure) -> None:
            # The page says that it is not known. The next second brings a new try, with
            # new credentials if this node has got some.
            self.members, self.tolerates, self.slow = {}, None, ()
            self._close()

        def ended(_: None) -> None:
            self._asked = None

        ask = Request(RequestKind.READ, "GET", "/nodes")
        reply = self._connections.ask(leader.http, ask, _SECONDS)
        asked = self._asked = reply.addCallback(told).addErrback(failed)
        return asked.addCallback(ended)

    def forget(self) -> None:
        """Drop the answer, and stop waiting for the next one."""
        self.members, self.tolerates, self.slow = {}, None, ()
        if self._asked is not None:
            self._asked.cancel()
        self._close()

    def _close(self) -> None:
        if self._connections is not None:
            self._connections.close()
            self._connections = None
