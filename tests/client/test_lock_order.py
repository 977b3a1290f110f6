"""Waiters get a lock in the order of their requests."""

from itertools import pairwise
from random import Random
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred, gatherResults, succeed

from hraftd.client import Refused, Set, Unavailable
from hraftd.client.locking import lock_queue, queue_reader
from hraftd.client.locking.waiter_group import WaiterGroup
from hraftd.client.transport.waiters import sleep
from tests.client import A, FakeResponse, World
from tests.client.real_world import (
    RealWorld,
    add_dead_waiter,
    distant_client,
    leave,
    record_requests,
    take,
)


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


def queue_up(world, kinds, granted, work=None):
    """
    Add a waiter for each letter.

    ``L`` and ``M`` are two live clients, and ``D`` is one that dies. Each ``S`` is a
    separate client.
    """

    async def take_lock(client, place):
        async with client.lock("job", 60):
            granted.append(place)
            await (work or succeed(None))

    clients = {kind: world.new_client((A,)) for kind in "LMD"}
    for place, kind in enumerate(kinds):
        if kind == "S":
            clients[kind] = world.new_client((A,))
        Deferred.fromCoroutine(take_lock(clients[kind], place))
        world.pass_time(0.03, step=0.01)
    world.pass_time(0.05)
    clients["D"]._session.connections.exchange = lambda *_: Deferred()


@pytest.mark.medium
@pytest.mark.parametrize(
    "kinds",
    ["D" * 40 + "L", "DL" * 10, "DDSLDSLL", "DSSDS", "LDDLSDL", "LM" * 10 + "DLSML"],
)
def test_dead_waiters_cost_a_few_seconds_and_nobodys_place(kinds):
    world, granted = RealWorld(), []
    holder = take(world, world.client.lock("job", 60))
    queue_up(world, kinds, granted)
    leave(world, holder)
    # The stall is noticed at the next renewal, and two seconds of grace follow.
    live = [place for place, kind in enumerate(kinds) if kind != "D"]
    world.until(lambda: len(granted) == len(live), lock_queue.LONGEST_PAUSE + 2.5)
    assert granted == live


@pytest.mark.medium
@pytest.mark.parametrize("kinds", ["DSLSDLS", "DLMLDSML"])
def test_roll_call_keeps_the_entries_of_live_waiters(kinds):
    world, granted = RealWorld(), []
    holder = take(world, world.client.lock("job", 60))
    queue_up(world, kinds, granted, work=Deferred())
    entries = world.result_of(world.client.list("job/waiting/")).items
    leave(world, holder)
    world.until(lambda: granted == [1])
    # This is well before the next regular renewals.
    world.pass_time(1.5)
    queue = world.result_of(world.client.list("job/waiting/")).items
    live = [it.key for it, kind in zip(entries, kinds, strict=True) if kind != "D"]
    assert [item.key for item in queue] == live[1:]


def test_waiter_that_returns_after_a_pause_regains_the_first_place():
    world, granted = RealWorld(), []
    holder = take(world, world.client.lock("job", 60))
    queue_up(world, "S", granted)
    paused = f"job/waiting/{0:016x}-0"
    world.result_of(world.client.set(paused, "has missed a roll call"))
    world.pass_time(0.1)
    leave(world, holder)
    world.pass_time(0.5)
    assert granted == []
    world.result_of(world.client.delete(paused))
    world.until(lambda: granted == [0], 0.1)


@pytest.mark.medium
def test_waiters_of_one_client_share_their_renewals():
    world, granted, waiters = RealWorld(), [], 20
    holder = take(world, world.client.lock("job", 600))
    queue_up(world, "L" * waiters, granted)
    before = world.result_of(world.client.list("job/waiting/"))
    world.pass_time(4 * lock_queue.LONGEST_PAUSE, step=0.25)
    after = world.result_of(world.client.list("job/waiting/"))
    assert len(after.items) == waiters
    assert after.index - before.index < 2 * waiters
    assert len(world.network.open_connections) < waiters / 2
    leave(world, holder)
    world.until(lambda: granted == list(range(waiters)), 1)
    world.pass_time(0.1)
    assert world.result_of(world.client.list("job")).items == ()


