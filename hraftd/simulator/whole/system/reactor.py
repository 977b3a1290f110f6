"""
Twisted's reactor and TCP transports, on a simulated program's clock and sockets.

Like ``EPollReactor``, this adds only the polling to Twisted's base classes.
"""

from __future__ import annotations

import errno
from collections import deque
from typing import TYPE_CHECKING, Any

from twisted.internet import tcp
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorFDSet
from twisted.internet.posixbase import PosixReactorBase
from twisted.logger import Logger
from zope.interface import implementer

from hraftd.common.reactor_patches import OptimizedLoop
from hraftd.simulator.whole.system.program import Program
from hraftd.simulator.whole.system.sockets import (
    READABLE,
    WRITABLE,
    Endpoint,
    Socket,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.simulator.whole.system.network import Network

#: What a program's monotonic clock shows when the simulation begins.
_UPTIME = 1000.0

#: How long the work in a thread takes.
_THREAD_SECONDS = 0.05

#: The private names that these classes need, which a later Twisted may change.
_PRIVATE = (
    (PosixReactorBase, "_disconnectSelectable"),
    (tcp.Connector, "_makeTransport"),
    (tcp.Port, "_realPortNumber"),
)

_log = Logger()


def missing_private_names() -> list[str]:
    """Return the names that :class:`SimulatedReactor` needs, and Twisted lacks."""
    return [name for owner, name in _PRIVATE if not hasattr(owner, name)]


@implementer(IReactorFDSet)
class SimulatedReactor(PosixReactorBase):
    """The reactor of one simulated program. It is running from the start."""

    def __init__(self, network: Network, name: str, host: str) -> None:
        """Start a program called ``name`` at the IP address ``host``."""
        self._poller = self.program = Program(network, name, host, self._iterate)
        self._reads: set[int] = set()
        self._writes: set[int] = set()
        self._selectables: dict[int, Any] = {}
        self._soon: deque[Callable[[], object]] = deque()
        super().__init__()
        self.running = True
        resolver: Any = self
        self.installNameResolver(resolver)

    def seconds(self) -> float:
        return self.program.spend_time() + _UPTIME

    def use_optimized_loop(self) -> None:
        """Run the main loop that a node uses on Linux, instead of Twisted's."""
        loop = OptimizedLoop(self, self.wakeUp)
        loop.install()
        self._soon = loop.due

    def _iterate(self) -> float | None:
        self.doIteration(0)
        self.runUntilCurrent()
        timeout = self.timeout()
        return 0.0 if self._soon or self.threadCallQueue else timeout

    def installWaker(self) -> None:
        """Do nothing: :meth:`wakeUp` needs no descriptor."""

    def wakeUp(self) -> None:
        self.program.wake()

    def resolveHostName(
        self, receiver: Any, name: str, portNumber: int = 0, *_: object, **__: object
    ) -> None:
        """Look up a name in the next iteration, as Twisted's resolver would."""

        def resolve() -> None:
            for address in self.program.network.addresses_of(name):
                receiver.addressResolved(IPv4Address("TCP", address, portNumber))
            receiver.resolutionComplete()

        self.callFromThread(resolve)

    def getThreadPool(self) -> Any:
        """Return this object, which is a pool for :meth:`callInThreadWithCallback`."""
        return self

    def callInThreadWithCallback(
        self,
        on_result: Callable[[bool, object], object],
        function: Callable[..., object],
        *arguments: object,
    ) -> None:
        """Call a function after as long as hashing a password takes."""
        self.callLater(_THREAD_SECONDS, lambda: on_result(True, function(*arguments)))

    # Polling.

    def addReader(self, reader: Any) -> None:
        self._add(reader, self._reads)

    def addWriter(self, writer: Any) -> None:
        self._add(writer, self._writes)

    def removeReader(self, reader: Any) -> None:
        self._remove(reader, self._reads)

    def removeWriter(self, writer: Any) -> None:
        self._remove(writer, self._writes)

    def _add(self, selectable: Any, descriptors: set[int]) -> None:
        descriptor = selectable.fileno()
        if descriptor not in descriptors:
            descriptors.add(descriptor)
            self._selectables[descriptor] = selectable
            self._update(descriptor)

    def _remove(self, selectable: Any, descriptors: set[int]) -> None:
        descriptor = selectable.fileno()
        if descriptor == -1:
            # Its socket is already closed.
            known = self._selectables.items()
            descriptor = next((fd for fd, each in known if each is selectable), -1)
        if descriptor in descriptors:
            descriptors.remove(descriptor)
            self._update(descriptor)

    def _update(self, descriptor: int) -> None:
        events = READABLE if descriptor in self._reads else 0
        events |= WRITABLE if descriptor in self._writes else 0
        self.program.wait_for(descriptor, events)
        if not events:
            del self._selectables[descriptor]

    def doIteration(self, delay: float | None) -> None:
        for descriptor, event in self.program.poll():
            if (selectable := self._selectables.get(descriptor)) is not None:
                self._doReadOrWrite(selectable, descriptor, event)

    def _doReadOrWrite(self, selectable: Any, descriptor: int, event: int) -> None:
        """Handle a socket's events."""
        is_reading = bool(event & READABLE)
        try:
            reason = selectable.doRead() if is_reading else None
            if not reason and event & WRITABLE and descriptor in self._writes:
                reason = selectable.doWrite()
                is_reading = False
        except Exception as error:
            _log.failure("serving a connection failed")
            reason = error
        if reason:
            disconnect: Any = self._disconnectSelectable
            disconnect(selectable, reason, is_reading)

    # TCP.

    def listenTCP(
        self, port: Any, factory: Any, backlog: int = 50, interface: str = ""
    ) -> Any:
        return _Port(self, port, factory)

    def connectTCP(
        self,
        host: str,
        port: int,
        factory: Any,
        timeout: float = 30.0,
        bindAddress: Any = None,
    ) -> Any:
        connector = _Connector(host, port, factory, timeout, None, self)
        connector.connect()
        return connector


class _Connector(tcp.Connector):
    def _makeTransport(self) -> Any:
        new_client: Any = _Client
        return new_client(self.host, self.port, None, self, self.reactor)


class _Client(tcp.Client):
    def createInternetSocket(self) -> Any:
        return Socket(Endpoint(self.connector.reactor.program))


class _Port:
    """A listening port. Some versions of Twisted's own need a real descriptor."""

    def __init__(self, reactor: Any, port: int, factory: Any) -> None:
        program = reactor.program
        if (program.host, port) in program.network.listeners:
            error = OSError(errno.EADDRINUSE, "Address already in use")
            raise CannotListenError(program.host, port, error)
        self._reactor = reactor
        self._factory = factory
        self._endpoint = endpoint = Endpoint(program)
        endpoint.local = program.host, port or endpoint.local[1]
        endpoint.listen()
        #: Twisted's transports show this in their ``repr``.
        self._realPortNumber = endpoint.local[1]
        factory.doStart()
        reactor.addReader(self)

    def fileno(self) -> int:
        return self._endpoint.descriptor

    def logPrefix(self) -> str:
        return "port"

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", *self._endpoint.local)

    def doRead(self) -> None:
        while self._endpoint.events():
            accepted = self._endpoint.accept()
            sock: Any = Socket(accepted)
            protocol = self._factory.buildProtocol(IPv4Address("TCP", *accepted.remote))
            if protocol is None:
                sock.close()
                continue
            port: Any = self
            number = accepted.descriptor
            reactor = self._reactor
            transport = tcp.Server(
                sock, protocol, accepted.remote, port, number, reactor
            )
            protocol.makeConnection(transport)

    def stopListening(self) -> Deferred[None]:
        if not self._endpoint.is_closed:
            # As hraftd.node.listening does with a real port.
            self.doRead()
            self._reactor.removeReader(self)
            self._endpoint.close()
            self._factory.doStop()
        return succeed(None)
