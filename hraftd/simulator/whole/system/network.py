"""The hosts' names and addresses, and the state of the links between them."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Any
from zlib import crc32

from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from hraftd.testing.testbed.clock import World

#: An IP address and a port.
type SocketAddress = tuple[str, int]

#: The IP addresses of a packet's source and destination.
type Link = tuple[str, str]

#: The longest wait for TCP to resend what a repaired link had dropped, in seconds.
_RETRANSMISSION = 0.4


@define(eq=False)
class Network:
    """An IPv4 network, which carries TCP connections."""

    world: World
    rng: Random
    #: A packet takes between once and twice this many seconds.
    latency: float = 0.0001
    #: The probability that sent data arrives in more than one piece.
    fragmentation: float = 0.0
    #: How many bytes may be sent on a connection before the receiver has to read some.
    window: int = 1 << 20
    #: The IP addresses of each host name.
    names: dict[str, list[str]] = field(factory=dict)
    #: Extra seconds that packets take on a link.
    delays: defaultdict[Link, float] = field(factory=lambda: defaultdict(float))
    #: The bytes per second of each connection on a slow link.
    rates: dict[Link, float] = field(factory=dict)
    #: The links on which a firewall refuses new connections.
    refused: set[Link] = field(factory=set)
    #: The links on which somebody is logging in, whom no firewall refuses.
    logins: list[Link] = field(factory=list)
    #: For each open port, the function that takes a socket that connects to it.
    listeners: dict[SocketAddress, Callable[[Any], None]] = field(factory=dict)
    #: A checksum of the time, the size and the socket of everything that was sent.
    checksum: int = 0
    #: For each link, how many faults are making it drop packets.
    _blocked: Counter[Link] = field(factory=Counter)
    #: For each blocked link, the functions that resend what it has dropped.
    _stalled: dict[Link, dict[Callable[[], None], None]] = field(factory=dict)
    #: Descriptors are too high to be mistaken for real ones.
    _last_descriptor: int = 1_000_000

    def new_descriptor(self) -> int:
        self._last_descriptor += 1
        return self._last_descriptor

    def addresses_of(self, name: str) -> list[str]:
        """Return the IP addresses of a host name, or of an address itself."""
        return [name] if name[0].isdigit() else self.names.get(name, [])

    def transit_time(self, link: Link) -> float:
        """Return how many seconds the next packet takes."""
        return self.latency * (1 + self.rng.random()) + self.delays[link]

    def record(self, descriptor: int, time: float, size: int) -> None:
        """Add sent data to the checksum."""
        self.checksum = crc32(b"%d %.9f %d" % (descriptor, time, size), self.checksum)

    def block(self, link: Link) -> None:
        """Drop all packets on a link, until :meth:`unblock` is called as often."""
        self._blocked[link] += 1

    def unblock(self, link: Link) -> None:
        """End one :meth:`block`, and let TCP resend what was dropped."""
        self._blocked[link] -= 1
        if not self._blocked[link]:
            for resend in self._stalled.pop(link, ()):
                self.world.after(self.rng.uniform(0, _RETRANSMISSION), None, resend)

    def admits(self, link: Link, resend: Callable[[], None]) -> bool:
        """Return whether a link is up; if not, call ``resend`` once it is."""
        if self._blocked.get(link):
            self._stalled.setdefault(link, {})[resend] = None
            return False
        return True
