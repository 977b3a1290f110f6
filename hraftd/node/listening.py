"""A service that keeps a listening port open, and the set of a node's ports."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Protocol

from twisted.application.service import Service
from twisted.internet import tcp
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.endpoints import serverFromString
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import connectionDone

from hraftd.interfaces import StorageInUse

if TYPE_CHECKING:
    from collections.abc import Callable
    from ssl import SSLContext
    from typing import Any

    from twisted.internet.interfaces import IListeningPort, IProtocolFactory
    from twisted.internet.protocol import Factory
    from twisted.python.failure import Failure
    from twisted.web.iweb import IAgent

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.joining.contact import ContactPort
    from hraftd.node.web.context import Urls
    from hraftd.node.web.site import HttpSite
    from hraftd.peers.inbound import PeerFactory
    from hraftd.security.access import Latest
    from hraftd.server.raft_server import RaftServer


class CannotStart(Exception):
    """The node cannot start with these settings or this data. The message says why."""


def is_already_in_use(error: CannotStart) -> bool:
    """Return whether another process has the node's port or data directory."""
    cause = error.__cause__
    if isinstance(cause, CannotListenError):
        return getattr(cause.socketError, "errno", None) == errno.EADDRINUSE
    return isinstance(cause, StorageInUse)


class Listener(Service):
    """A service that listens on an endpoint, with a hook for after it stops."""

    def __init__(
        self,
        reactor: Any,
        description: str,
        factory: IProtocolFactory,
        *,
        option: str,
        after_stop: Callable[[], object] = lambda: None,
    ) -> None:
        """
        Create the service. The port is not opened until the service starts.

        :param description: an endpoint string, see
            :func:`~twisted.internet.endpoints.serverFromString`.
        :param option: the name under which the user has set the endpoint.
        :param after_stop: called after the port is closed; may return a Deferred.
        """
        self._reactor = reactor
        self._description = description
        self._factory = factory
        self._option = option
        self._after_stop = after_stop
        self._port: IListeningPort | None = None
        self._is_paused = False

    def startService(self) -> None:
        """Open the port; raise :exc:`CannotStart` if it is in use or invalid."""
        if self.running:
            return
        Service.startService(self)
        try:
            endpoint = serverFromString(self._reactor, self._description)
        except Exception as error:
            # Each kind of endpoint has its own parser, with its own errors.
            raise CannotStart(
                f"cannot listen on {self._description}: {error}"
            ) from error
        failures: list[Failure] = []

        def listening(port: IListeningPort) -> None:
            self._port = port

        endpoint.listen(self._factory).addCallbacks(listening, failures.append)
        for failure in failures:
            raise CannotStart(
                f"cannot listen: {failure.getErrorMessage()} "
                f"To use another address, set {self._option}"
            ) from failure.value

    def pause(self) -> None:
        """Leave new connections in the port's backlog, so that they wait."""
        if isinstance(self._port, tcp.Port):
            self._is_paused = True
            self._port.stopReading()

    def resume(self) -> None:
        """Accept connections again, unless the port has been closed."""
        if isinstance(self._port, tcp.Port):
            self._is_paused = False
            self._port.startReading()

    async def close(self) -> None:
        """Accept the connections that are waiting, and close the port if it is open."""
        port, self._port = self._port, None
        if isinstance(port, tcp.Port) and port.connected:
            # Closing resets those connections, whose clients may have sent a request.
            # stopListening() would let more of them arrive until the next iteration.
            if not self._is_paused:
                port.numberAccepts = port.backlog
                port.doRead()
            port.stopReading()
            port.connectionLost(connectionDone)
        elif port is not None:
            await maybeDeferred(port.stopListening)

    def stopService(self) -> Deferred[object]:
        Service.stopService(self)
        closed = Deferred.fromCoroutine(self.close())
        return closed.addCallback(lambda _: self._after_stop())


class Ports(Protocol):
    """
    Where a node listens, and how it reaches other nodes' HTTP APIs.

    Both depend on whether the node was started with hraftd's options
    (:mod:`~hraftd.node.native_ports`) or with etcd's flags
    (:mod:`~hraftd.node.etcd_startup.etcd_ports`).
    """

    @property
    def contact(self) -> ContactPort:
        """The port of another node that answers this node's HTTP requests."""

    @property
    def urls(self) -> Urls | None:
        """The schemes and certificates of the members' URLs, if they have URLs."""

    @property
    def access(self) -> Latest | None:
        """The TLS settings and credentials for the contact port, if it needs any."""

    def new_agent(self, server: RaftServer) -> IAgent:
        """Return an HTTP agent for the contact port of other nodes."""

    def link_context(self) -> SSLContext | None:
        """Return the TLS context for links to peers, if it has the user's own files."""

    def site_for_peers(self, site: HttpSite) -> Factory | None:
        """Return what serves HTTP on the peer port, if anything does."""

    def client_listeners(self, site: HttpSite) -> list[Listener]:
        """Return the listeners for clients."""

    def other_listeners(self, peers: PeerFactory, site: HttpSite) -> list[Listener]:
        """Return the listeners for peers, and any for probes."""

    def announcement(self, server: RaftServer, gateway: Gateway) -> Service | None:
        """Return a service that announces that the node is ready, if one is needed."""

    def weaknesses(self) -> list[str]:
        """Return warnings about the ports' certificates."""
