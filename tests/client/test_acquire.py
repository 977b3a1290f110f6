"""Locks without a block: ``acquire`` and ``release``."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain, repeat
from random import Random
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import CancelledError, Deferred

from hraftd.client import (
    Client,
    Closed,
    LockLost,
    NotAcquired,
    aio,
    blocking,
)
from tests.client import A
from tests.client.real_world import RealWorld
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


def outcome(lock: Any, method: str, arguments: tuple[Any, ...]) -> object:
    try:
        return getattr(lock, method)(*arguments)
    except (RuntimeError, ValueError) as error:
        return type(error)


@pytest.mark.medium
def test_lock_behaves_like_a_threading_lock(address: str) -> None:
    calls = [
        *[("acquire", arguments) for arguments in [(False,), (False, -1), (False, 1)]],
        *[("acquire", (True, timeout)) for timeout in (0, 0.01, -2)],
        *[("release", ()), ("locked", ())] * 3,
    ]
    with blocking.Client(address) as client:
        ours, model = client.lock("model", 60), threading.Lock()
        for call in Random(1).choices(calls, k=60):
            assert outcome(ours, *call) == outcome(model, *call), call
            assert (client.get("model") is not None) == model.locked()


def test_threads_take_turns_with_one_lock_object(address: str) -> None:
    def increment(number: int) -> None:
        with ExitStack() as stack:
            if number % 3:
                stack.enter_context(lock)
            else:
                assert lock.acquire()
                stack.callback(lock.release)
            client.set("count", str(int(client.get("count").value) + 1))

    with blocking.Client(address) as client, ThreadPoolExecutor(4) as pool:
        lock = client.lock("threads", 60)
        client.set("count", "0")
        list(pool.map(increment, range(12)))
        assert client.get("count").value == "12"


def test_another_task_may_release_after_the_client_is_closed(address: str) -> None:
    async def main() -> None:
        async with aio.Client(address) as client, aio.Client(address) as other:
            lock, rival = client.lock("tasks", 60), other.lock("tasks", 60, wait=0)
            assert await lock.acquire() is True
            assert await rival.acquire() is False
            await client.close()
            await asyncio.create_task(lock.release())
            assert await rival.acquire() is True
            await rival.release()

    asyncio.run(main())


def test_lost_lock_is_reported_and_can_be_acquired_after_its_release() -> None:
    world = RealWorld()
    lock = world.client.lock("job", 3)
    assert world.result_of(lock.acquire())
    world.result_of(world.other.delete("job"))
    assert isinstance(world.result_of(lock.lost()), LockLost)
    with pytest.raises(LockLost, match="release it before"):
        world.result_of(lock.acquire())

    async def other_task() -> bool:
        return await lock.acquire()

    # Another task that shares the object is not to blame, and waits for the mutex.
    waiting = Deferred.fromCoroutine(other_task())
    with pytest.raises(LockLost):
        world.result_of(lock.release())
    assert world.result_of(waiting)


def test_block_of_a_lost_lock_cannot_wait_for_itself() -> None:
    world = RealWorld()
    lock = world.client.lock("job", 3)

    async def main() -> None:
        async with lock:
            await world.other.delete("job")
            await lock.lost()
            async with lock:
                pass

    with pytest.raises(LockLost, match="release it before"):
        world.result_of(main())


def test_callers_that_share_an_object_stop_waiting_on_cancel_or_close() -> None:
    world = RealWorld()
    lock = world.client.lock("job", 60, wait=0)
    assert world.result_of(lock.acquire())
    cancelled, second, third = (lock.acquire(timeout=-1) for _ in range(3))
    cancelled.cancel()
    with pytest.raises(CancelledError):
        world.result_of(cancelled)
    world.result_of(lock.release())
    assert world.result_of(second)
    world.client.close()
    with pytest.raises(Closed):
        world.result_of(third)


@pytest.mark.parametrize("transport", ["sockets", "treq"])
def test_release_after_closing_leaves_no_key_and_no_connection(transport: str) -> None:
    world = RealWorld()
    reactor, clock = world.network.reactor, world.clock
    # The client uses treq, with its own pool, if a reactor cannot wait for sockets.
    clock.nameResolver, clock.connectTCP = reactor.nameResolver, reactor.connectTCP
    client = Client(A, reactor=clock if transport == "treq" else reactor)
    lock = client.lock("job", 60)
    assert world.result_of(lock.acquire())
    world.result_of(client.close())
    world.result_of(lock.release())
    world.pass_time()
    assert not world.network.open_connections
    assert world.get("job") is None


@pytest.mark.medium
@pytest.mark.parametrize("readings", range(10))
def test_program_may_be_suspended_at_any_point_of_acquiring(readings: int) -> None:
    world, ttl = RealWorld(), 3
    lock = world.client.lock("job", ttl)
    offsets = chain(repeat(0, readings), repeat(ttl))
    lock._held._seconds = lambda: world.clock.seconds() + next(offsets)
    assert world.result_of(lock.acquire())
    with suppress(LockLost):
        world.result_of(lock.release())
    assert world.result_of(lock.acquire())


def test_error_says_when_this_client_is_the_holder() -> None:
    world = RealWorld()
    assert world.result_of(world.client.lock("job", 60).acquire())
    for client, end in (
        (world.client, " (this client is the holder)"),
        (world.other, ""),
    ):
        with pytest.raises(NotAcquired) as busy:
            world.result_of(client.lock("job", 60, wait=0).__aenter__())
        assert str(busy.value) == f"the lock 'job' is held by another program{end}"


def test_thread_cannot_wait_for_its_own_block(address: str) -> None:
    with blocking.Client(address) as client:
        lock = client.lock("nested thread", 60)
        with lock:
            with pytest.raises(RuntimeError, match="not reentrant"), lock:
                pass
            with pytest.raises(RuntimeError, match="not reentrant"):
                lock.acquire()
            assert not lock.acquire(blocking=False)
            assert lock.is_held
        with held(lock), pytest.raises(RuntimeError, match="not reentrant"), held(lock):
            pass


@contextmanager
def held(lock: Any) -> Iterator[None]:
    with lock:
        yield


def test_pool_thread_may_enter_context_managers_for_several_callers(
    address: str,
) -> None:
    """FastAPI's threads call ``__enter__`` from one long-lived frame."""

    def worker() -> None:
        for enter in calls:
            enter()

    with blocking.Client(address) as client, ThreadPoolExecutor(1) as pool:
        lock = client.lock("pooled", 60)
        first, second = held(lock), held(lock)
        calls = [first.__enter__, second.__enter__]
        working = pool.submit(worker)
        until(
            lambda: working.done() or lock._kept._sharing._mutex.waiting,
            "the second waits",
        )
        first.__exit__(None, None, None)
        working.result()
        second.__exit__(None, None, None)


