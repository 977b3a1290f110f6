"""
The tests' network: Twisted's real TCP transports on the simulator's sockets.

Time is the test's own clock. Packets take no time, but they move only when the test
calls :meth:`Network.settle`, so it can inspect what happens before that.
"""

from collections import UserDict
from random import Random
from typing import TYPE_CHECKING, Any

from attrs import frozen
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Factory
from twisted.internet.task import Clock
from twisted.web.client import Agent

from hraftd.common.addresses import Address, parse_address
from hraftd.simulator.whole.system import network as system
from hraftd.simulator.whole.system.reactor import SimulatedReactor
from hraftd.testing.testbed.clock import World

if TYPE_CHECKING:
    from hraftd.simulator.whole.system.sockets import Endpoint

LOCALHOST = "127.0.0.1"


class Network:
    """
    Hosts that are created when a test first names them.

    :ivar tcp: the simulator's network, whose links a test may block or slow down.
    :ivar reactor: the reactor of ``localhost``, where clients run.
    :ivar agent: makes HTTP requests from there.
    :ivar sites: the factory that listens at each ``host:port``. Deleting one closes its
        port, but not its connections.
    :ivar connections: every connection that a site has accepted.
    :ivar dialled: the time of every connection attempt.
    """

    def __init__(self, clock: Any = None) -> None:
        self.clock = clock or Clock()
        self.tcp = system.Network(World(), Random(0), latency=0.0)
        self.tcp.names.update({"localhost": [LOCALHOST], "::1": ["::1"]})
        self.sites = _Sites(self)
        self.connections: list[Connection] = []
        self.dialled: list[float] = []
        self._reactors: dict[str, _Reactor] = {}
        self.reactor = self.reactor_of(LOCALHOST)
        self.agent = Agent.usingEndpointFactory(self.clock, self)

    def reactor_of(self, host: str) -> _Reactor:
        """Return the reactor of a host, given its name or its IP address."""
        if not self.tcp.addresses_of(host):
            self.tcp.names[host] = [f"198.51.100.{len(self.tcp.names)}"]
        ip = self.tcp.addresses_of(host)[0]
        if ip not in self._reactors:
            self._reactors[ip] = _Reactor(self, ip)
        return self._reactors[ip]

    def endpoint(self, address: str, source: str = LOCALHOST) -> TCP4ClientEndpoint:
        """Return an endpoint that connects to ``host:port``, with no timeout."""
        to = parse_address(address)
        ip = self.reactor_of(to.host).program.host
        return TCP4ClientEndpoint(self.reactor_of(source), ip, to.port, timeout=None)

    def endpointForURI(self, uri: Any) -> TCP4ClientEndpoint:
        return self.endpoint(str(Address(uri.host.decode(), uri.port)))

    def join(self, client: Any, address: str, source: str = LOCALHOST) -> Connection:
        """Connect a protocol to a site that accepts it."""
        count = len(self.connections)
        connectProtocol(self.endpoint(address, source), client)
        self.settle()
        return self.connections[count]

    def settle(self, *seconds: float) -> None:
        """Deliver all data in flight, now and after each of the given delays."""
        for step in (0.0, *seconds):
            self.clock.advance(step)
            self.tcp.world.run_until(self.clock.seconds())

    def advance(self, seconds: float, step: float = 0.05) -> None:
        """Advance the clock in steps, delivering data along the way."""
        self.settle(*[step] * round(seconds / step))

    @property
    def open_connections(self) -> list[Connection]:
        return [each for each in self.connections if not each.is_closed]


@frozen(eq=False)
class Connection:
    """A connection: the protocol that serves it, and the sockets at its ends."""

    protocol: Any
    client: Endpoint
    server: Endpoint

    @property
    def is_closed(self) -> bool:
        return self.client.is_closed and self.server.is_closed


class _Reactor(SimulatedReactor):
    """A simulated reactor whose timers are on the test's clock."""

    def __init__(self, network: Network, ip: str) -> None:
        super().__init__(network.tcp, ip, ip)
        self._network = network
        self.seconds = network.clock.seconds

    def callLater(self, delay: float, *call: Any, **named: Any) -> Any:
        if delay:
            return self._network.clock.callLater(delay, *call, **named)
        # Transports need such calls to connect and to abort, which must not have to
        # wait until the test advances its clock.
        self.wakeUp()
        return super().callLater(0, *call, **named)

    def _update(self, descriptor: int) -> None:
        # Unlike a real program, a test uses transports from outside the reactor's loop.
        super()._update(descriptor)
        self.wakeUp()

    def connectTCP(self, *arguments: Any, **options: Any) -> Any:
        self._network.dialled.append(self.seconds())
        return super().connectTCP(*arguments, **options)


class _Sites(UserDict[str, Any]):
    def __init__(self, network: Network) -> None:
        super().__init__()
        self._network = network
        self._ports: dict[str, Any] = {}

    def __setitem__(self, address: str, site: Any) -> None:
        self.pop(address, None)
        at = parse_address(address)
        reactor = self._network.reactor_of(at.host)

        def accept(caller: Any) -> Any:
            if (protocol := site.buildProtocol(caller)) is not None:
                [server] = (
                    each
                    for each in reactor.program.endpoints.values()
                    if each.remote == (caller.host, caller.port)
                )
                connection = Connection(protocol, server.peer, server)
                self._network.connections.append(connection)
            return protocol

        factory = Factory()
        factory.noisy, factory.buildProtocol = False, accept
        self._ports[address] = reactor.listenTCP(at.port, factory)
        self.data[address] = site

    def __delitem__(self, address: str) -> None:
        del self.data[address]
        self._ports.pop(address).stopListening()

    def clear(self) -> None:
        # Since Python 3.15, the inherited method bypasses __delitem__.
        for address in list(self):
            del self[address]
