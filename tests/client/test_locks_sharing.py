"""Tasks that share one lock object, and a holder that asks for it again."""

import asyncio
from contextlib import suppress
from math import inf

import pytest
from twisted.internet.defer import CancelledError

from hraftd.client import LockLost, NotAcquired, aio
from hraftd.client.locking.tasks import caller_in, current_task
from tests.client.real_world import RealWorld, distant_client, record_requests, take
from tests.tools.processes import until

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("error", [LookupError, CancelledError, GeneratorExit])
def test_task_may_enter_again_however_its_block_has_ended(error):
    world = RealWorld()
    lock = world.client.lock("job", 60)

    async def main():
        with suppress(error):
            async with lock:
                raise error
        async with lock:
            return lock.is_held

    assert world.result_of(main(), 1)


def test_task_may_enter_again_if_it_was_cancelled_as_it_got_the_lock(address):
    async def main():
        def cancel_once_held():
            until(lambda: lock.is_held, "the lock is held")
            task.cancel()

        async with aio.Client(address) as client:
            lock, task = client.lock("cancelled", 60), asyncio.current_task()
            asyncio.get_running_loop().call_soon(cancel_once_held)
            with suppress(asyncio.CancelledError):
                async with lock:
                    raise AssertionError
            task.uncancel()
            async with lock:
                return lock.is_held

    assert asyncio.run(main())


@pytest.mark.parametrize(
    ("is_lost", "error"), [(False, RuntimeError), (True, LockLost)]
)
def test_endless_wait_inside_the_own_block_is_refused(is_lost, error):
    world = RealWorld()
    lock = world.client.lock("job", 3)

    def acquire():
        """Do what the blocking and asyncio clients do."""
        return lock._enter_waiting(caller_in(current_task()), inf)

    async def main():
        async with lock:
            if is_lost:
                await world.other.delete("job")
                await lock.lost()
            await acquire()

    with pytest.raises(error):
        world.result_of(main(), 3)


def test_task_that_has_released_a_lock_may_acquire_it_again():
    world = RealWorld()
    lock = world.client.lock("job", 60)

    async def main():
        await lock.acquire()
        await lock.release()
        return await lock.acquire()

    assert world.result_of(main(), 1)


def test_block_whose_lock_was_released_inside_it_ends_with_a_loss():
    world = RealWorld()
    lock = world.client.lock("job", 60)

    async def main():
        async with lock:
            await lock.release()

    with pytest.raises(LockLost, match="released"):
        world.result_of(main(), 1)
    assert take(world, lock).is_held


def test_request_outlives_the_thread_or_task_that_has_made_it():
    class Task:
        pass

    world = RealWorld()
    lock, task = world.client.lock("job", 60), Task()
    caller = caller_in(task)
    del task
    world.result_of(lock._enter_waiting(caller, inf))
    assert lock.is_held


def test_request_that_has_the_object_to_itself_is_sent_at_once():
    world = RealWorld()
    requests = record_requests(world.client)
    world.client.lock("job", 60).acquire()
    assert requests == ["/txn"]


def test_release_ends_before_the_next_task_sends_its_request():
    world = RealWorld()
    lock = take(world, world.client.lock("job", 60))
    waiting = lock.acquire()
    requests = record_requests(world.client)
    assert world.result_of(lock.release().addCallback(lambda _: len(requests))) == 1
    assert world.result_of(waiting, 1)


def test_next_task_is_not_refused_because_of_a_cancelled_request():
    world = RealWorld()
    lock = distant_client(world, 0.1).lock("job", 60)
    cancelled, waiting = lock.acquire(), lock.acquire(timeout=0.01)
    cancelled.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert world.result_of(waiting, 1)


@pytest.mark.parametrize("first_wait", [0.5, 2])
def test_wait_covers_both_the_turn_and_the_queue(first_wait):
    world, wait = RealWorld(), 1
    take(world, world.other.lock("job", 60))
    world.pass_time(5, 1)
    lock = world.client.lock("job", 60)
    lock.acquire(timeout=first_wait)
    began = world.clock.seconds()
    assert not world.result_of(lock.acquire(timeout=wait), 2 * wait)
    assert world.clock.seconds() - began == pytest.approx(wait, abs=0.05)


@pytest.mark.parametrize("is_shared", [False, True])
def test_refusal_names_the_holder(is_shared):
    world = RealWorld()
    lock = take(world, world.client.lock("job", 60, holder="Ada", wait=0))
    with pytest.raises(NotAcquired, match=r"by Ada \(this client is the holder\)"):
        take(world, lock if is_shared else world.client.lock("job", 60, wait=0))
