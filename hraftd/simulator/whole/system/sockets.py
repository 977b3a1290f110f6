"""
Non-blocking TCP sockets.

A :class:`Socket` is what a program holds in place of a ``socket.socket``, and an
:class:`Endpoint` is the kernel's side of it. As in TCP, data arrives in order and at
most once, but in pieces of any size.
"""

from __future__ import annotations

import errno
import os
import socket
from collections import deque
from enum import Enum, auto
from typing import TYPE_CHECKING, NoReturn, Protocol

if TYPE_CHECKING:
    from hraftd.simulator.whole.system.network import Link, Network, SocketAddress

#: The events of ``poll``, with the values that they have on Linux.
READABLE = 0x01
WRITABLE = 0x04

#: The longest gap between two pieces of the same data, in seconds.
_LONGEST_GAP = 0.001

#: On a slow link, data arrives in pieces of this many bytes.
_SEGMENT = 1460


class _Packet(Enum):
    CONNECT = auto()
    ACCEPT = auto()
    REFUSE = auto()
    DATA = auto()
    FINISH = auto()
    RESET = auto()


class Owner(Protocol):
    """The program that has opened a socket."""

    network: Network
    host: str
    now: float
    #: Its open sockets, by descriptor.
    endpoints: dict[int, Endpoint]

    def spend_time(self) -> float: ...

    def notify(self, endpoint: Endpoint) -> None: ...


def _fail(number: int) -> NoReturn:
    # This raises the subclass for the number, such as BlockingIOError.
    raise OSError(number, os.strerror(number))


class Endpoint:
    """
    One end of a connection, or a listening port.

    :ivar unread: how many bytes this end has sent that the other has not read yet.
    :ivar error: the error number, once the connection is refused or reset.
    :ivar aborts: whether closing resets the connection.
    """

    def __init__(self, program: Owner) -> None:
        self.program = program
        self._network = program.network
        self.descriptor = self._network.new_descriptor()
        program.endpoints[self.descriptor] = self
        self.local = program.host, 20_000 + self.descriptor % 40_000
        self.remote: SocketAddress = "", 0
        self.link: Link = program.host, ""
        self.peer: Endpoint | None = None
        self.is_connected = self.is_closed = self.aborts = False
        self.unread = self.error = 0
        self._backlog: deque[Endpoint] | None = None
        self._received = bytearray()
        #: The packets on their way to the peer, each with its time of arrival.
        self._in_transit: deque[tuple[float, _Packet, bytes]] = deque()
        self._last_arrival = 0.0
        #: Whether packets were due while the link was down.
        self._must_resend = False
        self._has_finished = self._peer_has_finished = False
        self._is_held = False

    # System calls.

    def listen(self) -> None:
        self._backlog = deque()
        self._network.listeners[self.local] = self._add_to_backlog

    def accept(self) -> Endpoint:
        if not self._backlog:
            _fail(errno.EWOULDBLOCK)
        return self._backlog.popleft()

    def connect(self, address: SocketAddress) -> None:
        self.remote = address
        self.link = (self.local[0], address[0])
        self._transmit(_Packet.CONNECT)

    def send(self, data: bytes | bytearray | memoryview) -> int:
        network = self._network
        rng = self._network.rng
        if self.error or self._has_finished:
            _fail(errno.EPIPE)
        if self.unread >= network.window:
            _fail(errno.EWOULDBLOCK)
        rest = bytes(data[: network.window - self.unread])
        size = len(rest)
        gap = 0.0
        self.unread += size
        network.record(self.descriptor, self.program.now, size)
        if (rate := network.rates.get(self.link)) is not None:
            self._last_arrival = max(self._last_arrival, self.program.now)
            for start in range(0, size, _SEGMENT):
                segment = rest[start : start + _SEGMENT]
                self._transmit(_Packet.DATA, segment, len(segment) / rate)
            return size
        while len(rest) > 1 and rng.random() < network.fragmentation:
            cut = rng.randrange(1, len(rest))
            self._transmit(_Packet.DATA, rest[:cut], gap)
            rest = rest[cut:]
            gap = rng.uniform(0, _LONGEST_GAP)
        if rest:
            self._transmit(_Packet.DATA, rest, gap)
        return size

    def receive(self, size: int) -> bytes:
        if self._received:
            assert self.peer is not None
            data = bytes(self._received[:size])
            del self._received[:size]
            was_full = self.peer.unread >= self._network.window
            self.peer.unread -= len(data)
            if was_full:
                self.peer.program.notify(self.peer)
            return data
        if self.error:
            _fail(self.error)
        if not self._peer_has_finished:
            _fail(errno.EWOULDBLOCK)
        return b""

    def finish(self) -> None:
        """Tell the peer that no more data follows."""
        if self.peer is not None and not self._has_finished:
            self._has_finished = True
            self._transmit(_Packet.FINISH)

    def close(self, *, silently: bool = False) -> None:
        """
        Close the socket.

        :param silently: whether the peer hears nothing more, as after a power cut.
        """
        if self.is_closed:
            return
        self.is_closed = True
        del self.program.endpoints[self.descriptor]
        if self._backlog is not None:
            del self._network.listeners[self.local]
            for waiting in self._backlog:
                waiting.aborts = True
                waiting.close(silently=silently)
        elif silently:
            self._in_transit.clear()
        elif self.peer is not None and (self.aborts or self._received):
            self._transmit(_Packet.RESET)
        else:
            self.finish()

    def events(self) -> int:
        """Return the events that ``poll`` would report."""
        if self.error:
            return READABLE | WRITABLE
        is_readable = self._received or self._peer_has_finished or self._backlog
        events = READABLE if is_readable else 0
        if self.is_connected and self.unread < self._network.window:
            events |= WRITABLE
        return events

    # Packets.

    def reset(self) -> None:
        """Break the connection at both ends, as a firewall may."""
        if self.peer is not None:
            for end in (self, self.peer):
                end._in_transit.clear()
                end._handle(_Packet.RESET)

    def hold(self) -> None:
        """Delay all that this end sends, even a reset, as a stalled proxy does."""
        self._is_held = True

    def release(self) -> None:
        """End a :meth:`hold`."""
        self._is_held = False
        self.deliver()

    def _transmit(self, packet: _Packet, data: bytes = b"", gap: float = 0.0) -> None:
        world = self._network.world
        sent = max(self.program.now, world.now)
        arrival = sent + self._network.transit_time(self.link)
        arrival = self._last_arrival = max(arrival, self._last_arrival + gap)
        packets = self._in_transit
        # One delivery serves all the packets that arrive at the same time.
        if not packets or packets[-1][0] != arrival:
            world.at(arrival, None, self.deliver)
        packets.append((arrival, packet, data))

    def deliver(self) -> None:
        """Hand the packets that are due to the other end, unless the link is down."""
        packets = self._in_transit
        now = self._network.world.now
        if self._is_held:
            return
        if not self._network.admits(self.link, self.deliver):
            self._must_resend = True
            return
        # An aborted socket does not send again what the network has lost.
        drops_data = self._must_resend and self.is_closed and self.aborts
        self._must_resend = False
        while packets and packets[0][0] <= now:
            _, packet, data = packets.popleft()
            if packet is _Packet.CONNECT:
                self._reach_listener()
            elif drops_data and packet is _Packet.DATA:
                self._must_resend = True
            elif self.peer is not None:
                self.peer._handle(packet, data)

    def _reach_listener(self) -> None:
        network = self._network
        listener = network.listeners.get(self.remote)
        if self.is_closed:
            return
        is_refused = self.link in network.refused and self.link not in network.logins
        if listener is None or is_refused:
            delay = network.transit_time(self.link)
            network.world.after(delay, None, self._handle, _Packet.REFUSE)
            return
        listener(self)

    def _add_to_backlog(self, caller: Endpoint) -> None:
        assert self._backlog is not None
        accepted = caller.peer = Endpoint(self.program)
        accepted.peer = caller
        accepted.local = self.local
        accepted.remote = caller.local
        accepted.link = (self.local[0], caller.local[0])
        accepted.is_connected = True
        accepted._transmit(_Packet.ACCEPT)
        self._backlog.append(accepted)
        self.program.notify(self)

    def _handle(self, packet: _Packet, data: bytes = b"") -> None:
        if self.is_closed:
            if packet in (_Packet.DATA, _Packet.ACCEPT):
                self._transmit(_Packet.RESET)
            return
        match packet:
            case _Packet.DATA if not self.error:
                self._received += data
            case _Packet.ACCEPT:
                self.is_connected = True
            case _Packet.FINISH:
                self._peer_has_finished = True
            case _Packet.REFUSE:
                self.error = errno.ECONNREFUSED
            case _Packet.RESET:
                self.error = errno.ECONNRESET
        self.program.notify(self)


