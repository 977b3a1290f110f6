"""Code that looks right, but is not, gets a warning and behaves as it always has."""

from __future__ import annotations

import warnings

import pytest
from twisted.internet.defer import Deferred

from hraftd.client import Exists, Get, LockLost, NotAcquired
from tests.client.test_locks import RealWorld, leave, take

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
    "append": lambda client, old: client.set("counter", f"{old} and more"),
    "update": lambda client, _: client.update("counter", lambda _: "1"),
}


@pytest.fixture(autouse=True)
def warned():
    """Yield a list that collects the test's warnings."""
    with warnings.catch_warnings(record=True, action="always") as caught:
        warnings.simplefilter("ignore", ResourceWarning)
        yield caught


@pytest.mark.parametrize(("call", "attribute"), CALLS.values(), ids=CALLS)
def test_result_that_did_nothing_warns_as_a_condition(call, attribute, warned):
    world = RealWorld()
    assert world.result_of(call(world.client))
    [warning] = warned
    assert (warning.category, warning.filename) == (RuntimeWarning, __file__)
    assert f"test its .{attribute} instead" in str(warning.message)

    world.result_of(world.client.set("a", "1"))
    result = world.result_of(call(world.client))
    assert result
    assert getattr(result, attribute)
    assert warned == [warning]


@pytest.mark.parametrize("overwrite", OVERWRITES.values(), ids=OVERWRITES)
def test_release_warns_that_the_lock_was_overwritten(overwrite, warned):
    world = RealWorld()
    lock = take(world, world.client.lock("counter", TTL))
    world.result_of(overwrite(world.client, lock.condition.value))
    written = world.get("counter")
    leave(world, lock)
    [warning] = warned
    assert "such as 'locks/counter'" in str(warning.message)
    assert world.get("counter") == written


@pytest.mark.parametrize("overwrite", OVERWRITES.values(), ids=OVERWRITES)
def test_renewal_reports_that_the_lock_was_overwritten(overwrite):
    world = RealWorld()
    lock = take(world, world.client.lock("counter", TTL))
    world.result_of(overwrite(world.client, lock.condition.value))
    world.until(lambda: not lock.is_held)
    with pytest.raises(LockLost, match="a write to the key of the same name"):
        leave(world, lock)


@pytest.mark.parametrize("value", ["1 or more", f"{'0' * 32} a former holder"])
def test_wait_for_a_permanent_key_warns_once_and_goes_on(value, warned):
    world = RealWorld()
    world.result_of(world.other.set("counter", value))
    acquiring = world.client.lock("counter", TTL).acquire()
    world.pass_time(3 * TTL)
    [warning] = warned
    assert "has no TTL" in str(warning.message)
    assert not acquiring.called
    world.result_of(world.other.delete("counter"))
    assert world.result_of(acquiring)


@pytest.mark.parametrize("wait", [0, TTL])
def test_refusal_explains_a_permanent_key_and_names_no_holder(wait):
    world = RealWorld()
    world.result_of(world.other.set("counter", "1 or more"))
    with pytest.raises(NotAcquired, match=r"by another program \(its key has no TTL"):
        take(world, world.client.lock("counter", TTL, wait=wait))


def test_waits_that_end_by_themselves_do_not_warn(warned):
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
    assert warned == []


def test_release_does_not_warn_of_another_holder(warned):
    world = RealWorld()
    first = take(world, world.client.lock("job", TTL))
    world.result_of(world.other.delete("job"))
    second = take(world, world.other.lock("job", TTL))
    leave(world, first)
    assert warned == []
    assert world.get("job").value == second.condition.value


def test_wait_for_the_callers_own_block_through_another_client_warns(warned):
    world = RealWorld()

    async def nest():
        async with world.client.lock("job", TTL), world.other.lock("job", TTL):
            pass

    Deferred.fromCoroutine(nest())
    world.pass_time(TTL)
    [warning] = warned
    assert "already holds" in str(warning.message)


def test_only_a_wait_for_the_callers_own_block_warns(warned):
    world = RealWorld()

    @world.client.exclusive("job", TTL)
    async def job(work):
        await work()

    proceed = Deferred()
    Deferred.fromCoroutine(job(lambda: proceed))
    world.pass_time(1)
    recursive = Deferred.fromCoroutine(job(lambda: job(Deferred)))
    world.pass_time(TTL)
    assert warned == []
    proceed.callback(None)
    world.pass_time(TTL)
    [warning] = warned
    assert "already holds" in str(warning.message)
    assert not recursive.called
