"""Time slicing of slow work, and closing connections immediately."""

from __future__ import annotations

import pytest
from pytest_twisted import ensureDeferred
from twisted.internet import reactor
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import LogLevel, capturedLogs

from hraftd.security import contexts
from hraftd.security.fairness import TimeSlicer, abort_connection
from tests.security.test_tls import CA, Server, pause


class Port:
    """A port where each piece of work takes ``seconds``."""

    def __init__(self, seconds: float = 0.001) -> None:
        self.seconds = seconds
        self.clock = Clock()
        self.time_slicer = TimeSlicer(self.clock)
        self.done: list[int] = []

    def step(self) -> None:
        """Run the calls that are due, but not the calls that they schedule."""
        due, self.clock.calls = self.clock.calls, []
        for call in due:
            call.func()

    def work(self, number: int) -> None:
        assert self.time_slicer.has_time()
        self.clock.rightNow += self.seconds
        self.done.append(number)

    def offer(self, number: int, *, first: bool = False) -> None:
        """Do a piece of work now, or queue it for its turn."""
        if self.time_slicer.has_time():
            self.work(number)
            self.time_slicer.done()
        else:
            self.time_slicer.add(
                lambda: self.work(number), StringTransport(), first=first
            )


def test_queued_tasks_run_in_order_and_yield_every_two_milliseconds() -> None:
    port = Port()
    for number in range(7):
        port.offer(number)
    assert port.done == [0, 1]
    port.offer(7, first=True)
    port.step()
    assert port.done == [0, 1, 7, 2]
    port.offer(8)
    for _ in range(3):
        port.step()
    assert port.done == [0, 1, 7, 2, 3, 4, 5, 6, 8]
    assert not port.clock.getDelayedCalls()


def test_scheduler_yields_after_each_task_that_exceeds_the_time_slice() -> None:
    port = Port(0.005)
    for number in range(3):
        port.offer(number)
    assert port.done == [0]
    port.step()
    assert port.done == [0, 1]
    port.step()
    assert port.done == [0, 1, 2]
    port.clock.advance(0.004)
    port.offer(3)
    assert port.done == [0, 1, 2]
    port.step()
    port.clock.advance(0.005)
    port.offer(4)
    assert port.done == [0, 1, 2, 3, 4]


def test_tasks_run_immediately_under_light_load() -> None:
    """Work runs at once if other tasks have already had an equal share of time."""
    port = Port()
    for number in range(6):
        port.offer(number)
        port.offer(number)
        port.clock.advance(0.002)
    assert port.done == [0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 5]


def test_failing_task_closes_only_its_own_connection() -> None:
    port = Port()
    bad = StringTransport()
    port.time_slicer.add(lambda: 1 // 0, bad)
    port.time_slicer.add(lambda: port.work(1), StringTransport())
    with capturedLogs() as events:
        port.step()
    assert [event["log_level"] for event in events] == [LogLevel.critical]
    assert bad.disconnecting
    assert port.done == [1]


@pytest.mark.parametrize("context", [None, contexts.for_clients(CA)])
@ensureDeferred
async def test_forced_close_frees_the_file_descriptor_immediately(
    context: object,
) -> None:
    """The connection is closed only once, with or without TLS."""
    server = Server(accepts_plain=True)
    await server.listen()
    client = await server.connect(context)
    client.transport.write(b"x")
    await server.made[0].hear(1)
    transport = server.made[0].transport
    handle = transport.getHandle()
    abort_connection(transport)
    assert handle.fileno() == -1
    assert server.made[0].over.called
    await pause()
    await client.over.addTimeout(10, reactor)
    await server.close()
