"""
A finished lock, or a finished call, leaves nothing for the garbage collector to free.

Each scenario runs with the collector off. It keeps data in its frame, and records weak
references to that data and to its locks, which refer to their client's connections.
"""

import asyncio
import gc
import threading
import weakref
from contextlib import suppress

import pytest
from twisted.internet.defer import Deferred

from hraftd import AsyncClient, Client, LockLost, NotAcquired, Refused, Unavailable
from tests.client.leftovers import needs_detached_frames
from tests.client.real_world import RealWorld
from tests.tools.ports import free_port
from tests.tools.processes import until

pytestmark = pytest.mark.medium

TTL = 60


class Data:
    pass


class Tracker:
    def __init__(self):
        self._references = []

    def data(self):
        data = Data()
        self._references.append(weakref.ref(data))
        return data

    def lock(self, lock):
        self._references.append(weakref.ref(getattr(lock, "_kept", lock)._held))
        return lock

    def survivors(self):
        assert self._references
        return [it() for it in self._references if it() is not None]


@pytest.fixture
def track():
    gc.disable()
    yield Tracker()
    gc.enable()


def released(client, track):
    with track.lock(client.lock("job", TTL)):
        return track.data()


def block_raises(client, track):
    with suppress(LookupError), track.lock(client.semaphore("job", 2, TTL)):
        raise LookupError(track.data())


def busy(client, track):
    _data = track.data()
    for wait in 0, 0.3:
        lock = track.lock(client.lock("job", TTL, wait=wait))
        with client.lock("job", TTL), suppress(NotAcquired), lock:
            raise AssertionError


def refused(client, track):
    _data = track.data()
    semaphore = track.lock(client.semaphore("job", 2, TTL))
    with client.lock("job", TTL), suppress(Refused), semaphore:
        raise AssertionError


def handed_over(client, track):
    threads = [threading.Thread(target=released, args=(client, track)) for _ in "abcd"]
    with client.lock("job", TTL):
        for thread in threads:
            thread.start()
        until(lambda: len(client.list("job/waiting/").items) == len(threads))
    for thread in threads:
        thread.join()


def lost(client, track):
    _data = track.data()
    for checks in False, True:
        with suppress(LockLost), track.lock(client.lock("job", 2)) as lock:
            client.delete("job")
            lock.lost()
            if checks:
                lock.check()


def update_declines(client, track):
    def decline(_):
        raise LookupError(track.data())

    with suppress(LookupError):
        client.update("stock", decline)


@pytest.mark.parametrize(
    "use", [released, block_raises, busy, refused, handed_over, lost, update_declines]
)
def test_blocking_client(address, track, use):
    with Client(address) as client:
        use(client, track)
        until(lambda: not track.survivors(), "everything is freed", 10)


async def work_raises(client, track):
    async def work():
        raise LookupError(track.data())

    async with track.lock(client.lock("job", TTL)) as lock:
        await lock.guard(work())


async def work_is_interrupted(client, track):
    async with track.lock(client.lock("job", 2)) as lock:
        await client.delete("job")
        await lock.guard(asyncio.sleep(TTL, track.data()))


async def wait_is_cancelled(client, track):
    _data = track.data()
    async with client.lock("job", TTL):
        asyncio.get_running_loop().call_later(0.3, asyncio.current_task().cancel)
        await track.lock(client.lock("job", TTL)).acquire()


async def wait_runs_out(client, track):
    _data = track.data()
    async with client.lock("job", TTL), track.lock(client.lock("job", TTL, wait=0)):
        pass


async def function_raises(client, track):
    def decline(_):
        raise LookupError(track.data())

    await client.update("stock", decline)


@pytest.mark.parametrize(
    ("use", "error"),
    [
        (work_raises, LookupError),
        (work_is_interrupted, LockLost),
        (wait_is_cancelled, asyncio.CancelledError),
        (wait_runs_out, NotAcquired),
        (function_raises, LookupError),
    ],
)
def test_asyncio_task_that_ends_with_an_error(address, track, use, error):
    async def main():
        async with AsyncClient(address) as client:
            ended = await asyncio.gather(use(client, track), return_exceptions=True)
            assert isinstance(ended.pop(), error)

    asyncio.run(main())
    until(lambda: not track.survivors(), "everything is freed", 10)


@pytest.mark.parametrize(
    "ending", ["finishes", pytest.param("is lost", marks=needs_detached_frames)]
)
def test_twisted_guard(track, ending):
    world = RealWorld()

    async def work(data):
        await world.client.delete("job" if ending == "is lost" else "other")
        if ending == "is lost":
            await Deferred()

    async def use():
        with suppress(LockLost):
            async with track.lock(world.client.lock("job", 3)) as lock:
                await lock.guard(work(track.data()))

    world.result_of(use())
    world.pass_time(1)
    assert track.survivors() == []


def test_error_of_a_callback_keeps_the_frames_of_the_program(address):
    def decline(_):
        raise LookupError

    with Client(address) as client, pytest.raises(LookupError) as raised:
        client.update("stock", decline)
    assert raised.traceback[-1].name == "decline"


def test_failed_call_keeps_the_traceback_of_an_exception_being_handled():
    def work():
        raise LookupError

    def work_and_report(client):
        try:
            work()
        finally:
            with suppress(Unavailable):
                client.set("status", "ended")

    client = Client(f"localhost:{free_port()}", timeout=0.1)
    with client, pytest.raises(LookupError) as raised:
        work_and_report(client)
    assert raised.traceback[-1].name == "work"
