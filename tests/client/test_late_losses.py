"""A loss that only the release reveals is reported, and nothing else is."""

import pytest

from hraftd.client import LockLost
from hraftd.client.responses import Reply
from tests.client.real_world import RealWorld, leave, take

TTL = 6

KINDS = {
    "lock": lambda client: client.lock("app/job", TTL),
    "semaphore": lambda client: client.semaphore("app/job", 1, TTL),
    "election": lambda client: client.election("app/job", "me", TTL),
}

every_kind = pytest.mark.parametrize("new_lock", KINDS.values(), ids=KINDS)


@every_kind
@pytest.mark.parametrize("has_successor", [False, True])
def test_release_raises_and_logs_the_loss(new_lock, has_successor, caplog):
    world = RealWorld()
    lock = take(world, new_lock(world.client))
    world.result_of(world.other.delete_prefix("app/"))
    if has_successor:
        successor = take(world, new_lock(world.other))
    with pytest.raises(LockLost, match="its key was removed"):
        world.result_of(lock.release())
    [message] = caplog.messages
    assert message.startswith("the lock 'app/job' was lost")
    if has_successor:
        leave(world, successor)
    leave(world, take(world, lock))


def test_loss_goes_to_its_holder_and_not_to_the_next_user_of_the_object():
    world = RealWorld()
    lock = take(world, world.client.lock("job", TTL))
    waiting = lock.acquire()
    world.result_of(world.other.delete("job"))
    with pytest.raises(LockLost):
        leave(world, lock)
    assert world.result_of(waiting)
    leave(world, lock)


@pytest.mark.parametrize(("error", "raised"), [(None, LockLost), (KeyError, KeyError)])
def test_exclusive_function_raises_the_loss_unless_it_has_failed(error, raised):
    world = RealWorld()

    @world.client.exclusive("job", TTL)
    async def job():
        await world.other.delete("job")
        if error:
            raise error

    with pytest.raises(raised):
        world.result_of(job())


@every_kind
def test_retried_release_whose_first_attempt_ran_is_no_loss(new_lock, caplog):
    world = RealWorld()
    lock = take(world, new_lock(world.client))
    connections = world.client._session.connections
    exchange = connections.exchange
    successor = new_lock(world.other)

    async def lose_response(*arguments):
        reply = await exchange(*arguments)
        if successor.locked():
            return reply
        await successor.acquire()
        return Reply(502, {}, {})

    connections.exchange = lose_response
    leave(world, lock)
    assert successor.is_held
    assert caplog.messages == []


def test_key_that_expires_during_a_slow_release_is_no_loss():
    world = RealWorld()
    lock = take(world, world.client.lock("job", TTL))
    world.close_gate()
    world.pass_time(TTL - 1.5)
    releasing = lock.release()
    world.until(lambda: world.node.store.get("job") is None)
    world.open_gate()
    world.result_of(releasing)


@pytest.mark.parametrize(
    ("interfere", "warnings"),
    [
        (lambda client: client.delete("server"), ["had expired, or was deleted"]),
        (lambda client: client.set("server", "b"), ["was changed by another client"]),
        (lambda client: client.set("server", "a", ttl=TTL), []),
        (lambda client: client.get("server"), []),
    ],
    ids=["deleted", "changed", "restarted", "kept"],
)
def test_presence_warns_of_a_loss_at_its_end(interfere, warnings, caplog):
    world = RealWorld()
    presence = take(world, world.client.present("server", "a", TTL))
    world.result_of(interfere(world.other))
    leave(world, presence)
    assert caplog.messages == [f"the presence key 'server' {it}" for it in warnings]