@pytest.mark.parametrize("may_watch", [True, False])
def test_idle_waiters_only_renew_their_entries(may_watch):
    world, requests, renewals = RealWorld(), [], 2
    take(world, world.client.lock("job", 600))
    for _ in range(4):
        client = world.new_client((A,))
        if not may_watch:
            client.watch = Mock(side_effect=Refused("not allowed", 403))
        client.lock("job", 60).acquire()
        world.pass_time(0.1, step=0.01)
        requests.append(record_requests(client))
    world.pass_time((renewals + 0.5) * lock_queue.LONGEST_PAUSE)
    for paths in requests:
        # A waiter that cannot watch also reads the queue again.
        assert renewals <= len(paths) <= (1 if may_watch else 4) * renewals


def test_waiter_renews_its_own_entry_once_its_group_stops_doing_so():
    world, ttl = RealWorld(), 1.2
    world.pass_time(10 * ttl, step=1)
    take(world, world.client.lock("job", 600))
    # The first waiter renews too rarely for the last, and the second gives up.
    for options in {"ttl": 60}, {"ttl": ttl, "wait": ttl}, {"ttl": ttl}:
        world.other.lock("job", **options).acquire()
        world.pass_time(0.1)
    world.pass_time(ttl)
    for _ in range(6):
        world.pass_time(ttl / 2)
        assert len(world.result_of(world.client.list("job/waiting/")).items) == 2


def test_waiter_that_its_group_renews_gives_up_on_time():
    world, wait = RealWorld(), 1.4 * lock_queue.LONGEST_PAUSE
    take(world, world.client.lock("job", 600))
    world.other.lock("job", 60).acquire()
    world.pass_time(0.5)
    waiting = world.other.lock("job", 60, wait=wait).acquire()
    assert world.result_of(waiting, wait + 0.1) is False


@pytest.mark.parametrize("is_refused", [False, True])
def test_shared_renewal_leaves_no_entry_behind_and_wakes_on_failure(is_refused):
    world = RealWorld()
    group, member = WaiterGroup.of(world.client, "q/", None), Mock()
    member.delegate_renewal.return_value = Set("q" * (9999 if is_refused else 1), "")
    group.add("q", member)
    group.renew()
    group.discard("q")
    world.pass_time(0.2)
    assert (world.get("q"), member.wake.called) == (None, is_refused)


@pytest.mark.medium
@pytest.mark.parametrize("spread", [1, 5, 10**9])
def test_search_finds_the_entry_two_ahead_among_ties_and_other_keys(
    spread, monkeypatch
):
    monkeypatch.setattr(queue_reader, "_FIRST_PAGE", 3)
    world, rng = RealWorld(), Random(spread)
    keys = sorted(
        f"q/{rng.randrange(spread):016x}-{rng.randbytes(rng.choice((8, 9))).hex()}"
        for _ in range(40)
    )
    others = [f"{key}/{number}" for key in keys[::7] for number in range(4)]
    world.result_of(world.client.set_all(dict.fromkeys(keys + others, "")))
    reader = queue_reader.QueueReader(world.client, "q/")
    for ahead, key in zip(keys[::3], keys[2::3], strict=False):
        assert world.result_of(reader.ahead_of(key, 2, keys[0])) == ahead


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


def test_waiters_ignore_other_keys_that_begin_with_those_they_watch():
    world, granted = RealWorld(), []
    holder = take(world, world.client.lock("job", 60))
    queue_up(world, "SSSS", granted)
    entries = world.result_of(world.client.list("job/waiting/")).items
    for key in "job2", f"{entries[1].key}/note":
        world.result_of(world.client.set(key, lock_queue._ROLL_CALL))
        world.result_of(world.client.delete(key))
    world.pass_time(0.5)
    # Another attempt would have rewritten a waiter's entry.
    assert world.result_of(world.client.list("job/waiting/")).items == entries
    leave(world, holder)
    world.until(lambda: granted == [0], 0.1)


@pytest.mark.parametrize("limit", [None, 1])
def test_handover_costs_few_requests_and_the_last_holder_cleans_up(limit):
    world = RealWorld()
    clients = [world.new_client((A,)) for _ in range(6)]
    requests = [record_requests(client) for client in clients]
    locks = [
        it.semaphore("job", limit, 60) if limit else it.lock("job", 60)
        for it in clients
    ]
    for lock in locks:
        waiting = lock.acquire().addErrback(lambda _: None)
        world.pass_time(0.1, step=0.01)
    # The last to arrive has listed the queue once, and a semaphore's slots once.
    assert requests[-1].count("/key") == (2 if limit else 1)
    for holder, successor in pairwise(locks[:-1]):
        for paths in requests:
            paths.clear()
        leave(world, holder)
        world.pass_time(0.1, step=0.01)
        assert successor.is_held
    # In a long queue, a handover takes one request to release and one to acquire.
    assert requests[3:5] == [["/txn"], ["/txn"]]
    waiting.cancel()
    world.pass_time(0.1, step=0.01)
    leave(world, successor)
    world.pass_time(0.1, step=0.01)
    assert world.result_of(world.client.list("job")).items == ()


