"""A wait that ends at any stage leaves no error in the log, and no frame in a cycle."""

import pytest
from twisted.internet.defer import Deferred

from tests.client import LOST, A, B
from tests.client.leftovers import dead_frames, needs_detached_frames, unhandled
from tests.client.real_world import RealWorld, add_dead_waiter, distant_client, take

__all__ = ["unhandled"]

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("unhandled")]

DELAY = 0.01


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(RealWorld, "transport", "sockets")
    return RealWorld()


def ignore(_):
    pass


def lock_behind_a_dead_waiter(world, client):
    holder = take(world, world.other.lock("job", 60))
    add_dead_waiter(world, "job")
    world.result_of(holder.release())
    return client.lock("job", 60)


def semaphore_with_a_queue(world, client):
    world.result_of(world.other.set("job/waiting~", ""))
    return client.semaphore("job", 3, 60)


@pytest.mark.parametrize(
    "new_lock", [lock_behind_a_dead_waiter, semaphore_with_a_queue]
)
@pytest.mark.parametrize(
    "closes", [False, pytest.param(True, marks=needs_detached_frames)]
)
def test_request_is_ended_at_each_of_its_steps(world, new_lock, closes):
    for steps in range(7):
        client = distant_client(world, DELAY)
        lock = new_lock(world, client)
        request = lock.acquire().addErrback(ignore)
        world.pass_time(steps * DELAY, DELAY)
        if closes:
            client.close()
        else:
            request.cancel()
        if lock.locked():
            lock.release().addErrback(ignore)
        world.pass_time(10 * DELAY, DELAY)
        world.result_of(world.other.delete_prefix("job", literal=True))
        del request, lock
        assert dead_frames() == set(), steps


def cancel_a_call(world):
    world.client.set("k", "v").addErrback(ignore).cancel()


def fail_over(world):
    world.network.sites[B], world[B].otherwise = world[B], LOST
    client = world.new_client((B, A))
    world.result_of(client.set("k", "v"))
    world.result_of(client.close())


def close_a_mirror(world):
    mirror = world.result_of(world.client.mirror("k").start())
    world.pass_time(0.1)
    world.result_of(mirror.close())


def close_a_mirror_from_its_callback(world):
    mirror = world.client.mirror("k", on_change=lambda it: it.close())
    world.result_of(mirror.start())
    world.result_of(world.other.set("k", "v"))


def close_a_mirrors_client(world):
    world.result_of(world.client.mirror("k").start())
    world.pass_time(0.1)
    world.result_of(world.client.close())


def close_a_watch(world):
    async def follow():
        async for _ in watch:
            pass

    watch = world.client.watch("k", after=0)
    following = Deferred.fromCoroutine(follow())
    world.pass_time(0.1)
    watch.close()
    world.result_of(following)


def release_a_lock(world):
    world.result_of(take(world, world.client.lock("job", 60)).release())


@pytest.mark.parametrize(
    "use",
    [
        cancel_a_call,
        fail_over,
        close_a_mirror,
        close_a_mirror_from_its_callback,
        close_a_mirrors_client,
        pytest.param(close_a_watch, marks=needs_detached_frames),
        release_a_lock,
    ],
)
def test_other_waits(world, use):
    use(world)
    world.pass_time(60, 1)
    assert dead_frames() == set()