class Socket:
    """The methods of ``socket.socket`` that Twisted and hraftd's client use."""

    def __init__(self, fileno: Endpoint) -> None:
        """Wrap an endpoint, which stands for the descriptor that ``detach`` returns."""
        self._endpoint: Endpoint | None = fileno

    def _system_call(self) -> Endpoint:
        endpoint = self._endpoint
        if endpoint is None or endpoint.is_closed:
            _fail(errno.EBADF)
        endpoint.program.spend_time()
        return endpoint

    def fileno(self) -> int:
        return -1 if self._endpoint is None else self._endpoint.descriptor

    def detach(self) -> Endpoint | None:
        endpoint, self._endpoint = self._endpoint, None
        return endpoint

    def close(self) -> None:
        if (endpoint := self.detach()) is not None:
            endpoint.close()

    def setblocking(self, _: object) -> None:
        """Do nothing: these sockets never block."""

    def setsockopt(self, level: int, option: int, _: object) -> None:
        if (level, option) == (socket.SOL_SOCKET, socket.SO_LINGER):
            self._system_call().aborts = True

    def getsockopt(self, level: int, option: int) -> int:
        is_error = (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR)
        return self._system_call().error if is_error else 0

    def getsockname(self) -> SocketAddress:
        return self._system_call().local

    def getpeername(self) -> SocketAddress:
        return self._system_call().remote

    def connect_ex(self, address: SocketAddress) -> int:
        endpoint = self._system_call()
        if not endpoint.remote[0]:
            # An IPv6 address has two more fields.
            endpoint.connect(address[:2])
        return errno.EISCONN if endpoint.is_connected else errno.EINPROGRESS

    def send(self, data: bytes | bytearray | memoryview) -> int:
        return self._system_call().send(data)

    def recv(self, size: int) -> bytes:
        return self._system_call().receive(size)

    def shutdown(self, _: int) -> None:
        self._system_call().finish()
