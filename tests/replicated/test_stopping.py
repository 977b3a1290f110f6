"""However a program normally ends, its member leaves no call to replay."""

import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import dataclass

import pytest
from twisted.application.service import IService
from twisted.logger import capturedLogs, formatEvent
from zope.interface.verify import verifyObject

from hraftd import Client
from hraftd.replicated import (
    AsyncMember,
    CannotStart,
    Closed,
    Member,
    TwistedMember,
    command,
)
from hraftd.replicated.runtime import service
from tests.replicated.members import ANY_PORT, run_python
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, until

#: Gains an item whenever a command runs in this process.
RUNS = []


@dataclass
class Counter:
    total: int = 0

    @command
    def add(self, seconds: float = 0.0) -> None:
        RUNS.append(None)
        self.total += 1
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            pass


@pytest.fixture
def options(tmp_path):
    addresses = {kind: f"127.0.0.1:{free_port()}" for kind in ANY_PORT}
    return {"data": str(tmp_path), "timeout": DEADLINE, **addresses}


def restart(options):
    """Return the stored total, and how many calls were replayed to get it."""
    RUNS.clear()
    with Member(Counter, **options) as member:
        return member.read(lambda counter: counter.total), len(RUNS)


def call_until_closed(member, seconds):
    count = 0
    with suppress(Closed):
        while True:
            member.call(Counter.add, seconds)
            count += 1
    return count


@pytest.mark.medium
@pytest.mark.parametrize("seconds", [0.0, 0.02], ids=["quick", "slow"])
def test_busy_member_stores_exactly_the_calls_that_returned(
    options, seconds, monkeypatch
):
    """A batch of the slow calls takes longer than any of the stop's timeouts."""
    threads = 40
    monkeypatch.setattr(service, "DRAIN_SECONDS", 0.01)
    if seconds:
        monkeypatch.setattr(service, "STALL_SECONDS", 0.5)
    RUNS.clear()
    with ThreadPoolExecutor(threads) as pool, Member(Counter, **options) as member:
        calls = [
            pool.submit(call_until_closed, member, seconds) for _ in range(threads)
        ]
        until(lambda: len(RUNS) > threads, "the member is busy")
    assert restart(options) == (sum(call.result() for call in calls), 0)


BLOCK = """
member = TwistedMember(Counter, **options)

async def main(reactor):
    async with member:
        await member.call(Counter.add)
        reactor.addSystemEventTrigger("before", "shutdown", add, member)
        reactor.callLater(0, reactor.stop)
        await member.sleep(600)

defer.ensureDeferred(main(reactor))
reactor.run()
assert member.peek(lambda counter: counter.total) == 2
os._exit(0)
"""

SERVICE = """
parent = MultiService()
member = TwistedMember(Counter, **options)
member.setServiceParent(parent)
parent.startService()

async def main(reactor):
    await add(member)
    await add(member)
    await parent.stopService()
    assert not member.running
    os._exit(0)

task.react(main)
"""

SIBLING = """
class Worker(Service):
    def stopService(self):
        return add(member).addCallback(lambda _: add(member))

parent = MultiService()
member = TwistedMember(Counter, **options)
for service in (member, Worker()):
    service.setServiceParent(parent)
# As twistd does.
parent.startService()
reactor.addSystemEventTrigger("before", "shutdown", parent.stopService)
reactor.callLater(0, reactor.stop)
reactor.run()
os._exit(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "program", [BLOCK, SERVICE, SIBLING], ids=["block", "service", "sibling"]
)
def test_member_stops_cleanly_after_the_programs_last_call(options, program):
    run_python(f"""
import os
from twisted.application.service import MultiService, Service
from twisted.internet import defer, reactor, task
from hraftd.replicated import TwistedMember
from {__name__} import Counter

options = {options}

def add(member):
    return defer.ensureDeferred(member.call(Counter.add))
{program}""")
    assert restart(options) == (2, 0)


@pytest.mark.slow
def test_lock_is_released_through_the_programs_own_member(options):
    run_python(f"""
from twisted.internet import defer, task
from hraftd.client import Client
from hraftd.replicated import TwistedMember
from {__name__} import Counter

async def main(reactor):
    async with TwistedMember(Counter, **{options}) as member:
        async with Client(member.address).lock("job", 600):
            reactor.callLater(0, reactor.stop)
            await defer.Deferred()

task.react(main)
""")
    with Member(Counter, **options) as member, Client(member.address) as client:
        assert client.get("job", level="linearizable") is None


def test_service_that_cannot_start_raises(options):
    member = TwistedMember(Counter, **options)
    verifyObject(IService, member)
    with Member(Counter, **options), pytest.raises(CannotStart):
        member.startService()
    assert not member.running


def test_member_that_could_not_start_asks_only_for_a_new_one(options):
    member = Member(Counter, **options)
    with Member(Counter, **options), pytest.raises(CannotStart):
        member.start()
    with pytest.raises(Closed, match="failed to start; create a new one"):
        member.call(Counter.add)
    with pytest.raises(RuntimeError, match="create a new one"):
        member.start()


@pytest.mark.medium
@pytest.mark.parametrize("exits", [False, True])
def test_signal_handler_stops_the_member_during_a_query(options, exits):
    member = Member(Counter, **options).start()
    member.call(Counter.add)

    def handler(*_):
        member.stop()
        if exits:
            sys.exit()

    def interrupted(counter):
        signal.raise_signal(signal.SIGTERM)
        return counter.total

    previous = signal.signal(signal.SIGTERM, handler)
    try:
        with pytest.raises(SystemExit) if exits else nullcontext():
            assert member.read(lambda _: member.peek(interrupted)) == 1
        assert restart(options) == (1, 0)
    finally:
        signal.signal(signal.SIGTERM, previous)
        member.stop()


def test_closing_a_coroutine_stops_its_member_without_waiting(options):
    member = AsyncMember(Counter, **options)
    member._start().result(DEADLINE)
    with pytest.raises(StopIteration):
        member.__aexit__(GeneratorExit, GeneratorExit(), None).send(None)
    member._stopped.result(DEADLINE)


@pytest.mark.medium
@pytest.mark.parametrize("calls", [0, 1])
@pytest.mark.parametrize("change", [0, 1])
def test_change_by_a_query_is_reported_at_the_stop(options, calls, change):
    with Member(Counter, **options) as member:
        for _ in range(calls):
            member.call(Counter.add)
    with capturedLogs() as events, Member(Counter, **options) as member:
        member.read(lambda counter: setattr(counter, "total", counter.total + change))
    text = "".join(map(formatEvent, events))
    # A checkpoint that happens to come first reports the change too.
    assert ("Counter.total was changed outside a command" in text) == bool(change)
