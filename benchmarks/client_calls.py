"""
A program that calls one Python client in a loop, and prints its rate and its cost.

Run it as ``python -m benchmarks.client_calls CLIENT METHOD CALLERS PORT SECONDS``,
against a cluster that holds the keys and values of a default ``Setting``. If a call
fails or returns a wrong value, it exits without printing figures. Each client is
imported only when it is used.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from itertools import cycle, islice
from typing import TYPE_CHECKING, Any

from attrs import define, field, frozen

from benchmarks.requests import key_name, value_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from hraftd import Level

__all__ = ["main"]

_KEYS = [key_name(number) for number in range(1000)]
_VALUE = value_of(100)
_VALUE_BYTES = _VALUE.encode()

#: The lengths in seconds of the unmeasured phases: one call per caller to connect, then
#: a warm-up.
_WARM_UP = (0.0, 0.1)


@define
class Phase:
    """A period during which the callers make calls."""

    seconds: float
    _start: float = field(factory=time.monotonic)
    #: The CPU time of all threads, including a client's background threads.
    _cpu_start: float = field(factory=time.process_time)
    _calls: list[int] = field(factory=list)

    def keys(self, first: int) -> Iterator[str]:
        """Yield keys for one caller until the time is up, and at least one."""
        end = self._start + self.seconds
        for calls, key in enumerate(islice(cycle(_KEYS), first, None), 1):
            yield key
            if time.monotonic() >= end:
                self._calls.append(calls)
                return

    def figures(self) -> dict[str, float]:
        calls = sum(self._calls)
        return {
            "rate": calls / (time.monotonic() - self._start),
            "cpu_us": (time.process_time() - self._cpu_start) / calls * 1e6,
        }


@frozen
class Job:
    """The calls to measure."""

    method: str
    callers: int
    port: int
    seconds: float

    @property
    def is_read(self) -> bool:
        return self.method != "set"

    @property
    def level(self) -> Level | None:
        """The level that a read names; ``None`` for the client's default."""
        return "local" if self.method == "local-get" else None

    @property
    def endpoints(self) -> list[str]:
        return [f"127.0.0.1:{self.port}"]

    def phases(self) -> Iterator[list[Iterator[str]]]:
        """Yield the callers' keys for each phase, and print the last one's figures."""
        for seconds in (*_WARM_UP, self.seconds):
            phase = Phase(seconds)
            # Concurrent writes to the same key would be a different benchmark.
            spacing = len(_KEYS) // self.callers
            yield [phase.keys(caller * spacing) for caller in range(self.callers)]
        print("figures", json.dumps(phase.figures()))


def _check(is_good: bool, key: str) -> None:
    if not is_good:
        raise ValueError(f"unexpected response for {key}")


def _in_threads(job: Job, calls: Sequence[Callable[[str], None]]) -> None:
    def caller(call: Callable[[str], None], keys: Iterator[str]) -> None:
        for key in keys:
            call(key)

    with ThreadPoolExecutor(job.callers) as pool:
        for keys in job.phases():
            list(pool.map(caller, calls, keys))


def _http_client(job: Job) -> None:
    """Make minimal requests: no JSON, no retries and no idempotency keys."""
    query = f"?level={job.level or 'linearizable'}"

    def call(connection: HTTPConnection, key: str) -> None:
        if job.is_read:
            connection.request("GET", f"/key/{key}{query}")
        else:
            connection.request("PUT", f"/key/{key}", _VALUE_BYTES)
        response = connection.getresponse()
        response.read()
        _check(response.status == 200, key)

    with ExitStack() as stack:
        connections = [
            stack.enter_context(closing(HTTPConnection("127.0.0.1", job.port)))
            for _ in range(job.callers)
        ]
        _in_threads(job, [partial(call, each) for each in connections])


def _blocking(job: Job) -> None:
    from hraftd.client.blocking import Client

    def call(key: str) -> None:
        if job.is_read:
            found = client.get(key, level=job.level)
            _check(found is not None and found.value == _VALUE, key)
        else:
            client.set(key, _VALUE)

    with Client(job.endpoints) as client:
        _in_threads(job, [call] * job.callers)


async def _in_tasks(
    job: Job, client: Any, gather: Callable[..., Awaitable[object]]
) -> None:
    """Run hraftd's client for asyncio or Twisted, which have the same methods."""

    async def caller(keys: Iterator[str]) -> None:
        for key in keys:
            if job.is_read:
                found = await client.get(key, level=job.level)
                _check(found is not None and found.value == _VALUE, key)
            else:
                await client.set(key, _VALUE)

    async with client:
        for keys in job.phases():
            await gather(*map(caller, keys))


def _asyncio(job: Job) -> None:
    from hraftd.client.aio import Client

    async def run() -> None:
        await _in_tasks(job, Client(job.endpoints), asyncio.gather)

    asyncio.run(run())


def _twisted(job: Job) -> None:
    from twisted.internet.defer import ensureDeferred, gatherResults
    from twisted.internet.task import react

    from hraftd.client import Client

    def gather(*callers: Any) -> Awaitable[object]:
        return gatherResults(map(ensureDeferred, callers), consumeErrors=True)

    react(lambda _: _in_tasks(job, Client(job.endpoints), gather))


def _aetcd(job: Job) -> None:
    import aetcd

    is_local = job.level == "local"

    async def caller(client: aetcd.Client, keys: Iterator[str]) -> None:
        for key in keys:
            if job.is_read:
                found = await client.get(key.encode(), serializable=is_local)
                _check(found is not None and found.value == _VALUE_BYTES, key)
            else:
                await client.put(key.encode(), _VALUE_BYTES)

    async def run() -> None:
        async with aetcd.Client("127.0.0.1", job.port) as client:
            for keys in job.phases():
                await asyncio.gather(*(caller(client, each) for each in keys))

    asyncio.run(run())


_CLIENTS = {
    "http.client": _http_client,
    "blocking": _blocking,
    "asyncio": _asyncio,
    "Twisted": _twisted,
    "aetcd": _aetcd,
}


def main() -> None:
    client, method, callers, port, seconds = sys.argv[1:]
    _CLIENTS[client](Job(method, int(callers), int(port), float(seconds)))


if __name__ == "__main__":
    main()