@pytest.mark.medium
@pytest.mark.parametrize(
    "kinds", ["DS", "SDS", "LDL", "SSSDS", "S" * 17 + "DS", "LMDM"]
)
@pytest.mark.parametrize("seconds", [0, 0.3])
def test_one_dead_waiter_costs_about_a_second(kinds, seconds, monkeypatch):
    world, granted, times = RealWorld(), [], []
    # No renewal falls due, so only a watch can show the stall.
    monkeypatch.setattr(lock_queue, "LONGEST_PAUSE", 20)

    class Work:
        def __await__(self):
            times.append(world.clock.seconds())
            return sleep(world.clock, seconds).__await__()

    holder = take(world, world.client.lock("job", 60))
    queue_up(world, kinds, granted, Work())
    times.append(world.clock.seconds())
    leave(world, holder)
    live = [place for place, kind in enumerate(kinds) if kind != "D"]
    world.until(lambda: len(granted) == len(live), 15)
    assert granted == live
    assert 1 <= times[-1] - times[-2] - seconds * (len(live) > 1) < 1.5


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(12))
def test_request_is_refused_only_while_the_lock_is_held(seed):
    """Waiters arrive and die at random, and the holder leaves at some point."""
    world, rng, verdicts = RealWorld(), Random(seed), []
    holder = take(world, world.client.lock("job", 60))
    world.clock.callLater(rng.uniform(0.5, 2), holder.release)

    async def request(client):
        lock = client.lock("job", 60, wait=rng.uniform(0.1, 2.5))
        if await lock.acquire():
            verdicts.append(True)
        else:
            verdicts.append(world.node.store.get("job") is not None)

    for _ in range(rng.randrange(4)):
        add_dead_waiter(world, "job")
    clients = world.other, world.other, world.new_client((A,))
    requests = [Deferred.fromCoroutine(request(client)) for client in clients]
    world.result_of(gatherResults(requests, consumeErrors=True), 2.6)
    assert all(verdicts)


def test_waiter_that_has_seen_no_holder_reports_an_outage():
    world = RealWorld(timeout=0.2)
    holder = take(world, world.client.lock("job", 60))
    add_dead_waiter(world, "job")
    leave(world, holder)
    waiting = world.other.lock("job", 60, wait=0.3).acquire()
    world.pass_time(0.2, step=0.01)
    world.close_gate()
    with pytest.raises(Unavailable):
        world.result_of(waiting, 0.8)


def test_request_that_always_just_misses_the_holder_ends():
    world = World(A)
    results = [{"value": None}]
    world[A].otherwise = FakeResponse(
        200, {"index": 7, "ran": "else", "results": results}
    )
    lock = distant_client(world, 0.3).lock("job", 9, wait=0)
    with pytest.raises(Unavailable, match="responds too slowly"):
        world.result_of(lock.acquire())


def test_last_attempt_ends_soon_if_the_cluster_has_gone_meanwhile():
    world = RealWorld()
    take(world, world.client.lock("job", 60))
    waiting = world.other.lock("job", 60, wait=1).acquire()
    world.pass_time(0.5)
    world.close_gate()
    assert world.result_of(waiting, 1.7) is False


@pytest.mark.medium
def test_waiters_that_give_up_do_not_slow_a_busy_lock():
    def count_grants(wait):
        world, grants = RealWorld(), []
        end = world.clock.seconds() + 2.5

        async def loop(number):
            lock = distant_client(world, 0.01).lock("job", 15, wait=wait)
            await sleep(world.clock, number * 0.04)
            while world.clock.seconds() < end:
                if await lock.acquire():
                    grants.append(world.clock.seconds())
                    await sleep(world.clock, 0.05)
                    await lock.release()

        world.result_of(
            gatherResults([Deferred.fromCoroutine(loop(n)) for n in range(9)])
        )
        return sum(time < end for time in grants)

    assert count_grants(0.4) >= 0.9 * count_grants(None)
