"""A node with many connections collects in full only if that is worth the pause."""

from __future__ import annotations

import gc
import sys
from collections import deque
from typing import TYPE_CHECKING
from weakref import ref

import pytest
from twisted.internet.task import Clock

from hraftd.node.resources.collector import FEW_CONNECTIONS, Collector

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(
        len(gc.get_threshold()) < 3 or not gc.get_threshold()[2],
        reason="this Python collects incrementally",
    ),
]

#: The objects that each connection holds.
OBJECTS = 100


class Cycle:
    def __init__(self) -> None:
        self.itself = self


class Process:
    """Connections that come and go, the oldest first."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.connections: deque[list[list[None]]] = deque()
        self.collector = Collector(self.clock, self.connections.__len__)

    def connect(self, count: int, most: int) -> int:
        """Open connections, and return the number of full collections meanwhile."""
        before = gc.get_stats()[-1]["collections"]
        for number in range(count):
            self.connections.append([[] for _ in range(OBJECTS)])
            # Like Klein, leave young garbage. It makes the collector run at all.
            for _ in range(OBJECTS // 2):
                Cycle()
            while len(self.connections) > most:
                self.connections.popleft()
            if number % 100 == 0:
                self.clock.advance(1)
        return gc.get_stats()[-1]["collections"] - before


@pytest.fixture
def process() -> Iterator[Process]:
    thresholds, was_enabled = gc.get_threshold(), gc.isenabled()
    # As in a node, the objects that exist at the start are not collected.
    gc.freeze()
    gc.collect()
    gc.enable()
    process = Process()
    process.collector.startService()
    yield process
    gc.unfreeze()
    gc.set_threshold(*thresholds)
    if not was_enabled:
        gc.disable()


def test_only_few_connections_turn_over_with_full_collections(process: Process) -> None:
    many = 2 * FEW_CONNECTIONS
    process.connect(FEW_CONNECTIONS + 200, most=many)
    assert process.connect(2 * many, most=many) == 0
    assert process.connect(2 * many, most=FEW_CONNECTIONS) > 0


def test_old_garbage_is_freed_however_many_connections_there_are(
    process: Process,
) -> None:
    process.connect(FEW_CONNECTIONS + 200, most=FEW_CONNECTIONS + 1)
    cycles = [Cycle() for _ in range(sys.getallocatedblocks() // 3)]
    first = ref(cycles[0])
    del cycles
    assert first() is not None
    process.clock.advance(1)
    assert first() is None
