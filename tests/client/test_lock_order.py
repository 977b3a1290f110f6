"""Waiters get a lock in the order of their requests."""

from random import Random

import pytest
from twisted.internet.defer import Deferred, gatherResults

from hraftd.client.transport.waiters import sleep
from tests.client import A, FakeResponse, World
from tests.client.test_locks import RealWorld, leave, take


def distant_client(world, seconds):
    """Return a client whose requests take some time to arrive."""
    client = world.new_client((A,))
    exchange = client._session.connections.exchange

    async def delayed(*arguments):
        await sleep(world.clock, seconds)
        return await exchange(*arguments)

    client._session.connections.exchange = delayed
    return client


def add_dead_waiter(world, name):
    client = world.new_client((A,))
    client.lock(name, 60).acquire().addErrback(lambda _: None)
    world.pass_time(0.1)
    client._session.connections.exchange = lambda *_: Deferred()


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_looping_holders_never_pass_a_waiter(seed):
    world, rng, granted = RealWorld(), Random(seed), []

    async def loop(distance):
        lock = distant_client(world, distance).lock("job", 1.5)
        for _ in range(4):
            asked = world.clock.seconds()
            async with lock:
                # It takes two requests, and a few steps of the clock, to queue.
                queued = asked + 2 * distance + 0.05
                assert max(granted, default=0) < queued
                granted.append(asked)
                await sleep(world.clock, rng.choice((0, 0, 0.4)))

    loops = [Deferred.fromCoroutine(loop(it)) for it in (0, 0, 0.03, 0.1)]
    world.result_of(gatherResults(loops, consumeErrors=True))
    assert world.result_of(world.client.list("job")).items == ()


@pytest.mark.medium
@pytest.mark.parametrize(("wait", "delay"), [(0, 0), (0.3, 0.3), (None, 1)])
def test_dead_waiter_never_makes_a_request_for_a_free_lock_fail(wait, delay):
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    add_dead_waiter(world, "job")
    leave(world, holder)
    assert world.result_of(world.other.lock("job", 9, wait=wait).acquire(), delay + 0.1)


@pytest.mark.parametrize("may_use_queue", [True, False])
def test_free_lock_needs_one_request_and_rights_only_to_its_key(may_use_queue):
    def respond(asked):
        if "waiting" in str(asked.body) and not may_use_queue:
            return FakeResponse(403, {"error": "not allowed"})
        results = [{"set": "job", "index": 7}]
        return FakeResponse(200, {"index": 7, "ran": "then", "results": results})

    world = World(A)
    world[A].otherwise = respond
    assert world.result_of(world.client.lock("job", 9).acquire())
    assert len(world.asked) == (1 if may_use_queue else 2)


def test_other_keys_in_the_queue_are_neither_awaited_nor_deleted():
    world = RealWorld()
    world.result_of(world.client.set_all({"job/waiting/0": "", "job/waiting~": ""}))
    assert world.result_of(world.client.lock("job", 9).acquire(), 0.1)
    assert world.get("job/waiting/0") is not None


def test_locks_with_similar_long_names_have_separate_queues():
    world, stem = RealWorld(), "x" * 1000
    take(world, world.client.lock(f"{stem}1", 60))
    add_dead_waiter(world, f"{stem}1")
    assert world.result_of(world.other.lock(f"{stem}2", 9).acquire(), 0.1)


def test_queue_lists_only_its_waiters():
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    waiting = world.other.lock("job", 60, holder="next").acquire()
    world.pass_time(0.1)
    queue = world.result_of(world.client.list("job/waiting/"))
    assert [item.value for item in queue.items] == ["next"]
    leave(world, holder)
    world.result_of(waiting)
    assert world.result_of(world.client.list("job/waiting/")).items == ()


def test_waiter_ignores_other_keys_that_begin_with_the_name_of_its_lock():
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    waiting = world.other.lock("job", 60).acquire()
    world.pass_time(0.1)
    entries = world.result_of(world.client.list("job/waiting/")).items
    leave(world, take(world, world.client.lock("job2", 60)))
    world.pass_time(0.5)
    # Another attempt would have rewritten the waiter's entry.
    assert world.result_of(world.client.list("job/waiting/")).items == entries
    leave(world, holder)
    assert world.result_of(waiting, 0.1)
