"""Semaphores, against a real node in memory, and with each client on a real one."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from random import Random
from unittest.mock import DEFAULT, Mock

import pytest
from twisted.internet.defer import Deferred, gatherResults

from hraftd import AsyncClient, Client
from hraftd.client import LockLost, NotAcquired, OutcomeUnknown, Refused, Set
from hraftd.client.locking.removal import LIMIT_VALUE_PREFIX
from hraftd.client.transport.waiters import sleep
from tests.client import A, World
from tests.client.real_world import (
    RealWorld,
    distant_client,
    leave,
    record_requests,
    take,
)


def semaphore(world, limit=2, ttl=60, **options):
    return world.new_client((A,)).semaphore("pool", limit, ttl, **options)


def kill(held):
    held._client._session.connections.exchange = lambda *_: Deferred()


def keys(world):
    world.pass_time(0.1)
    return [item.key for item in world.result_of(world.client.list("pool")).items]


def test_limit_admits_that_many_holders_and_no_more():
    world = RealWorld()
    holders = [take(world, semaphore(world, 3, wait=0)) for _ in range(3)]
    assert {each.slot for each in holders} == {0, 1, 2}
    for wait in 0, 0.3:
        with pytest.raises(NotAcquired, match="'pool' has no free slot"):
            take(world, semaphore(world, 3, wait=wait))
    waiter = semaphore(world, 3)
    waiting = waiter.acquire()
    world.pass_time(0.1)
    leave(world, holders.pop(1))
    assert world.result_of(waiting, 0.05)
    assert waiter.token > holders[-1].token
    for each in (*holders, waiter):
        leave(world, each)
    assert keys(world) == []


@pytest.mark.medium
def test_simultaneous_requests_that_do_not_wait_fill_every_slot():
    world, limit = RealWorld(), 12
    clients = [distant_client(world, 0.01) for _ in range(limit + 3)]
    requests = [it.semaphore("pool", limit, 60, wait=0).acquire() for it in clients]
    assert sum(world.result_of(gatherResults(requests))) == limit


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_looping_holders_keep_the_limit_and_their_order(seed):
    world, rng = RealWorld(), Random(seed)
    limit, inside, sizes, granted, tokens = rng.choice((1, 2, 3)), set(), [], [], {}

    async def loop(client):
        held = client.semaphore("pool", limit, 3)
        for _ in range(3):
            asked = world.clock.seconds()
            async with held:
                # It takes a few requests and steps of the clock to queue.
                assert max(granted, default=0) < asked + 0.15
                granted.append(asked)
                assert held.slot not in inside
                assert held.token > tokens.get(held.slot, 0)
                tokens[held.slot] = held.token
                inside.add(held.slot)
                sizes.append(len(inside))
                await sleep(world.clock, rng.choice((0, 0.4, 1.2)))
                inside.remove(held.slot)

    shared = distant_client(world, 0)
    clients = [shared] * 3 + [distant_client(world, it) for it in (0, 0, 0.01, 0.01)]
    loops = [Deferred.fromCoroutine(loop(client)) for client in clients]
    world.result_of(gatherResults(loops, consumeErrors=True))
    assert max(sizes) == limit
    assert keys(world) == []


@pytest.mark.medium
def test_dead_holders_slot_passes_on_and_its_condition_fails():
    world = RealWorld()
    live, dead = (take(world, semaphore(world, ttl=3)) for _ in range(2))
    guarded = dead.guard(Deferred())
    kill(dead)
    successor = take(world, semaphore(world))
    with pytest.raises(LockLost):
        world.result_of(guarded, 0)
    assert (successor.slot, live.is_held) == (dead.slot, True)
    for held, holds in (dead, False), (live, True), (successor, True):
        fenced = world.client.transact([held.condition], [Set("result", "")])
        assert world.result_of(fenced).succeeded == holds


@pytest.mark.medium
@pytest.mark.parametrize("place", range(3))
def test_dead_waiter_leaves_a_slot_unused_for_about_a_second(place):
    world = RealWorld()
    holders = [take(world, semaphore(world, 3)) for _ in range(3)]
    waiters = [semaphore(world, 3) for _ in range(4)]
    for waiter in waiters:
        waiter.acquire()
        world.pass_time(0.1)
    kill(waiters.pop(place))
    for holder in holders:
        holder.release()
    world.until(lambda: all(each.is_held for each in waiters), 1.5)
    tokens = [each.token for each in waiters]
    assert tokens == sorted(tokens)


@pytest.mark.medium
def test_waiters_keep_their_order_through_an_outage():
    world = RealWorld(timeout=1)
    holder = take(world, semaphore(world, 1))
    waiters = [semaphore(world, 1) for _ in range(3)]
    for waiter in waiters:
        waiter.acquire()
        world.pass_time(0.1)
    world.close_gate()
    world.pass_time(7)
    world.open_gate()
    world.pass_time(2)
    for waiter in waiters:
        leave(world, holder)
        world.until(lambda waiter=waiter: waiter.is_held, 0.5)
        holder = waiter


@pytest.mark.parametrize("place", range(2))
def test_slot_is_adopted_if_the_response_that_granted_it_was_lost(place):
    world = RealWorld()
    holders = [take(world, semaphore(world, 2)) for _ in range(2)]
    leaving, waiter = holders[place], semaphore(world, 2)
    waiting = waiter.acquire()
    world.pass_time(0.1)
    slot = leaving.condition.key
    granted = Set(slot, waiter.condition.value, 60)
    world.result_of(world.client.transact([], [granted]))
    assert world.result_of(waiting, 5.1)
    assert waiter.condition.key == slot


@pytest.mark.parametrize("limits", [(2, 3), (3, 2)])
def test_clients_that_disagree_about_the_limit_are_refused(limits):
    world = RealWorld()
    clients = [distant_client(world, 0.01) for _ in limits]
    pair = [it.semaphore("pool", n, 60) for it, n in zip(clients, limits, strict=True)]
    first, second = (each.acquire() for each in pair)
    assert world.result_of(first)
    old, new = limits
    with pytest.raises(Refused, match=f"{old}, not {new}.*previous_limit={old}"):
        world.result_of(second)
    leave(world, pair[0])
    assert world.result_of(pair[1].acquire())


@pytest.mark.medium
@pytest.mark.parametrize(("old", "new"), [(2, 4), (4, 2)])
def test_limit_changes_in_a_rolling_deployment(old, new):
    world = RealWorld()

    def fill(limit, **options):
        candidates = [semaphore(world, limit, wait=0, **options) for _ in range(5)]
        return [each for each in candidates if world.result_of(each.acquire())]

    before = fill(old)
    leave(world, before.pop(min(range(old), key=lambda it: before[it].slot)))
    during = fill(new, previous_limit=old)
    assert len(before) + len(during) == max(old, new)
    with pytest.raises(Refused):
        fill(new)
    for each in before:
        leave(world, each)
    stragglers = fill(old)
    assert len(stragglers) + len(during) <= max(old, new)
    for each in stragglers:
        leave(world, each)
    assert len(during) + len(fill(new)) == new


@pytest.mark.parametrize("wait", [0, None])
def test_name_serves_either_a_lock_or_a_semaphore_at_a_time(wait):
    world = RealWorld()
    lock, slot = world.other.lock("pool", 60, wait=wait), semaphore(world, wait=wait)
    for user, other, use in (lock, slot, "a lock"), (slot, lock, "a semaphore"):
        take(world, user)
        with pytest.raises(Refused, match=f"in use as {use}"):
            world.result_of(other.acquire(), 0.1)
        leave(world, user)
    assert keys(world) == []


def test_semaphore_may_use_half_of_the_margin_of_a_full_quota():
    world = RealWorld()
    world.result_of(world.client.set("data", "x" * 100_000))
    world.node.gateway.quota.limit = lambda: 100_000
    with pytest.raises(Refused, match="quota"):
        world.result_of(world.client.set("more", ""))
    holders = [take(world, semaphore(world))]
    # A limit key that could expire under its holders would admit a lock.
    assert world.result_of(world.client.get("pool")).ttl is None
    holders.append(take(world, semaphore(world)))
    waiting = (waiter := semaphore(world)).acquire()
    with pytest.raises(Refused, match="in use as a semaphore"):
        take(world, world.other.lock("pool", 9))
    leave(world, holders[0])
    assert world.result_of(waiting, 0.5)
    for each in holders[1], waiter:
        leave(world, each)
    assert keys(world) == []
    # The second half of the margin is kept for locks, whose keys all expire.
    world.node.gateway.quota.limit = lambda: 97_000
    with pytest.raises(Refused, match="quota"):
        take(world, semaphore(world))
    take(world, world.other.lock("other", 9))


def test_old_and_new_limit_can_arrive_together_at_a_full_quota():
    world = RealWorld()
    world.result_of(world.client.set("data", "x" * 100_000))
    world.node.gateway.quota.limit = lambda: 100_000
    both = semaphore(world, 2), semaphore(world, 3, previous_limit=2)
    assert all(world.result_of(gatherResults([it.acquire() for it in both]), 1))


def test_listing_that_uses_up_the_timeout_leaves_time_to_take_the_slot():
    world = RealWorld()
    client = distant_client(world, 0.06)
    client._session.timeout = 0.05
    assert take(world, client.semaphore("pool", 1, 60, wait=0)).slot == 0


def test_slot_that_is_set_by_hand_counts_as_held():
    world = RealWorld()
    world.result_of(world.client.set("pool/slots/0", "out of service"))
    assert take(world, semaphore(world, wait=0)).slot == 1


def test_release_without_a_limit_key_leaves_a_longer_name_alone():
    world = RealWorld()
    holder = take(world, semaphore(world))
    take(world, world.other.semaphore("pool2", 2, 60))
    others = [key for key in keys(world) if key.startswith("pool2")]
    world.result_of(world.client.delete("pool"))
    leave(world, holder)
    assert keys(world) == others


@pytest.mark.parametrize("left", [[], ["pool"]])
def test_release_leaves_whatever_has_replaced_the_limit_key(left):
    world = RealWorld()
    holder = take(world, semaphore(world))
    world.result_of(world.client.delete("pool"))
    if left:
        world.result_of(world.client.set("pool", "data"))
    leave(world, holder)
    assert keys(world) == left


def test_free_slot_takes_one_listing_and_one_attempt_and_is_chosen_at_random():
    world, slots = RealWorld(), []
    for held in [semaphore(world, 1000) for _ in range(3)]:
        requests = record_requests(held._client)
        slots.append(take(world, held).slot)
        assert requests == ["/key", "/txn"]
    assert max(slots) >= len(slots)


def test_attempts_keep_to_one_slot_since_a_lost_one_may_still_take_it():
    world = RealWorld()
    world.result_of(world.client.set("pool", f"{LIMIT_VALUE_PREFIX}(limit 5)"))
    transact = world.other._transact_lock = Mock(wraps=world.other._transact_lock)
    transact.side_effect = DEFAULT, OutcomeUnknown("no response"), DEFAULT
    take(world, world.other.semaphore("pool", 1000, 60))
    _, lost, repeated = (call.args[0][0].key for call in transact.call_args_list)
    assert repeated == lost


def test_refusal_that_is_not_about_space_is_raised_at_once():
    world = RealWorld()
    transact = world.other._transact_lock = Mock(
        side_effect=Refused("wrong password", 401)
    )
    with pytest.raises(Refused):
        take(world, world.other.semaphore("pool", 2, 60))
    assert transact.call_count == 1


def test_waiter_that_becomes_first_makes_no_attempt_while_all_slots_are_held():
    world = RealWorld()
    for _ in range(2):
        take(world, semaphore(world))
    leaving = semaphore(world, wait=0.5).acquire()
    world.pass_time(0.1)
    waiter = semaphore(world)
    waiter.acquire()
    world.pass_time(0.2)
    requests = record_requests(waiter._client)
    assert world.result_of(leaving) is False
    world.pass_time(0.1)
    assert "/txn" not in requests


def test_ordinary_key_is_not_overwritten():
    world = RealWorld()
    world.result_of(world.client.set("pool", "data"))
    with pytest.raises(Refused, match="an ordinary key"):
        take(world, semaphore(world))
    assert (keys(world), world.get("pool").value) == (["pool"], "data")


@pytest.mark.medium
@pytest.mark.parametrize("limit", [None, 5])
def test_name_is_free_for_any_use_after_its_last_holder_has_died(limit):
    world = RealWorld()
    kill(take(world, semaphore(world, ttl=1)))
    world.pass_time(2)
    lock = world.other.lock("pool", 9, wait=0)
    leave(world, take(world, semaphore(world, limit, wait=0) if limit else lock))
    assert keys(world) == []


def test_cancelled_request_leaves_nothing_behind():
    world = RealWorld()
    for steps in range(6):
        acquiring = (
            held := distant_client(world, 0.01).semaphore("pool", 2, 9)
        ).acquire()
        for _ in range(steps):
            world.network.settle(0.01)
        acquiring.cancel()
        acquiring.addCallbacks(lambda _, held=held: held.release(), lambda _: None)
        world.pass_time(0.3, step=0.01)
        assert keys(world) == []


def test_object_holds_one_slot_at_a_time():
    world = RealWorld()
    held = semaphore(world, wait=0)
    with pytest.raises(LockLost, match="not been acquired"):
        _ = held.slot
    take(world, held)
    with pytest.raises(NotAcquired, match="an object for each thread or task"):
        take(world, held)


@pytest.mark.parametrize("limit", [0, -1, 1001, 2.0, "2", True])
def test_invalid_limit_is_rejected_at_once(limit):
    client = RealWorld().client
    for limits in {"limit": limit}, {"limit": 1000, "previous_limit": limit}:
        with pytest.raises((TypeError, ValueError), match="limit must be"):
            client.semaphore("pool", ttl=9, **limits)


def test_holder_must_be_a_string():
    with pytest.raises(TypeError, match="a holder"):
        World(A).client.semaphore("pool", 2, 9, holder=7)


@pytest.mark.medium
def test_threads_hold_slots_together(address):
    limit = 3
    together = threading.Barrier(limit, timeout=60)

    def work(_):
        with client.semaphore("threads", limit, 15) as held:
            together.wait()
            return held.guard(lambda: held.slot)

    with Client(address) as client, ThreadPoolExecutor(2 * limit) as pool:
        assert sorted(pool.map(work, range(2 * limit))) == [0, 0, 1, 1, 2, 2]


@pytest.mark.medium
def test_asyncio_tasks_hold_slots_together(address):
    async def work(client, together):
        async with client.semaphore("tasks", together.parties, 15) as held:
            await held.guard(together.wait())
            return held.slot

    async def main():
        together = asyncio.Barrier(2)
        async with AsyncClient(address) as client:
            return await asyncio.gather(*(work(client, together) for _ in range(4)))

    assert sorted(asyncio.run(main())) == [0, 0, 1, 1]
