"""Concurrent calls of ``update``, against a real node in memory."""

from collections import Counter
from functools import partial
from itertools import pairwise

import pytest
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredList,
    gatherResults,
    succeed,
)

from hraftd.client import Closed, PreconditionFailed, Unavailable, VersionedValue
from hraftd.client.methods.update import Update
from hraftd.client.transport.waiters import sleep
from tests.client import A, World
from tests.client.real_world import RealWorld, distant_client, record_requests


class Increment:
    calls = 0

    def __call__(self, old):
        self.calls += 1
        return str(int(old or 0) + 1)


@pytest.mark.medium
def test_updates_of_one_client_take_turns_in_order():
    world, increment, count = RealWorld(), Increment(), 300
    updates = [world.client.update("n", increment) for _ in range(count)]
    results = world.result_of(gatherResults(updates))
    assert [int(each.value) for each in results] == list(range(1, count + 1))
    assert increment.calls == count


@pytest.mark.medium
@pytest.mark.parametrize("work", [0, 0.05])
def test_separate_clients_waste_few_attempts_and_none_is_starved(work):
    world, increment, made = RealWorld(), Increment(), Counter()
    clients, end = 8, world.clock.seconds() + 6

    async def change(old):
        await sleep(world.clock, work)
        return increment(old)

    async def loop(number):
        client = distant_client(world, 0.01)
        while world.clock.seconds() < end:
            await client.update("n", change)
            made[number] += world.clock.seconds() < end
            made["all"] += 1

    loops = [Deferred.fromCoroutine(loop(number)) for number in range(clients)]
    world.result_of(gatherResults(loops, consumeErrors=True))
    assert int(world.get("n").value) == made["all"]
    assert increment.calls <= 4 * made["all"]
    assert all(made[number] > 1 for number in range(clients))


@pytest.mark.medium
@pytest.mark.parametrize(("work", "timeout"), [(2, 60), (3, 6.3)])
def test_slow_function_that_loses_is_soon_called_again(work, timeout):
    world = RealWorld()

    async def change(old):
        await sleep(world.clock, work)
        return f"{old or ''}x"

    clients = world.client, world.other
    updates = [each.update("n", change, timeout=timeout) for each in clients]
    world.result_of(gatherResults(updates, consumeErrors=True), 2 * work + 1)
    assert world.get("n").value == "xx"


@pytest.mark.parametrize(("work", "counted"), [(0, 0), (0.02, 0.02), (0.5, 0.05)])
def test_backoff_grows_in_proportion_to_an_attempt(work, counted):
    world, calls, latency = World(A), [], 0.01
    world.client._session.rng.uniform = max

    async def change(_):
        calls.append(world.clock.seconds())
        await sleep(world.clock, work)

    async def replace(*_):
        await sleep(world.clock, latency)
        raise PreconditionFailed("the key has changed", None)

    session, read = world.client._session, lambda _: succeed(None)
    update = Update(session, "n", change, 60, read=read, replace=replace)
    updating = Deferred.fromCoroutine(update.run())
    while len(calls) < 5:
        world.clock.advance(world.clock.calls[0].getTime() - world.clock.seconds())
    pauses = [later - earlier - work - latency for earlier, later in pairwise(calls)]
    assert pauses == pytest.approx(
        [attempts * (counted + latency) for attempts in (8, 16, 24, 24)], abs=1e-4
    )
    world.clock.advance(60)
    with pytest.raises(Unavailable, match="timed out updating"):
        world.result_of(updating, 1)
    assert world.clock.calls == []


@pytest.mark.parametrize(
    ("key", "value", "lag", "expected"),
    [
        ("n", "next", 0, "next"),
        ("n", "already seen", 1, "read"),
        ("n", None, 0, "read"),
        ("n2", "another key's", 0, "read"),
    ],
)
def test_retry_uses_the_next_value_of_its_key_or_else_reads(key, value, lag, expected):
    world, attempts, latency = RealWorld(), [], 0.1
    other, session = world.other, world.client._session
    rival = VersionedValue("rival", world.result_of(other.set("n", "rival")) + lag)
    session.rng.uniform = min

    async def replace(_, new, __):
        attempts.append(new)
        await sleep(world.clock, latency)
        if len(attempts) == 1:
            raise PreconditionFailed("the key has changed", rival)

    def read(_):
        return succeed(VersionedValue("read", 1))

    write = other.delete if value is None else partial(other.set, value=value)
    world.clock.callLater(2 * latency, write, key)
    update = Update(session, "n", str, 60, read=read, replace=replace)
    assert world.result_of(update.run(), 4.5 * latency).value == expected


