"""
A proxy between nodes that can cut, stall, drop and slow down traffic.

Each node advertises, as its ``--radv``, a port that belongs to the test. This *gate*
forwards to the node's ``--raddr``. The Hello at the start of a connection identifies
the caller, so the source and destination of every byte are known, including responses,
which return on the connection of their request. Each direction has a condition, which
applies to all bytes that travel that way:

* :class:`Clear`: they arrive.
* :class:`Slow`: they arrive later.
* :class:`Throttled`: they share a limited bandwidth, and connections take turns.
* :class:`Stalled`: they wait until the condition changes, and so does a close. No byte
  is lost, as in an outage shorter than TCP's timeout.
* :class:`Lost`: they vanish. Their connections are reset when the condition changes,
  since later bytes could not be delivered in order.
* :class:`Torn`: the connection breaks within one of the next chunks, usually in the
  middle of a frame.
* :class:`Refused`: existing and new connections are broken at once.

A gate accepts a connection before it knows the caller, so a node never waits for the
connection itself, only for the response to its Hello.
"""

import asyncio
import socket
import struct
from contextlib import suppress
from random import Random
from threading import Thread
from typing import TYPE_CHECKING, assert_never

from attrs import define, frozen
from twisted.protocols import amp

from tests.tools.ports import free_port

if TYPE_CHECKING:
    from asyncio import StreamReader, StreamWriter
    from collections.abc import Iterable

_PIECE = 64 << 10

#: On a throttled link, a connection sends for this many seconds before the next may.
_SLICE_SECONDS = 0.02

#: The terminator of an AMP box, which cannot occur inside the fields of a Hello.
_END_OF_BOX = b"\0\0"

#: Seconds to wait for the thread to carry out a command.
_SOON = 10.0


@frozen
class Clear:
    """All bytes arrive."""


@frozen
class Slow:
    """Each chunk is delayed by this many seconds."""

    seconds: float


@frozen
class Throttled:
    """All connections share a limited bandwidth."""

    bits_per_second: int


@frozen
class Stalled:
    """All bytes wait."""


@frozen
class Lost:
    """All bytes vanish."""


@frozen
class Torn:
    """One chunk in ``one_in`` is truncated, and its connection is closed."""

    one_in: int


@frozen
class Refused:
    """There are no connections."""


type Condition = Clear | Slow | Throttled | Stalled | Lost | Torn | Refused
#: A source node and a destination node.
type Direction = tuple[str, str]


@define(eq=False)
class _Connection:
    """One connection, in two halves: caller to gate, and gate to node."""

    caller: str
    called: str
    writers: tuple[StreamWriter, StreamWriter]
    #: The directions in which some of its bytes were dropped.
    holes: set[Direction]

    def reset(self) -> None:
        """Reset the connection, dropping any data in flight."""
        for writer in self.writers:
            _reset(writer)


def _reset(writer: StreamWriter) -> None:
    """Close a connection with a TCP reset."""
    end: socket.socket | None = writer.get_extra_info("socket")
    if end is not None:
        with suppress(OSError):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()


