"""
``exclusive`` holds its lock while the body runs, whatever kind of callable it wraps.

Each case combines a body with wrappers. The judge is the body itself, which reads the
lock's key through another client at each of its steps.
"""

import asyncio
import inspect
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from functools import lru_cache, partial, wraps
from itertools import count, product
from types import MethodType, SimpleNamespace, coroutine
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred, inlineCallbacks, succeed
from twisted.internet.task import deferLater

from hraftd.client import LockLost, NotAcquired, aio, blocking
from hraftd.client.exclusive import ExclusiveFunctions
from tests.client.real_world import RealWorld
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

KEYS = (f"exclusive/{number}" for number in count())


def bodies(observe: Callable[[], None], pause: Callable[[], Any]) -> dict[str, Any]:
    """Return a callable of each kind. Each calls ``observe`` twice."""

    def function() -> None:
        observe()
        observe()

    class Constructor:
        def __init__(self) -> None:
            function()

    async def coroutine_function() -> None:
        observe()
        await pause()
        observe()

    class CustomAwaitable:
        def __await__(self) -> Any:
            return coroutine_function().__await__()

    def generator() -> Any:
        observe()
        yield
        observe()

    @coroutine
    def generator_coroutine() -> Any:
        yield from coroutine_function().__await__()

    async def async_generator() -> Any:
        observe()
        yield
        await pause()
        observe()

    def callbacks() -> Any:
        observe()
        yield pause()
        observe()

    return {
        "function": function,
        "class": Constructor,
        "coroutine": coroutine_function,
        "generator coroutine": generator_coroutine,
        "awaitable": CustomAwaitable,
        "inlineCallbacks": inlineCallbacks(callbacks),
        "generator": generator,
        "generator expression": lambda: (observe() for _ in range(2)),
        "contextmanager": contextmanager(generator),
        "async generator": async_generator,
        "asynccontextmanager": asynccontextmanager(async_generator),
    }


def as_object(function: Any) -> Any:
    return type("Job", (), {"__call__": staticmethod(function)})()


#: Wrappers that leave the kind of a callable certain, and wrappers that hide it.
TRANSPARENT = {"partial": partial, "lru_cache": lru_cache, "object": as_object}
OPAQUE = {
    "lambda": lambda function: lambda: function(),
    "wraps": lambda function: wraps(function, updated=())(lambda: function()),
    "method": lambda function: MethodType(lambda _: function(), object()),
}
WRAPPERS: dict[str, Any] = TRANSPARENT | OPAQUE
STACKS = [stack for depth in range(3) for stack in product(WRAPPERS, repeat=depth)]
KINDS = list(bodies(print, print))

ASYNCHRONOUS = {"coroutine", "generator coroutine", "async generator"}
#: What each client refuses as it decorates, unless a wrapper hides the kind.
REFUSED = {
    "blocking": {*ASYNCHRONOUS, "asynccontextmanager"},
    "asyncio": {"generator", "contextmanager"},
    "twisted": {"contextmanager"},
}
#: What it can refuse only on seeing the result.
REFUSED_LATE = {
    "blocking": {"awaitable", "inlineCallbacks"},
    "asyncio": {"generator expression"},
    "twisted": set(),
}


async def consume(result: Any) -> None:
    """Run whatever code a result has left, as its caller would."""
    while inspect.isawaitable(result):
        result = await result
    if hasattr(result, "__aenter__"):
        async with result:
            pass
    elif hasattr(result, "__enter__"):
        with result:
            pass
    elif hasattr(result, "__aiter__"):
        async for _ in result:
            pass
    elif inspect.isgenerator(result):
        list(result)


