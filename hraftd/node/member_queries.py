"""
The HTTP requests that a node's own API sends to other members.

This implements :class:`hraftd.node.web.context.Members`. It uses the Python client,
which is loaded only on first use, because most nodes never need it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen
from twisted.internet.defer import DeferredList

from hraftd.node.status import NodeStatus

if TYPE_CHECKING:
    from collections.abc import Iterable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hraftd.client.transport.connections import Connections
    from hraftd.security.access import Latest

#: The timeout of a request for another node's status, in seconds.
_STATUS_SECONDS = 1.0


@frozen
class MemberQueries:
    """Queries other members as the administrator."""

    _reactor: IReactorTime
    #: The TLS settings and credentials, if the other members need any.
    _access: Latest | None

    def connect(self) -> MemberConnections:
        from hraftd.client.transport.connections import Connections

        return MemberConnections(Connections(self._reactor, access=self._access))

    async def statuses_of(self, addresses: Iterable[str]) -> list[NodeStatus]:
        connections = self.connect()
        asking = [connections.get(it, "/status", _STATUS_SECONDS) for it in addresses]
        try:
            results = await DeferredList(asking, consumeErrors=True)
        finally:
            connections.close()
        return [NodeStatus.parse(body if is_ok else None) for is_ok, body in results]


@frozen
class MemberConnections:
    """Connections to other members, which stay open between requests."""

    _connections: Connections

    def get(self, address: str, path: str, seconds: float) -> Deferred[object]:
        from hraftd.client.messages.request import Request, RequestKind

        request = Request(RequestKind.LOCAL, "GET", path)
        asking = self._connections.ask(address, request, seconds)
        return asking.addCallback(lambda reply: reply.content)

    def close(self) -> None:
        self._connections.close()
