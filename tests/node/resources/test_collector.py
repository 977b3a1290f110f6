"""A node with many connections collects in full only if that is worth the pause."""

import gc
import sys
from collections import deque
from typing import TYPE_CHECKING
from unittest.mock import Mock
from weakref import ref

import pytest
from twisted.internet.task import Clock

from hraftd.node.resources import collector
from hraftd.node.resources.collector import (
    FEW_CONNECTIONS,
    WITHOUT_FULL_COLLECTIONS,
    Collector,
)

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


def test_full_collection_needs_growth_that_new_connections_do_not_explain(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    many, million = 2 * FEW_CONNECTIONS, 1_000_000
    # The connections and memory blocks at each poll, and whether it collects.
    story = [
        (many, 8 * million, False),
        (many, 10 * million, False),
        (many, 10 * million + 1, True),
        # What has survived that collection is not garbage.
        (many, 12 * million, False),
        (many + 10_000, 15 * million, False),
        (many + 10_000, 16 * million, True),
        # Connections that have closed do not lower the limit.
        (many, 20 * million, False),
        (FEW_CONNECTIONS, 40 * million, False),
        # Growth is measured anew, since Python has been collecting meanwhile.
        (many, 40 * million, False),
        (many, 51 * million, True),
    ]
    clock, fake_gc, fake_sys, connections = Clock(), Mock(), Mock(), Mock()
    monkeypatch.setattr(collector, "gc", fake_gc)
    monkeypatch.setattr(collector, "sys", fake_sys)
    service = Collector(clock, connections)
    for count, blocks, collects in story:
        connections.return_value = count
        fake_sys.getallocatedblocks.return_value = blocks
        fake_gc.collect.reset_mock()
        if not service.running:
            service.startService()
        clock.pump([1, 1])
        assert fake_gc.collect.call_count == collects, (count, blocks)
        is_manual = fake_gc.set_threshold.call_args.args == WITHOUT_FULL_COLLECTIONS
        assert is_manual == (count > FEW_CONNECTIONS)