def check(
    flavour: str,
    client: Any,
    kind: str,
    *,
    is_held: Callable[[str], bool],
    pause: Callable[[], Any],
    run: Callable[[Callable[[], Any]], None],
) -> None:
    """Check one kind of body under every stack of wrappers."""
    for stack in STACKS:
        key, seen = next(KEYS), []
        function = bodies(lambda k=key, s=seen: s.append(is_held(k)), pause)[kind]
        for name in stack:
            function = WRAPPERS[name](function)
        decorator = client.exclusive(key, 60)
        if kind in REFUSED[flavour] and not set(stack) & set(OPAQUE):
            with pytest.raises(TypeError, match=" function; "):
                decorator(function)
        elif kind in REFUSED[flavour] | REFUSED_LATE[flavour]:
            with pytest.raises(TypeError, match=" returned "):
                run(decorator(function))
        else:
            run(decorator(function))
            assert len(seen) == 2, stack
        assert all(seen), stack
        assert not is_held(key), stack


@pytest.fixture
def client(address: str) -> Iterator[blocking.Client]:
    with blocking.Client(address) as client:
        yield client


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_blocking_client_holds_the_lock_or_refuses(
    client: blocking.Client, kind: str
) -> None:
    paused: list[Deferred[None]] = []

    def pause() -> Deferred[None]:
        paused.append(Deferred())
        return paused[-1]

    def run(function: Any) -> None:
        try:
            with suppress(StopIteration):
                consume(function()).send(None)
        finally:
            while paused:
                paused.pop().callback(None)

    def is_held(key: str) -> bool:
        return client.get(key) is not None

    check("blocking", client, kind, is_held=is_held, pause=pause, run=run)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_asyncio_client_holds_the_lock_or_refuses(
    client: blocking.Client, address: str, kind: str
) -> None:
    def pause() -> Any:
        future = runner.get_loop().create_future()
        runner.get_loop().call_soon(future.set_result, None)
        return Deferred.fromFuture(future) if kind == "inlineCallbacks" else future

    def run(function: Any) -> None:
        async def main() -> None:
            await consume(function())

        runner.run(main())

    def is_held(key: str) -> bool:
        return client.get(key) is not None

    with asyncio.Runner() as runner:
        tested = aio.Client(address)
        check("asyncio", tested, kind, is_held=is_held, pause=pause, run=run)
        runner.run(tested.close())


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_twisted_client_holds_the_lock_or_refuses(kind: str) -> None:
    world = RealWorld()
    check(
        "twisted",
        world.client,
        kind,
        is_held=lambda key: world.node.store.get(key) is not None,
        pause=lambda: deferLater(world.clock, 0.02),
        run=lambda function: world.result_of(consume(function())),
    )


@pytest.mark.medium
def test_wrapper_that_finishes_what_it_wraps_is_not_refused(
    client: blocking.Client,
) -> None:
    async def fetch() -> int:
        return 1

    exclusive = client.exclusive(next(KEYS), 60)
    assert exclusive(wraps(fetch)(lambda: asyncio.run(fetch())))() == 1
    assert exclusive(lambda: succeed(2))().result == 2


def test_context_manager_also_works_as_a_decorator(client: blocking.Client) -> None:
    key = next(KEYS)

    @client.exclusive(key, 60)
    @contextmanager
    def manager() -> Iterator[None]:
        yield

    is_held = manager()(lambda: client.get(key) is not None)
    assert [is_held(), is_held(), client.get(key)] == [True, True, None]


def test_methods_bind_as_they_did(client: blocking.Client) -> None:
    exclusive = client.exclusive(next(KEYS), 60)

    class Job:
        plain = exclusive(lambda self: self)
        static = exclusive(staticmethod(lambda: 1))
        of_class = exclusive(classmethod(lambda cls: cls))

    job = Job()
    assert (job.plain(), job.static(), job.of_class()) == (job, 1, Job)
    with pytest.raises(TypeError, match="not callable"):
        exclusive(property(print))


def test_generator_gets_values_and_errors_and_ends_under_the_lock(
    client: blocking.Client,
) -> None:
    key, seen = next(KEYS), []

    @client.exclusive(key, 60)
    def echo() -> Any:
        try:
            yield (yield)
        except KeyError:
            return "caught"
        finally:
            seen.append(client.get(key) is not None)

    thrown, closed = echo(), echo()
    assert client.get(key) is None
    next(thrown)
    assert thrown.send(7) == 7
    with pytest.raises(StopIteration, match="caught"):
        thrown.throw(KeyError())
    next(closed)
    closed.close()
    assert (seen, client.get(key)) == ([True, True], None)