def hold_in_generator(lock: Any) -> Callable[[], object]:
    """Hold a lock as a dependency of FastAPI does; return how to release it."""

    def dependency() -> Iterator[None]:
        with lock:
            yield

    generator = dependency()
    next(generator)
    return generator.close


def hold_in_stack(lock: Any) -> Callable[[], object]:
    stack = ExitStack()
    stack.enter_context(lock)
    return stack.close


def hold_without_block(lock: Any) -> Callable[[], object]:
    lock.acquire()
    return lock.release


@pytest.mark.medium
@pytest.mark.filterwarnings("error::RuntimeWarning")
@pytest.mark.parametrize("is_shared", [True, False])
@pytest.mark.parametrize("hold", [hold_in_generator, hold_in_stack, hold_without_block])
def test_thread_waits_for_a_lock_that_it_has_handed_over(
    address: str, hold: Any, is_shared: bool
) -> None:
    with blocking.Client(address) as client, ThreadPoolExecutor(1) as pool:
        first = client.lock("handed over", 60)
        second = first if is_shared else client.lock("handed over", 60)
        release = pool.submit(hold, first).result()
        entering = pool.submit(hold_in_generator, second)
        kept = second._kept
        until(
            lambda: (
                entering.done()
                or kept._sharing._mutex.waiting
                or kept._held._queue_entry.key
            ),
            "the second caller waits",
        )
        release()
        entering.result()()


def test_task_waits_for_a_lock_that_it_has_handed_over(address: str) -> None:
    async def main() -> None:
        async with aio.Client(address) as client:
            lock = client.lock("handed over", 60)

            async def release_when_wanted() -> None:
                while not lock._kept._sharing._mutex.waiting:
                    await asyncio.sleep(0)
                await lock.__aexit__(None, None, None)

            async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
                await lock.__aenter__()
                tasks.create_task(release_when_wanted())
                async with lock:
                    assert lock.is_held

    asyncio.run(main())


def test_task_cannot_wait_for_its_own_block_but_its_child_can(address: str) -> None:
    async def enter(lock: aio.Lock) -> None:
        async with lock:
            pass

    async def main() -> None:
        async with aio.Client(address) as client, asyncio.timeout(10):
            async with client.lock("nested task", 60) as lock:
                child = asyncio.create_task(enter(lock))
                with pytest.raises(RuntimeError, match="not reentrant"):
                    await enter(lock)
                with pytest.raises(RuntimeError, match="not reentrant"):
                    await lock.acquire()
            await child

    asyncio.run(main())


@pytest.mark.parametrize("wait", [None, 30])
def test_coroutine_cannot_wait_for_its_own_block_but_its_child_can(
    wait: float | None,
) -> None:
    world = RealWorld()
    lock = world.client.lock("job", 60, wait=wait)

    async def enter() -> None:
        async with lock:
            pass

    async def main() -> None:
        async with lock:
            child = Deferred.fromCoroutine(enter())
            for nested in enter, lambda: lock.guard(enter()):
                with pytest.raises(RuntimeError, match="not reentrant") as refused:
                    await nested()
                assert isinstance(refused.value, NotAcquired) == (wait is not None)
        await child
        await enter()

    world.result_of(main(), seconds=5)
