"""Guarded work, in a task of its own or inline, however it and its lock end."""

import weakref
from contextlib import suppress
from inspect import CORO_CLOSED, getcoroutinestate

import pytest
from twisted.internet.defer import Deferred, succeed

from hraftd.client import LockLost
from tests.client import RENEWED, A, World
from tests.client.leftovers import dead_frames, unhandled
from tests.client.real_world import take

__all__ = ["unhandled"]

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("unhandled")]


class Data:
    pass


@pytest.fixture
def world():
    world = World(A)
    world[A].otherwise = RENEWED
    return world


@pytest.fixture
def lock(world):
    return take(world, world.client.lock("job", 3))


async def inline(lock, work):
    return await lock._guard_inline(work)


async def awaiting(pending):
    return await pending


@pytest.fixture(params=["deferred", "coroutine", "inline"])
def guard(request, lock):
    """Return a function that guards the wait for a Deferred."""
    return {
        "deferred": lock.guard,
        "coroutine": lambda it: lock.guard(awaiting(it)),
        "inline": lambda it: Deferred.fromCoroutine(inline(lock, awaiting(it))),
    }[request.param]


def test_outcome_is_passed_on_and_not_kept_while_the_lock_is_held(world, guard):
    succeeding, failing, data = Deferred(), Deferred(), Data()
    result, failure = guard(succeeding), guard(failing)
    succeeding.callback(data)
    failing.errback(LookupError())
    assert world.result_of(result) is data
    with pytest.raises(LookupError):
        world.result_of(failure)
    references = [weakref.ref(it) for it in (succeeding, data)]
    del succeeding, data, result
    assert [it() for it in references] == [None, None]


def test_finished_coroutine_is_not_kept_while_the_lock_is_held(world, lock):
    work = awaiting(succeed(None))
    reference = weakref.ref(work)
    world.result_of(lock.guard(work))
    del work
    assert reference() is None


@pytest.mark.parametrize("ignores_it", [False, True])
@pytest.mark.parametrize("reason", ["was released while", "was not renewed"])
def test_work_is_cancelled_when_the_lock_ends(world, lock, guard, reason, ignores_it):
    work = Deferred(lambda it: it.callback(None) if ignores_it else None)
    errors = []
    guard(work).addErrback(lambda failure: errors.append(repr(failure.value)))
    if "released" in reason:
        lock.release()
    else:
        world.clock.advance(3)
    world.pass_time()
    assert work.called
    assert errors[0].startswith("LockLost")
    assert reason in errors[0]


def test_cancelled_work_leaves_no_cycle(world, lock):
    lock.guard(awaiting(Deferred())).addErrback(lambda _: None)
    world.result_of(lock.release())
    assert dead_frames() == set()


@pytest.mark.parametrize("is_inline", [False, True])
def test_coroutine_is_closed_unstarted_if_the_lock_has_ended(world, lock, is_inline):
    world.result_of(lock.release())
    work = awaiting(None)
    with pytest.raises(LockLost):
        world.result_of(inline(lock, work) if is_inline else lock.guard(work), 0)
    assert getcoroutinestate(work) == CORO_CLOSED


def test_deferred_is_cancelled_if_the_lock_has_ended(world, lock):
    world.result_of(lock.release())
    with pytest.raises(LockLost):
        world.result_of(lock.guard(work := Deferred()), 0)
    assert work.called


def test_closed_caller_closes_its_inline_work_and_stops_guarding_it(world, lock):
    work = awaiting(pending := Deferred())
    caller = inline(lock, work)
    caller.send(None)
    caller.close()
    assert getcoroutinestate(work) == CORO_CLOSED
    world.result_of(lock.release())
    assert not pending.called


def test_error_of_inline_work_does_not_keep_its_callers_data(world, lock):
    async def caller(data):
        with suppress(LookupError):
            await lock._guard_inline(awaiting(Deferred()))

    running = caller(data := Data())
    reference = weakref.ref(data)
    del data
    running.send(None)
    with pytest.raises(StopIteration):
        running.throw(LookupError())
    assert dead_frames() == set()
    assert reference() is None