def test_busy_lock_skips_a_generator_only_if_nothing_has_run(
    client: blocking.Client,
) -> None:
    key = next(KEYS)
    exclusive = client.exclusive(key, 60, wait=0)
    kinds = bodies(pytest.fail, print)
    returned = exclusive(kinds["generator expression"])()
    with client.lock(key, 60):
        assert list(exclusive(kinds["generator"])()) == []
        with pytest.raises(NotAcquired):
            next(returned)
        with pytest.raises(NotAcquired), exclusive(kinds["contextmanager"])():
            pass


@pytest.mark.parametrize("kind", ["function", "generator"])
def test_busy_lock_in_the_body_is_an_error_and_not_a_skipped_call(
    client: blocking.Client, kind: str
) -> None:
    inner = next(KEYS)

    def take_inner_lock() -> None:
        with client.lock(inner, 60, wait=0):
            pass

    job = client.exclusive(next(KEYS), 60, wait=0)(bodies(take_inner_lock, print)[kind])
    with client.lock(inner, 60), pytest.raises(NotAcquired, match=inner):
        list(job() or ())


@pytest.mark.parametrize("kind", ["function", "generator"])
def test_skipped_call_is_logged_with_the_holder(
    client: blocking.Client, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    key = next(KEYS)
    job = client.exclusive(key, 60, wait=0)(bodies(pytest.fail, print)[kind])
    with client.lock(key, 60, holder="rival"), caplog.at_level("INFO"):
        assert list(job() or ()) == []
    assert f"is skipped: the lock {key!r} is held by rival" in caplog.text


def test_started_generator_is_closed_under_the_lock(client: blocking.Client) -> None:
    def primed() -> Any:
        next(generator)
        return generator

    generator = (number for number in range(3))
    with pytest.raises(TypeError, match="already started"):
        client.exclusive(next(KEYS), 60)(primed)()
    assert list(generator) == []


@pytest.mark.slow
def test_generator_is_not_resumed_after_the_lock_is_lost(
    client: blocking.Client, caplog: pytest.LogCaptureFixture
) -> None:
    key, steps = next(KEYS), []
    body = bodies(lambda: steps.append("step"), print)["generator"]
    generator = client.exclusive(key, 3)(body)()
    next(generator)
    client.delete(key)
    until(lambda: "was lost" in caplog.text, "the loss is noticed")
    with pytest.raises(LockLost):
        next(generator)
    assert steps == ["step"]


@pytest.mark.parametrize("is_paused", [True, False])
def test_generator_neither_runs_nor_yields_once_its_lock_is_lost(
    is_paused: bool,
) -> None:
    steps: list[str] = []

    def check() -> None:
        if "loss" in steps:
            raise LockLost("its key was removed")

    lock = SimpleNamespace(check=check, _collect_garbage_if=lambda _: None)
    client: Any = SimpleNamespace(lock=lambda *_, **__: nullcontext(lock))

    @ExclusiveFunctions.exclusive(client, "job", 3)
    def generate() -> Iterator[None]:
        yield
        steps.append("loss")
        yield

    generator = generate()
    next(generator)
    if is_paused:
        steps.append("loss")
    with pytest.raises(LockLost):
        next(generator)
    assert steps == ["loss"]


def test_async_generator_is_cancelled_when_the_lock_is_lost() -> None:
    world = RealWorld()

    @world.client.exclusive("job", 3)
    async def stream() -> Any:
        yield await world.other.delete("job")
        await Deferred()

    with pytest.raises(LockLost):
        world.result_of(consume(stream()))


def test_coroutine_that_a_coroutine_returns_also_holds_the_lock() -> None:
    world, seen = RealWorld(), []

    async def body() -> None:
        seen.append(await world.other.get("job") is not None)

    @world.client.exclusive("job", 3)
    async def wrapper(start: Any) -> Any:
        return start(body())

    world.result_of(consume(wrapper(lambda work: work)))
    world.result_of(consume(wrapper(Deferred.fromCoroutine)))
    assert seen == [True, True]