class Wires:
    """
    All gates, and the conditions between their nodes.

    The gates run in their own thread. Call these methods from any other thread.
    """

    def __init__(self, seed: int = 0) -> None:
        """
        Start without gates, and with all directions clear.

        :param seed: decides where connections are torn.
        """
        self._rng = Random(seed)
        self._conditions: dict[Direction, Condition] = {}
        self._connections: set[_Connection] = set()
        #: When each throttled direction will be free again, by the loop's clock.
        self._busy_until: dict[Direction, float] = {}
        #: The task for each connection, kept so that all can be stopped.
        self._tasks: set[asyncio.Task[None]] = set()
        self._servers: list[asyncio.Server] = []
        #: How many chunks met each kind of condition, to verify that a fault had an
        #: effect.
        self.met: dict[str, int] = {}
        self._loop = asyncio.new_event_loop()
        self._changed = asyncio.Event()
        self._thread = Thread(target=self._loop.run_forever, name="wires", daemon=True)
        self._thread.start()

    def gate(self, name: str, port: int) -> int:
        """Open a gate to the node on ``port``, and return the gate's port."""
        own = free_port()

        async def opened(reader: StreamReader, writer: StreamWriter) -> None:
            task = asyncio.current_task()
            assert task is not None
            self._tasks.add(task)
            try:
                await self._serve(name, port, reader, writer)
            finally:
                self._tasks.discard(task)

        async def listen() -> None:
            self._servers.append(await asyncio.start_server(opened, "127.0.0.1", own))

        asyncio.run_coroutine_threadsafe(listen(), self._loop).result(_SOON)
        return own

    def set(self, directions: Iterable[Direction], condition: Condition) -> None:
        """Apply a condition to these directions from now on."""
        wanted = list(directions)

        async def change() -> None:
            for direction in wanted:
                self._conditions[direction] = condition
            for connection in list(self._connections):
                self._settle(connection)
            self._changed.set()
            self._changed = asyncio.Event()

        asyncio.run_coroutine_threadsafe(change(), self._loop).result(_SOON)

    def close(self) -> None:
        """End all connections, and the thread."""

        async def end() -> None:
            for server in self._servers:
                server.close()
            for connection in list(self._connections):
                connection.reset()
            for task in list(self._tasks):
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

        asyncio.run_coroutine_threadsafe(end(), self._loop).result(_SOON)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(_SOON)
        self._loop.close()

    # These methods run in the gates' thread.

    def _condition(self, direction: Direction) -> Condition:
        return self._conditions.get(direction, Clear())

    def _settle(self, connection: _Connection) -> None:
        """Reset a connection that cannot continue under the current conditions."""
        there = (connection.caller, connection.called)
        now = {way: self._condition(way) for way in (there, there[::-1])}
        if Refused() in now.values() or any(
            now[way] != Lost() for way in connection.holes
        ):
            connection.reset()

    async def _serve(
        self, called: str, port: int, reader: StreamReader, writer: StreamWriter
    ) -> None:
        onward: StreamWriter | None = None
        connection: _Connection | None = None
        try:
            hello = await reader.readuntil(_END_OF_BOX)
            caller = amp.parseString(hello)[0][b"sender"].decode()
            back, onward = await asyncio.open_connection("127.0.0.1", port)
            connection = _Connection(caller, called, (writer, onward), set())
            self._connections.add(connection)
            self._settle(connection)
            await asyncio.gather(
                self._carry(connection, (caller, called), reader, onward, hello),
                self._carry(connection, (called, caller), back, writer, b""),
            )
        except OSError, asyncio.IncompleteReadError:
            # One side has gone, for example because its process was killed.
            _reset(writer)
        finally:
            if connection is not None:
                self._connections.discard(connection)
            for each in (writer, onward):
                if each is not None:
                    each.close()

    async def _carry(
        self,
        connection: _Connection,
        direction: Direction,
        reader: StreamReader,
        writer: StreamWriter,
        data: bytes,
    ) -> None:
        """Forward bytes in one direction until the connection ends."""
        while True:
            data = data or await reader.read(_PIECE)
            condition = self._condition(direction)
            while condition == Stalled() or (condition == Lost() and not data):
                self._meet(condition)
                await self._changed.wait()
                condition = self._condition(direction)
            self._meet(condition)
            if not data:
                writer.close()
                return
            rest = b""
            match condition:
                case Clear() | Stalled():
                    pass
                case Slow(seconds):
                    await asyncio.sleep(seconds)
                case Throttled(bits_per_second):
                    size = max(1, round(bits_per_second / 8 * _SLICE_SECONDS))
                    data, rest = data[:size], data[size:]
                    await self._occupy(direction, 8 * len(data) / bits_per_second)
                case Lost():
                    connection.holes.add(direction)
                    data = b""
                case Torn(one_in):
                    if self._rng.randrange(one_in) == 0:
                        writer.write(data[: self._rng.randrange(len(data))])
                        # Close cleanly, so that the first part arrives.
                        writer.close()
                        raise ConnectionResetError("torn")
                case Refused():
                    raise ConnectionRefusedError("refused")
                case _:
                    assert_never(condition)
            if data:
                writer.write(data)
                await writer.drain()
            data = rest

    async def _occupy(self, direction: Direction, seconds: float) -> None:
        """Wait until a direction is free, and then keep it busy for this long."""
        now = self._loop.time()
        end = max(now, self._busy_until.get(direction, now)) + seconds
        self._busy_until[direction] = end
        await asyncio.sleep(end - now)

    def _meet(self, condition: Condition) -> None:
        name = type(condition).__name__
        self.met[name] = self.met.get(name, 0) + 1
