"""Settings and a reactor with which a test can start a node by hand."""

from collections import deque
from threading import Event
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import globalLogPublisher

from hraftd.node.node import Settings
from hraftd.raft.configuration import Server

if TYPE_CHECKING:
    from collections.abc import Iterator

ME = Server("node0", "localhost:12000", "localhost:11000")

SETTINGS = Settings(
    me=ME,
    raft_endpoint="tcp:12000:interface=127.0.0.1",
    http_endpoint="tcp:11000:interface=127.0.0.1",
    data_dir=None,
)


class QueueingReactor(MemoryReactorClock):
    """Queues calls from the disk thread, and runs them in the test's thread."""

    def __init__(self) -> None:
        MemoryReactorClock.__init__(self)
        self._handed_over: deque[tuple[Any, Any, Any]] = deque()
        self._has_calls = Event()

    def callFromThread(self, callable: Any, *args: Any, **kwargs: Any) -> None:
        self._handed_over.append((callable, args, kwargs))
        self._has_calls.set()

    def iterate(self) -> None:
        """Wait briefly for the disk thread, which a busy loop would starve."""
        self._has_calls.wait(0.001)
        self._has_calls.clear()
        self.advance(0.005)

    def advance(self, amount: float) -> None:
        while self._handed_over:
            callable, args, kwargs = self._handed_over.popleft()
            self.callLater(0, callable, *args, **kwargs)
        MemoryReactorClock.advance(self, amount)


@pytest.fixture
def events() -> Iterator[list[str]]:
    seen: list[str] = []

    def observe(event: Any) -> None:
        if event["log_level"].name in ("info", "warn", "critical"):
            seen.append(event["log_format"].format(**event))

    globalLogPublisher.addObserver(observe)
    yield seen
    globalLogPublisher.removeObserver(observe)
