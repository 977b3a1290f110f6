"""Connects to a host by name, at whichever of its IP addresses responds first."""

from __future__ import annotations

from collections import deque
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Protocol

from attrs import define, field, frozen
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import DNSLookupError
from twisted.internet.interfaces import IStreamClientEndpoint
from zope.interface import implementer

from hraftd.common.resolver import resolve
from hraftd.common.tracebacks import start_coroutine

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from twisted.internet.interfaces import (
        IDelayedCall,
        IProtocol,
        IProtocolFactory,
    )
    from twisted.python.failure import Failure

#: Seconds without a response after which a host's next address is tried in parallel.
_ATTEMPT_DELAY = 0.1

#: The same, before the first address that is a last resort. A suspended node nearby
#: still accepts connections, and must not win against a healthy one that is far away.
_LAST_RESORT_DELAY = 0.5


class AddressChooser(Protocol):
    """Decides in which order a :class:`Host` tries the IP addresses of its name."""

    def rank(self, resolved: Sequence[str]) -> tuple[list[str], list[str]]:
        """Return the addresses to try first, and those that are a last resort."""

    def connected(self, ip: str, skipped: Iterable[str]) -> None:
        """
        Record which address accepted the connection.

        :param skipped: the addresses that were tried before it.
        """


@implementer(IStreamClientEndpoint)
@frozen
class Host:
    """
    A client endpoint for a host name or an IP address.

    This endpoint connects to whichever of the name's IP addresses responds first.
    Twisted's ``HostnameEndpoint`` does the same, but has three drawbacks. It imports
    the global reactor, which installs a reactor in programs that need none or want to
    install a different one later. It rejects names with an underscore, which Docker
    Compose gives to containers. And after a refused connection it waits before trying
    the next address, or before reporting that none is left.
    """

    reactor: Any
    name: str
    port: int
    #: The connection timeout for each address, in seconds.
    timeout: float
    #: Without one, the addresses are tried in the resolver's order.
    chooser: AddressChooser | None = None

    def connect(self, protocolFactory: Any) -> Deferred[IProtocol]:
        # Otherwise Twisted would log the start and the end of each connection.
        protocolFactory.noisy = False
        return start_coroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> IProtocol:
        try:
            ip_address(self.name)
            addresses = [self.name]
        except ValueError:
            addresses = await resolve(self.reactor, self.name, self.port)
        if not addresses:
            raise DNSLookupError(f"no addresses found for {self.name!r}")
        last_resorts: list[str] = []
        if self.chooser is not None:
            addresses, last_resorts = self.chooser.rank(addresses)
        order = addresses + last_resorts
        race = _Race(self, factory, deque(order), last_resorts)
        race.begin_next()
        address, protocol = await race.won
        if self.chooser is not None:
            self.chooser.connected(address, order[: order.index(address)])
        return protocol


@define(eq=False)
class _Race:
    """Staggered connection attempts, of which the first to succeed wins."""

    _host: Host
    _factory: IProtocolFactory
    #: The IP addresses that have not been tried yet.
    _addresses: deque[str]
    _last_resorts: list[str]
    #: Fires with the winner's IP address and protocol.
    won: Deferred[tuple[str, IProtocol]] = field(init=False)
    _attempts: list[Deferred[IProtocol]] = field(factory=list)
    _next: IDelayedCall | None = None

    def __attrs_post_init__(self) -> None:
        """Stop all connection attempts if the caller cancels the Deferred."""
        self.won = Deferred(lambda _: self._stop())

    def begin_next(self) -> None:
        """Start a connection attempt to the next address."""
        host = self._host
        address = self._addresses.popleft()
        # Despite its name, this accepts IPv6 addresses too.
        endpoint = TCP4ClientEndpoint(host.reactor, address, host.port, host.timeout)
        attempt = endpoint.connect(self._factory)
        self._attempts.append(attempt)
        self._next = None
        if self._addresses:
            is_last_resort = self._addresses[0] in self._last_resorts[:1]
            delay = _LAST_RESORT_DELAY if is_last_resort else _ATTEMPT_DELAY
            self._next = host.reactor.callLater(delay, self.begin_next)
        attempt.addCallbacks(
            self._connected,
            self._failed,
            callbackArgs=(address,),
            errbackArgs=(attempt,),
        )

    def _connected(self, protocol: IProtocol, address: str) -> None:
        self._stop()
        self.won.callback((address, protocol))

    def _failed(self, failure: Failure, attempt: Deferred[IProtocol]) -> None:
        if attempt not in self._attempts:
            # It was cancelled.
            return
        self._attempts.remove(attempt)
        if self._next is not None:
            self._next.cancel()
            self.begin_next()
        elif not self._attempts:
            self.won.errback(failure)

    def _stop(self) -> None:
        if self._next is not None:
            self._next.cancel()
            self._next = None
        attempts, self._attempts = self._attempts, []
        for attempt in attempts:
            attempt.cancel()
