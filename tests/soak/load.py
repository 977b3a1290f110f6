"""Writers that work as fast as the cluster responds, and check their own keys."""

import asyncio
import time
from collections import Counter
from contextlib import aclosing, contextmanager
from itertools import count
from math import inf
from random import Random
from threading import Event
from typing import TYPE_CHECKING

from tests.tools.processes import until

from .apis import FAILURES, Grpc, Native, describe
from .record import Record, Write

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from tests.tools.nodes import NodeProcess

#: The number of concurrent writers for each API.
WRITERS = 24

#: The keys that a writer keeps. It leaves the oldest alone, so that they have to
#: survive snapshots and replacements.
_LIVE_KEYS, _OLD_KEYS = 500, 100

#: The writes of a round, and how many of the first ones have a TTL, unless they delete.
_ROUND, _WITH_TTL = 200, 20

#: Seconds to wait for a response, and after a failure.
_TIMEOUT, _BACKOFF = 20.0, 0.1

#: Deleting all keys one by one can take minutes on a busy machine.
_DELETION_SECONDS = 600


class Load:
    """All writers. Other threads may read the results, and set ``stopping``."""

    def __init__(self, nodes: Sequence[NodeProcess], seed: int) -> None:
        self.stopping = Event()
        #: The nodes that get requests. Other threads may assign another sequence.
        self.nodes = nodes
        #: The acknowledged writes by API, and the failed requests by kind.
        self.writes: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.lost: list[str] = []
        self._writers = [
            _Writer(self, api, f"soak/{api.name}{number}/", seed)
            for api in (Native, Grpc)
            for number in range(WRITERS)
        ]

    async def run(self) -> None:
        """Write until ``stopping`` is set."""
        await asyncio.gather(*(writer.run() for writer in self._writers))

    def wait_for_more(self, writes: int) -> None:
        """Wait until this many more writes are acknowledged, or one is lost."""
        enough = self.writes.total() + writes
        until(lambda: self.lost or self.writes.total() >= enough, "writes succeed")

    @contextmanager
    def without_native_keys(self) -> Iterator[None]:
        """Make the native writers delete their keys, and wait during the context."""
        writers = [writer for writer in self._writers if writer.api is Native]
        for writer in writers:
            writer.suspend()
        until(
            lambda: all(writer.is_idle for writer in writers),
            "the keys are deleted",
            _DELETION_SECONDS,
        )
        yield
        for writer in writers:
            writer.resume()

    async def check_every_node(self) -> None:
        for writer in self._writers:
            for node in self.nodes:
                async with aclosing(writer.api(node.http_port)) as connection:
                    await writer.check(connection)


class _Writer:
    """
    Works in rounds, each at a random node.

    A round first checks all of the writer's keys, and then writes each at most once.
    So every write is checked before another can hide its loss.
    """

    def __init__(
        self, load: Load, api: type[Native | Grpc], prefix: str, seed: int
    ) -> None:
        self.api = api
        self._load = load
        self._prefix = prefix
        self._rng = Random(f"{seed} {prefix}")
        self._record = Record()
        self._serials = count()
        self._is_suspended = False
        #: Whether it is suspended, and has seen that it has no keys left.
        self.is_idle = False

    def suspend(self) -> None:
        self._is_suspended, self.is_idle = True, False

    def resume(self) -> None:
        self._is_suspended = False

    async def run(self) -> None:
        while not self._load.stopping.is_set():
            port = self._rng.choice(self._load.nodes).http_port
            try:
                async with aclosing(self.api(port)) as connection:
                    await self.check(connection)
                    self.is_idle = self._is_suspended and not self._record.live
                    if self.is_idle:
                        await asyncio.sleep(_BACKOFF)
                    else:
                        await self._write_round(connection)
            except FAILURES as error:
                self._load.errors[describe(error)] += 1
                await asyncio.sleep(_BACKOFF)

    async def check(self, connection: Native | Grpc) -> None:
        async with asyncio.timeout(_TIMEOUT):
            stored = await connection.read(self._prefix)
        self._load.lost += self._record.check(stored, time.monotonic())

    async def _write_round(self, connection: Native | Grpc) -> None:
        async with asyncio.timeout(_TIMEOUT):
            expires = await connection.prepare_ttl()
        for number, (key, value) in enumerate(self._changes()):
            if self._load.stopping.is_set():
                return
            with_ttl = number < _WITH_TTL and value is not None
            write = Write(key, value, expires if with_ttl else inf)
            try:
                async with asyncio.timeout(_TIMEOUT):
                    await connection.write(write, with_ttl=with_ttl)
            except FAILURES:
                self._record.doubt(write, time.monotonic())
                raise
            self._record.acknowledge(write)
            self._load.writes[connection.name] += 1

    def _changes(self) -> Iterator[tuple[str, str | None]]:
        """Yield the keys of a round with their new values, or ``None`` to delete."""
        if self._is_suspended:
            yield from dict.fromkeys(self._record.live).items()
            return
        unchanged = sorted(self._record.live)[_OLD_KEYS:]
        self._rng.shuffle(unchanged)
        for _ in range(_ROUND):
            if self._is_suspended:
                return
            serial = f"{next(self._serials):09}"
            value = serial + "." * self._rng.randrange(200)
            if unchanged and len(self._record.live) >= _LIVE_KEYS:
                yield unchanged.pop(), None
            elif unchanged and self._rng.random() < 0.5:
                yield unchanged.pop(), value
            else:
                yield self._prefix + serial, value
