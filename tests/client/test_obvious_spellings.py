"""Code that may be a mistake, but may also be meant, gets no error or ``warnings``."""

import pytest
from twisted.internet.defer import Deferred, TimeoutError

from hraftd.client import Exists, Get, LockLost, Refused
from hraftd.client.locking.diagnosis import ExpiryCheck
from tests.client.real_world import RealWorld, leave, record_requests, take

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")

TTL = 3

#: Calls that do nothing unless the key "a" exists, and the attribute that says so.
CALLS = {
    "delete": (lambda client: client.delete("a"), "deleted"),
    "delete_prefix": (lambda client: client.delete_prefix("a"), "deleted"),
    "list": (lambda client: client.list("a"), "items"),
    "transact": (
        lambda client: client.transact([Exists("a")], [Get("a")]),
        "succeeded",
    ),
}

#: Ways to write to the key of a held lock, given the lock's value.
OVERWRITES = {
    "set": lambda client, _: client.set("counter", "1 or more"),
    "md5sum": lambda client, _: client.set("counter", f"{'0' * 32}  file"),
    "append": lambda client, old: client.set("counter", f"{old} and more"),
    "update": lambda client, _: client.update("counter", lambda _: "1"),
}


@pytest.mark.parametrize(("call", "attribute"), CALLS.values(), ids=CALLS)
def test_result_that_did_nothing_can_be_told_from_none(call, attribute):
    world = RealWorld()

    @world.client.exclusive("job", TTL, wait=0)
    async def job():
        return await call(world.client)

    result = world.result_of(job())
    assert result is not None
    assert not getattr(result, attribute)


@pytest.mark.parametrize("overwrite", OVERWRITES.values(), ids=OVERWRITES)
def test_release_reports_that_the_lock_was_overwritten(overwrite, caplog):
    world = RealWorld()
    lock = take(world, world.client.lock("counter", TTL))
    world.result_of(overwrite(world.client, lock.condition.value))
    written = world.get("counter")
    with pytest.raises(LockLost, match="a write to the key of the same name"):
        leave(world, lock)
    [message] = caplog.messages
    assert message.startswith("the lock 'counter' was lost")
    assert "such as 'locks/counter'" in message
    assert world.get("counter") == written


@pytest.mark.parametrize("overwrite", OVERWRITES.values(), ids=OVERWRITES)
def test_renewal_reports_that_the_lock_was_overwritten(overwrite):
    world = RealWorld()
    lock = take(world, world.client.lock("counter", TTL))
    world.result_of(overwrite(world.client, lock.condition.value))
    world.until(lambda: not lock.is_held)
    with pytest.raises(LockLost, match="a write to the key of the same name"):
        leave(world, lock)


@pytest.mark.parametrize("value", ["1 or more", f"{'0' * 32}  output of md5sum"])
@pytest.mark.parametrize("wait", [0, 0.001, None])
def test_lock_on_a_permanent_key_is_refused(value, wait):
    world = RealWorld()
    world.result_of(world.other.set("counter", value))
    with pytest.raises(Refused, match="has no TTL"):
        world.result_of(world.client.lock("counter", TTL, wait=wait).acquire(), 1)
    world.pass_time(0.1)
    assert [it.key for it in world.result_of(world.other.list()).items] == ["counter"]


def test_waiter_is_refused_once_the_key_has_become_permanent():
    world = RealWorld()
    world.result_of(world.other.set("job", "set with curl", ttl=TTL))
    acquiring = world.client.lock("job", TTL).acquire()
    world.pass_time(1)
    world.result_of(world.other.expire("job", None))
    with pytest.raises(Refused, match="has no TTL"):
        world.result_of(acquiring, 2 * TTL)


def test_waiter_reads_a_ttl_only_if_the_key_stays_and_only_once_for_a_value():
    world = RealWorld()
    world.result_of(world.other.set("job", "first", ttl=TTL))
    expiry, requests = ExpiryCheck(world.client, "job"), record_requests(world.client)
    for total in 0, 1, 1:
        world.result_of(expiry.check(world.get("job"), 1, is_last=False))
        assert len(requests) == total
    world.result_of(world.other.set("job", "permanent"))
    with pytest.raises(Refused, match="has no TTL"):
        world.result_of(expiry.check(world.get("job"), 1, is_last=True))


@pytest.mark.parametrize(
    "change", [lambda it: it.delete("job"), lambda it: it.set("job", "other")]
)
def test_permanent_key_that_has_changed_since_the_attempt_is_not_refused(change):
    world = RealWorld()
    world.result_of(world.other.set("job", "permanent"))
    found, requests = world.get("job"), record_requests(world.client)
    world.result_of(change(world.other))
    world.result_of(ExpiryCheck(world.client, "job").check(found, 1, is_last=True))
    assert requests == ["/key/job"]


def test_semaphore_is_refused_only_if_all_slots_are_permanent():
    world = RealWorld()
    world.result_of(world.other.set("gpus/slots/0", "data"))
    leave(world, take(world, world.client.semaphore("gpus", 2, TTL)))
    world.result_of(world.other.set("gpus/slots/1", "data"))
    with pytest.raises(Refused, match="have no TTL"):
        take(world, world.client.semaphore("gpus", 2, TTL))


@pytest.mark.medium
def test_waits_that_end_by_themselves_are_not_refused():
    """The holders are a plain key with a TTL, a living program and a dead one."""
    world = RealWorld()
    world.result_of(world.other.set("job", "set with curl", ttl=2 * TTL))
    first = take(world, world.client.lock("job", TTL))
    second = world.other.lock("job", TTL)
    acquiring = second.acquire()
    world.pass_time(2 * TTL)
    leave(world, first)
    assert world.result_of(acquiring)
    world.result_of(world.other.close())
    leave(world, take(world, first))


def test_holder_may_try_another_lock_object_and_give_up():
    world = RealWorld()

    @world.client.exclusive("job", TTL)
    async def job():
        pass

    async def nest():
        async with world.client.lock("job", TTL):
            with pytest.raises(TimeoutError):
                await Deferred.fromCoroutine(job()).addTimeout(TTL, world.clock)

    world.result_of(nest())
