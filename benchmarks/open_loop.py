"""
An open-loop client: it sends requests on a schedule, without waiting for responses.

A client that waits for each response, as wrk does, falls into step with the server's
batches and sends nothing during an outage, so it understates the effects of both.
"""

from __future__ import annotations

import asyncio
import math
import re
import selectors
import time
from contextlib import suppress
from itertools import pairwise
from random import Random
from typing import TYPE_CHECKING

from attrs import define, field, frozen

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.requests import Pattern

__all__ = [
    "KEYS",
    "Sample",
    "longest_gap",
    "percentile",
    "poisson_schedule",
    "precise_event_loop",
    "send_requests",
]

#: Requests cycle through this many keys.
KEYS = 1000

#: Seconds after which a request counts as failed.
_TIMEOUT = 5.0

#: Keeps file descriptors below the 1,024 that ``select`` can handle.
_MAX_CONNECTIONS = 800

_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


@frozen
class Sample:
    """The outcome of one request, in seconds."""

    #: When it was sent, counted from the start of the schedule.
    sent: float
    #: Infinite if the request failed or timed out.
    latency: float

    @property
    def succeeded(self) -> bool:
        return math.isfinite(self.latency)

    @property
    def acknowledged(self) -> float:
        return self.sent + self.latency


def poisson_schedule(rate: float, seconds: float) -> list[float]:
    """Return random arrival times at ``rate`` per second, the same on every call."""
    random = Random(1)
    times = []
    now = 0.0
    while (now := now + random.expovariate(rate)) < seconds:
        times.append(now)
    return times


def percentile(samples: Sequence[Sample], percent: int) -> float:
    """Return a latency by nearest rank; failed requests count as infinitely slow."""
    latencies = sorted(sample.latency for sample in samples)
    return latencies[math.ceil(len(latencies) * percent / 100) - 1]


def longest_gap(samples: Sequence[Sample]) -> float:
    """
    Return the longest time without an acknowledgement since the schedule started.

    The result is infinite if that gap was still open when the last request was sent.
    """
    times = [0.0, *sorted(each.acknowledged for each in samples if each.succeeded)]
    longest = max((later - earlier for earlier, later in pairwise(times)), default=0.0)
    open_gap = max(sample.sent for sample in samples) - times[-1]
    return math.inf if open_gap > longest else longest


def precise_event_loop() -> asyncio.AbstractEventLoop:
    """Return a loop based on ``select``, because epoll rounds timers up to 1 ms."""
    return asyncio.SelectorEventLoop(selectors.SelectSelector())


@define
class _ConnectionPool:
    """Keep-alive connections to one port, each with one request at a time."""

    port: int
    _idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = field(factory=list)
    _slots: asyncio.Semaphore = field(
        factory=lambda: asyncio.Semaphore(_MAX_CONNECTIONS)
    )

    async def request(self, data: bytes) -> bool:
        """Return whether the response has status 200."""
        async with self._slots:
            if self._idle:
                reader, writer = self._idle.pop()
            else:
                reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
            succeeded = False
            try:
                writer.write(data)
                head = await reader.readuntil(b"\r\n\r\n")
                length = _CONTENT_LENGTH.search(head)
                if head.startswith(b"HTTP/1.1 200 ") and length is not None:
                    await reader.readexactly(int(length[1]))
                    succeeded = True
            finally:
                if succeeded:
                    self._idle.append((reader, writer))
                else:
                    writer.transport.abort()
            return succeeded

    def close(self) -> None:
        for _, writer in self._idle:
            writer.close()


def send_requests(
    port: int,
    pattern: Pattern,
    schedule: Sequence[float],
    *,
    stop_on_success: bool = False,
) -> list[Sample]:
    """
    Send a request at each scheduled time, and wait for all of them. None is retried.

    :param schedule: seconds from now, in ascending order.
    :param stop_on_success: send no more requests once one has succeeded.
    """
    samples: list[Sample] = []
    pool = _ConnectionPool(port)
    success = asyncio.Event()
    start = time.monotonic()

    async def send(data: bytes) -> None:
        sent, latency = time.monotonic(), math.inf
        with suppress(OSError, EOFError):
            async with asyncio.timeout(_TIMEOUT):
                if await pool.request(data):
                    latency = time.monotonic() - sent
                    success.set()
        samples.append(Sample(sent - start, latency))

    async def send_all() -> None:
        async with asyncio.TaskGroup() as tasks:
            for number, due in enumerate(schedule):
                await asyncio.sleep(start + due - time.monotonic())
                if stop_on_success and success.is_set():
                    break
                tasks.create_task(send(pattern.with_keys([number % KEYS])))
        pool.close()

    with asyncio.Runner(loop_factory=precise_event_loop) as runner:
        runner.run(send_all())
    return samples
