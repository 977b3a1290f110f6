"""A semaphore's waiters use its free slots side by side, and cost nobody a slot."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, gatherResults

from hraftd.client import Refused
from hraftd.client.locking.allotment import allot
from hraftd.client.transport.waiters import sleep
from tests.client.real_world import RealWorld, distant_client, record_requests
from tests.tools.heap_clock import HeapClock

pytestmark = pytest.mark.medium


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr("tests.tools.network.Clock", HeapClock)
    monkeypatch.setattr(RealWorld, "transport", "sockets")
    return RealWorld()


def request(world, limit, client=None, **options):
    """Ask for a slot, and let the request take it or join the queue."""
    claim = (client or distant_client(world, 0)).semaphore("pool", limit, 60, **options)
    claim.acquire()
    world.pass_time(0.05, step=0.005)
    return claim


@given(st.sets(st.integers(0, 9)), st.lists(st.integers(1, 10), max_size=12))
def test_each_waiter_gets_a_slot_unless_those_ahead_have_all_that_it_can_use(
    free, limits
):
    waiters = {f"{place:02}": limit for place, limit in enumerate(limits)}
    allotted = allot(free, dict(reversed(waiters.items())))
    remaining = set(free)
    for key, limit in waiters.items():
        usable = {slot for slot in remaining if slot < limit}
        assert allotted.get(key) in (usable or {None})
        remaining.discard(allotted.get(key))


@pytest.mark.parametrize("programs", [1, 8, 1000])
def test_queue_ends_after_a_burst_although_requests_keep_coming(world, programs):
    """One handover after another would admit fewer than arrive."""
    limit, burst, rate, seconds = 40, 80, 100, 2
    clients = {}
    waiting = set()

    async def use(number):
        if number % programs not in clients:
            clients[number] = distant_client(world, 0.01)
        waiting.add(number)
        async with clients[number % programs].semaphore("pool", limit, 15):
            waiting.remove(number)
            await sleep(world.clock, 0.1)

    uses = []
    for number in range(burst + rate * seconds):
        uses.append(Deferred.fromCoroutine(use(number)))
        if number >= burst:
            world.pass_time(1 / rate, step=0.002)
    # These are making their first requests.
    assert len(waiting) < rate / 10
    assert world.result_of(world.client.list("pool/waiting/")).items == ()
    world.result_of(gatherResults(uses))


@pytest.mark.parametrize("programs", [1, 5, 60])
def test_slot_remains_for_every_waiter_that_is_passed(world, programs):
    rng = Random(programs)
    limit, count = 12, 60
    holders = [request(world, limit) for _ in range(limit)]
    delays = 0.001, 0.004, 0.02
    clients = [distant_client(world, rng.choice(delays)) for _ in range(programs)]
    claims = []
    for place in range(count):
        claims.append(
            request(world, limit, clients[place % programs], holder=f"{place}")
        )
        world.pass_time(0.1, step=0.005)
    start = world.result_of(world.client.list("pool/slots/"))

    async def hold(claim):
        while not claim.is_held:
            await sleep(world.clock, 0.01)
        await sleep(world.clock, rng.choice((0.05, 0.05, 0.3)))
        await claim.release()

    async def judge():
        held = {item.key for item in start.items}
        waiting = list(range(count))
        passes = 0
        async with world.client.watch("pool/slots/", after=start.index) as changes:
            async for change in changes:
                if change.kind != "set":
                    held.remove(change.key)
                elif change.key not in held:
                    held.add(change.key)
                    ahead = waiting.index(int(change.value.split()[1]))
                    assert ahead <= limit - len(held)
                    passes += ahead > 0
                    del waiting[ahead]
                if not waiting:
                    return passes

    holding = [Deferred.fromCoroutine(hold(claim)) for claim in holders + claims]
    judging = Deferred.fromCoroutine(judge())
    while not all(claim.token for claim in claims):
        world.pass_time(0.1, step=0.001)
    assert world.result_of(judging) > 0
    world.result_of(gatherResults(holding))


def test_full_semaphore_serves_in_order_and_a_release_wakes_few_waiters(world):
    limit, count = 20, 40
    holders = [request(world, limit) for _ in range(limit)]
    waiters = [request(world, limit) for _ in range(count)]
    requests = [record_requests(waiter._client) for waiter in waiters]
    for successor in waiters[:10]:
        for paths in requests:
            paths.clear()
        holders.pop().release()
        world.pass_time(0.1, step=0.005)
        assert successor.is_held
        assert sum(map(bool, requests)) <= count / 8


@pytest.mark.parametrize("is_one_program", [False, True])
@pytest.mark.parametrize("old_waiters", [1, 4, 40])
def test_raised_limit_admits_a_waiter_behind_those_that_cannot_use_the_new_slots(
    world, old_waiters, is_one_program
):
    client = distant_client(world, 0) if is_one_program else None
    holders = [request(world, 2, client) for _ in range(2)]
    old = [request(world, 2, client) for _ in range(old_waiters)]
    first, second, third = (
        request(world, 4, client, previous_limit=2) for _ in range(3)
    )
    assert {first.slot, second.slot} == {2, 3}
    assert not third.is_held
    holders[0].release()
    world.until(lambda: old[0].is_held, 0.1)
    first.release()
    # It notices by the time that it renews its entry.
    world.until(lambda: third.is_held, 5.1)
    assert third.slot == first.slot


def test_waiter_is_not_taken_for_dead_because_it_leaves_a_slot_above_its_limit(world):
    for _ in range(2):
        request(world, 2)
    for _ in range(3):
        request(world, 2)
    holder, dead = (request(world, 3, previous_limit=2) for _ in range(2))
    dead._client._session.connections.exchange = lambda *_: Deferred()
    holder.release()
    live = request(world, 3, previous_limit=2)

    async def first_removal():
        async with world.client.watch("pool/waiting/") as changes:
            async for change in changes:
                if change.kind != "set":
                    return change.key

    assert world.result_of(first_removal()) == dead._held._queue_entry.key
    world.until(lambda: live.is_held, 5.1)


@pytest.mark.parametrize("dead", [1, 2])
def test_dead_waiters_between_those_of_one_client_are_soon_passed(world, dead):
    limit, client = dead + 1, distant_client(world, 0)
    holders = [request(world, limit) for _ in range(limit)]
    first = request(world, limit, client)
    for waiter in [request(world, limit) for _ in range(dead)]:
        waiter._client._session.connections.exchange = lambda *_: Deferred()
    last = request(world, limit, client)
    for holder in holders:
        holder.release()
    world.until(lambda: first.is_held and last.is_held, dead + 0.6)


def test_request_behind_many_of_its_client_lists_slots_only_if_limits_differ(world):
    client = distant_client(world, 0)
    claims = [request(world, 2, client) for _ in range(4)]
    requests = record_requests(client)
    claims.append(request(world, 2, client))
    assert requests == ["/txn", "/txn"]
    with pytest.raises(Refused, match="a limit of 2, not 1"):
        world.result_of(client.semaphore("pool", 1, 60).acquire(), 0.1)
    for claim in claims:
        world.until(lambda claim=claim: claim.is_held, 0.1)
        claim.release()


def test_burst_that_outnumbers_the_connections_wastes_few_attempts(world):
    """The semaphore is empty at times, and then loses its limit key."""
    burst, client = 400, distant_client(world, 0.025)
    requests = record_requests(client)

    async def use():
        async with client.semaphore("pool", 100, 15):
            await sleep(world.clock, 0.05)

    uses = [Deferred.fromCoroutine(use()) for _ in range(burst)]
    world.result_of(gatherResults(uses))
    # Each arrives, joins the queue, takes a slot and releases it.
    assert requests.count("/txn") / burst < 4.25
