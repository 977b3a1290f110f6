"""
A TCP relay that delays bytes and limits their rate; it runs as its own process.

Each argument is a route, ``RELAY_PORT:TARGET_PORT``, on the loopback interface. The
relay itself listens on the target port of the first route, where it reads lines of JSON
with the fields of a :class:`Link`, applies them and echoes them. Timing that echo
measures the round trip through the relay.

There is no packet loss or slow start, and each direction of each connection has the
full bandwidth to itself.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections import deque
from functools import partial
from typing import TYPE_CHECKING

from attrs import define, field, frozen

from benchmarks.open_loop import precise_event_loop

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

__all__ = ["Link", "Shaper"]

_HOST = "127.0.0.1"

#: A link with limited bandwidth delivers data in packets of this many bytes.
_PACKET_BYTES = 4096

_READ_BYTES = 1 << 20

#: Reading pauses while more than this many seconds of data wait for the link.
_BUFFER_SECONDS = 0.1


@frozen
class Link:
    """The network between any two nodes."""

    rtt_ms: float = 0.0
    #: ``None`` for unlimited bandwidth.
    mbit_per_second: float | None = None


@define
class Shaper:
    """Computes delivery times for one direction of one connection."""

    #: When the link will have sent everything that is scheduled.
    busy_until: float = 0.0

    def schedule(
        self, link: Link, data: bytes, now: float
    ) -> Iterator[tuple[float, bytes]]:
        """Split data that arrives ``now`` into packets, each with its delivery time."""
        delay = link.rtt_ms / 2000
        self.busy_until = max(self.busy_until, now)
        if link.mbit_per_second is None or not data:
            yield self.busy_until + delay, data
            return
        for offset in range(0, len(data), _PACKET_BYTES):
            packet = data[offset : offset + _PACKET_BYTES]
            self.busy_until += len(packet) * 8 / (link.mbit_per_second * 1e6)
            yield self.busy_until + delay, packet


@define
class _DelayLine:
    """Writes packets in order when they are due; an empty packet closes the writer."""

    writer: asyncio.StreamWriter
    _queue: deque[tuple[float, bytes]] = field(factory=deque)

    def put(self, due: float, packet: bytes) -> None:
        self._queue.append((due, packet))
        if len(self._queue) == 1:
            asyncio.get_running_loop().call_at(due, self._deliver)

    def _deliver(self) -> None:
        _, packet = self._queue.popleft()
        if not packet or self.writer.is_closing():
            self.writer.close()
            self._queue.clear()
            return
        self.writer.write(packet)
        if self._queue:
            asyncio.get_running_loop().call_at(self._queue[0][0], self._deliver)


@define
class _Server:
    link: Link = Link()

    async def serve(self, routes: Sequence[Sequence[int]]) -> None:
        await asyncio.start_server(self._control, _HOST, routes[0][1])
        for port, target in routes:
            await asyncio.start_server(partial(self._relay, target), _HOST, port)
        print("ready", flush=True)
        await asyncio.Event().wait()

    async def _control(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        async for line in reader:
            self.link = Link(**json.loads(line))
            writer.write(line)
        writer.close()

    async def _relay(
        self, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            target_reader, target_writer = await asyncio.open_connection(_HOST, target)
        except OSError:
            writer.close()
            return
        await asyncio.gather(
            self._forward(reader, target_writer), self._forward(target_reader, writer)
        )

    async def _forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        shaper, line = Shaper(), _DelayLine(writer)
        while True:
            try:
                data = await reader.read(_READ_BYTES)
            except OSError:
                # A reset discards whatever has not been delivered yet.
                writer.transport.abort()
                return
            for due, packet in shaper.schedule(self.link, data, time.monotonic()):
                line.put(due, packet)
            if not data:
                return
            backlog = shaper.busy_until - time.monotonic()
            if backlog > _BUFFER_SECONDS:
                await asyncio.sleep(backlog - _BUFFER_SECONDS)


def main(arguments: Sequence[str]) -> None:
    routes = [[int(port) for port in route.split(":")] for route in arguments]
    with asyncio.Runner(loop_factory=precise_event_loop) as runner:
        runner.run(_Server().serve(routes))


if __name__ == "__main__":
    main(sys.argv[1:])
