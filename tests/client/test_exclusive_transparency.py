"""
``exclusive`` changes nothing that a function or its caller can observe.

The judge is Python: each generated function runs with and without the decorator.
"""

import asyncio
import decimal
import gc
import sys
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar, copy_context
from inspect import isawaitable
from random import Random
from textwrap import indent

import pytest
from twisted.internet.task import deferLater

from hraftd.client import LockLost, aio, blocking
from tests.client.real_world import RealWorld
from tests.tools.processes import DEADLINE, until
from tests.tools.seeds import SEED

TENANT = ContextVar("tenant", default=None)

STATEMENTS = [*["TENANT.set({n})", "see({n})"] * 3, "raise KeyError({n})"]
BLOCKS = [
    "with decimal.localcontext(prec={n}):\n{0}\n{1}",
    "try:\n{0}\nexcept KeyError:\n{1}",
    "try:\n{0}\n{1}\nfinally:\n    see('cleanup')",
]
TIMEOUT = """\
with suppress(TimeoutError):
  async with asyncio.timeout(None) as limit{n}:
{0}
    limit{n}.reschedule(0)
    await asyncio.sleep(DEADLINE)
    see('ran on')"""


def generate(random, statements, blocks, depth=2):
    """Return an indented block of random code."""
    lines = []
    for _ in range(random.randint(1, 2)):
        form = random.choice(blocks if depth else statements)
        inner = [generate(random, statements, blocks, depth - 1) for _ in "ab" if depth]
        lines += [form.format(*inner, n=random.randint(1, 9999)), "see('next')"]
    return indent("\n".join(lines), "    ")


def source_of(random, flavour, kind):
    is_async = flavour != "blocking"
    statements = [*STATEMENTS, "await pause()" if is_async else "pass"]
    if kind == "generator":
        statements += ["see((yield {n}))"] * 4
    blocks = [*BLOCKS, TIMEOUT] if flavour == "asyncio" else BLOCKS
    before, after = (generate(random, statements, blocks) for _ in "ab")
    middle = "return 5" if kind == "function" else "see((yield 5))"
    return f"{'async ' * is_async}def body():\n{before}\n    {middle}\n{after}"


async def trace(flavour, kind, seed, decorate, pause):
    """Run a generated function, and return all that it and its caller have seen."""
    random, seen = Random(f"{SEED}/{seed}"), []
    current = asyncio.current_task if flavour == "asyncio" else threading.current_thread
    caller, prefix = current(), "" if flavour == "blocking" else "a"

    def see(value):
        context = TENANT.get(), decimal.getcontext().prec, current() is caller
        seen.append((value, *context, repr(sys.exception())))

    async def step(function, *arguments):
        try:
            result = function(*arguments)
            see(await result if isawaitable(result) else result)
        except Exception:
            see("raised")
        if random.random() < 0.3:
            TENANT.set("the caller's")

    names = {**globals(), "suppress": suppress, "see": see, "pause": pause}
    exec(source_of(random, flavour, kind), names)
    if kind == "function":
        await step(decorate(names["body"]))
    elif kind == "generator":
        generator = decorate(names["body"])()
        moves = random.choices([("send", 1), ("send", 2), ("throw", KeyError)], k=3)
        for name, *arguments in [("send", None), *moves, ("close",)]:
            await step(getattr(generator, prefix + name), *arguments)
    else:
        as_manager = asynccontextmanager if prefix else contextmanager
        manager = decorate(as_manager(names["body"]))()
        await step(getattr(manager, f"__{prefix}enter__"))
        await step(getattr(manager, f"__{prefix}exit__"), None, None, None)
    return seen


def run_blocking(coroutine):
    with pytest.raises(StopIteration) as end:
        copy_context().run(coroutine.send, None)
    return end.value.value


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["function", "generator", "context manager"])
@pytest.mark.parametrize("flavour", ["blocking", "asyncio", "twisted"])
def test_generated_function_sees_the_same_with_and_without(address, flavour, kind):
    if flavour == "twisted":
        world = RealWorld()
        client, run = world.client, world.result_of
    elif flavour == "asyncio":
        client, run = aio.Client(address), asyncio.run
    else:
        client, run = blocking.Client(address), run_blocking

    def pause():
        return (
            deferLater(world.clock, 0.01) if flavour == "twisted" else asyncio.sleep(0)
        )

    for seed in range(12):
        exclusive = client.exclusive(f"{flavour}/{kind}/{seed}", 60)
        expected = run(trace(flavour, kind, seed, lambda body: body, pause))
        assert run(trace(flavour, kind, seed, exclusive, pause)) == expected
    if isawaitable(closed := client.close()):
        run(closed)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_only_a_real_cancellation_takes_precedence_over_a_loss(address, is_cancelled):
    async def fail():
        raise KeyError

    async def work(lock, others):
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        try:
            if is_cancelled:
                asyncio.current_task().cancel()
            await asyncio.sleep(0)
        finally:
            others.append(asyncio.create_task(lock.release()))
            await asyncio.Event().wait()

    async def main():
        async with aio.Client(address) as client:
            lock, others = client.lock("precedence", 60), []
            await lock.acquire()
            with pytest.raises(asyncio.CancelledError if is_cancelled else LockLost):
                await lock.guard(work(lock, others))
            await others[0]

    asyncio.run(main())


@pytest.fixture
def drop():
    """Return a function that leaves an object in a cycle, which nothing collects."""

    def leave_in_cycle(dropped):
        cycle = [dropped]
        cycle.append(cycle)

    gc.disable()
    yield leave_in_cycle
    gc.enable()


# Python itself complains about a cleanup that waits without asyncio.
@pytest.mark.medium
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("cleanup_waits", [False, True])
def test_slow_generator_keeps_its_lock_until_it_is_dropped(drop, cleanup_waits):
    world, ttl = RealWorld(), 3

    @world.client.exclusive("rows", ttl)
    async def rows():
        try:
            yield
        finally:
            if cleanup_waits:
                await deferLater(world.clock, 0)

    async def start():
        await anext(held[0])

    held = [rows()]
    world.result_of(start())
    world.pass_time(5 * ttl)
    assert world.get("rows")
    drop(held.pop())
    world.until(lambda: not world.node.store.get("rows"), 3 * ttl)


@pytest.mark.slow
def test_dropped_generators_clean_up_under_their_locks(address, drop):
    def record_cleanup():
        was_held.append(client.get("rows") is not None)

    def rows():
        try:
            yield
        finally:
            record_cleanup()

    async def async_rows():
        try:
            yield
        finally:
            await asyncio.to_thread(record_cleanup)

    async def main():
        async with aio.Client(address) as tested:
            held = [tested.exclusive("rows", 3)(async_rows)()]
            await anext(held[0])
            drop(held.pop())
            await asyncio.to_thread(until, lambda: not client.get("rows"), "it is free")

    with blocking.Client(address) as client:
        was_held, held = [], [client.exclusive("rows", 3)(rows)()]
        next(held[0])
        drop(held.pop())
        asyncio.run(asyncio.wait_for(main(), DEADLINE))
    assert was_held == [True, True]