@pytest.mark.parametrize(("timeout", "max_hold"), [(1, 0.1), (60, 1)])
def test_function_may_wait_for_another_update_of_its_key(timeout, max_hold):
    world, seen = RealWorld(), []

    async def change(old):
        seen.append(old)
        if old is None:
            await world.client.update("n", lambda _: "inner")
        return f"{old} outer"

    updating = world.client.update("n", change, timeout=timeout)
    assert world.result_of(updating, max_hold + 0.8).value == "inner outer"
    assert seen == [None, "inner"]


def test_function_that_hangs_delays_only_its_key_and_only_for_a_second():
    world = RealWorld()
    hanging = world.client.update("n", lambda _: Deferred())
    world.result_of(world.client.update("m", Increment()), 0.05)
    with pytest.raises(Unavailable, match="timed out updating 'n'"):
        world.result_of(world.client.update("n", Increment(), timeout=0.3), 0.3)
    assert world.result_of(world.client.update("n", Increment()), 1).value == "1"
    hanging.cancel()
    with pytest.raises(CancelledError):
        world.result_of(hanging)


@pytest.mark.medium
def test_updates_beyond_capacity_fail_cleanly_while_the_rest_succeed():
    world, updates = RealWorld(), []
    client = distant_client(world, 0.02)
    for _ in range(300):
        updates.append(client.update("n", Increment(), timeout=1))
        updates[-1].addErrback(lambda failure: failure.trap(Unavailable) and None)
        world.pass_time(0.01, step=0.01)
    results = world.result_of(gatherResults(updates))
    assert any(results[-20:])
    assert not all(results)
    assert int(world.get("n").value) == sum(map(bool, results))


@pytest.mark.medium
@pytest.mark.parametrize("closes", [False, True])
def test_long_queue_ends_if_functions_fail_or_the_client_is_closed(closes):
    world = RealWorld()
    updates = [world.client.update("n", lambda _: 1 // 0) for _ in range(400)]
    if closes:
        world.client.close()
    results = world.result_of(DeferredList(updates, consumeErrors=True))
    expected = (CancelledError, Closed) if closes else (ZeroDivisionError,)
    assert all(failure.check(*expected) for _, failure in results)


def sell(stock):
    if not int(stock):
        raise LookupError("sold out")
    return str(int(stock) - 1)


@pytest.mark.medium
@pytest.mark.parametrize("stock", [0, 5])
def test_updates_that_decline_share_a_read(stock):
    world, count = RealWorld(), 1000
    world.result_of(world.other.set("n", str(stock)))
    client = distant_client(world, 0.01)
    requests = record_requests(client)
    updates = [client.update("n", sell) for _ in range(count)]
    results = world.result_of(DeferredList(updates, consumeErrors=True))
    assert all(is_sold for is_sold, _ in results[:stock])
    assert all(failure.check(LookupError) for _, failure in results[stock:])
    assert len(requests) <= 2 * stock + 2


@pytest.mark.parametrize("delayed", ["the response", "the function"])
def test_update_never_declines_because_of_a_value_from_before_its_call(delayed):
    world, resume = RealWorld(), Deferred()
    world.result_of(world.other.set("n", "0"))
    get = world.client.get

    async def slow_get(*args, **options):
        world.client.get = get
        found = await get(*args, **options)
        await resume
        return found

    async def slow_sell(stock):
        await resume
        return sell(stock)

    if delayed == "the response":
        world.client.get = slow_get
    first = world.client.update("n", slow_sell)
    world.pass_time(0.1)
    world.result_of(world.other.set("n", "1"))
    second = world.client.update("n", sell)
    resume.callback(None)
    assert world.result_of(second).value == "0"
    with pytest.raises(LookupError):
        world.result_of(first)
