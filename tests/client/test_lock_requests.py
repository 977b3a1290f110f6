"""The requests that waiters and holders send: how many, how large and how patient."""

from unittest.mock import Mock

import pytest

from hraftd.client import Delete, Refused, Set, Unavailable
from hraftd.client.locking import acquisition, lock_queue
from hraftd.client.locking.queue_reader import QueueReader
from hraftd.client.locking.removal import LIMIT_VALUE_PREFIX
from hraftd.client.responses import Item
from tests.client import A, FakeResponse, World
from tests.client.real_world import (
    RealWorld,
    add_dead_waiter,
    distant_client,
    leave,
    record_requests,
    record_timeouts,
    take,
    without_sets,
)

GRANTED = FakeResponse(
    200, {"index": 7, "ran": "then", "results": [{"set": "job", "index": 7}]}
)


def queue(world):
    return world.result_of(world.client.list("job/waiting/")).items


@pytest.mark.parametrize(
    ("value", "limit"),
    [("ordinary", None), ("ordinary", 1), (LIMIT_VALUE_PREFIX, None)],
)
def test_every_request_gets_the_clients_timeout_however_long_the_wait(value, limit):
    timeout = 3
    world = RealWorld(timeout=timeout)
    world.pass_time(10 * timeout, step=timeout)
    key = "job/slots/0" if limit else "job"
    world.result_of(world.client.set_all({key: value, "job/waiting~": ""}, ttl=60))
    world.clock.callLater(0.3, world.client.delete, key)
    timeouts = record_timeouts(client := world.other)
    lock = client.semaphore("job", limit, 60) if limit else client.lock("job", 60)
    leave(world, take(world, lock))
    assert timeouts == pytest.approx([timeout] * len(timeouts), abs=0.1)


def test_follow_up_requests_are_sent_even_if_the_first_has_used_up_the_timeout():
    world = RealWorld()
    client = distant_client(world, 0.06)
    client._session.timeout = 0.05
    leave(world, take(world, client.semaphore("job", 1, 60)))
    world.result_of(world.client.set("job", "an ordinary value", ttl=60))
    assert not world.result_of(client.lock("job", 60, wait=0).acquire())


@pytest.mark.parametrize(("ttl", "delays"), [(3, [4, 0]), (30, [23, 23])])
def test_slow_grant_is_confirmed_once_while_the_wait_lasts(ttl, delays):
    world, remaining = World(A, timeout=2), iter(delays)

    def respond_late(_):
        world.clock.rightNow += next(remaining)
        return GRANTED

    world[A].script.extend([respond_late] * len(delays))
    assert world.result_of(world.client.lock("job", ttl, wait=99).acquire())
    assert not world[A].script


@pytest.mark.parametrize(("status", "requests"), [(401, 1), (403, 2)])
def test_refusal_is_retried_only_once_and_only_if_the_queue_may_be_its_cause(
    status, requests
):
    world = World(A)
    world[A].script.extend([FakeResponse(status, {"error": "refused"})] * requests)
    with pytest.raises(Refused):
        world.result_of(world.client.lock("job", 9).acquire(), 0.1)


def test_uncontended_lock_takes_one_request_to_release():
    world = RealWorld()
    lock = take(world, world.client.lock("job", 60))
    requests = record_requests(world.client)
    leave(world, lock)
    assert requests == ["/txn"]


def test_release_lists_the_queue_only_if_it_knows_of_no_waiter():
    world = RealWorld()
    holder = take(world, world.other.lock("job", 60))
    first, second = (world.client.lock("job", 60) for _ in range(2))
    for waiter in first, second:
        waiter.acquire()
        world.pass_time(0.1)
    leave(world, holder)
    world.pass_time(0.1)
    requests = record_requests(world.client)
    leave(world, first)
    assert second.is_held
    assert requests == ["/txn", "/txn"]
    leave(world, second)
    # Its earlier wait does not concern the object's next request.
    requests.clear()
    leave(world, take(world, second))
    assert requests == ["/txn", "/txn"]


def test_free_lock_is_taken_by_a_program_that_may_not_join_its_queue():
    reserved = {"index": 6, "ran": "else", "results": [{"value": None}]}
    refusal = FakeResponse(403, {"error": "not allowed"})
    world = World(A)
    world[A].script.append(FakeResponse(200, reserved))
    world[A].otherwise = lambda asked: refusal if b"waiting" in asked.body else GRANTED
    assert world.result_of(world.client.lock("job", 9).acquire(), 0.1)


def test_waiter_pauses_between_attempts_that_fail_at_once():
    world, seconds = RealWorld(), 0.5
    holder = take(world, world.client.lock("job", 60))
    waiting = world.other.lock("job", 60, wait=0.1 + seconds).acquire()
    world.pass_time(0.1)
    most = round(seconds / acquisition.PAUSE) + 1
    world.other._transact_lock = Mock(side_effect=[Unavailable("no leader")] * most)
    leave(world, holder)
    assert world.result_of(waiting, seconds + 0.1) is False
    assert world.other._transact_lock.call_count > most / 2


@pytest.mark.parametrize("missed", ["nothing", "a roll call", "the entries' expiry"])
def test_new_holder_restores_its_groups_entries_only_if_they_need_it(missed):
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    world.other.watch = without_sets(world.other.watch)
    for _ in range(3):
        world.other.lock("job", 60, holder="alive").acquire()
        world.pass_time(0.05, step=0.01)
    entries = queue(world)
    if missed != "nothing":
        # The second waiter would notice the same, once it follows the queue.
        writes = [
            Set(it.key, lock_queue._ROLL_CALL) if "roll" in missed else Delete(it.key)
            for it in entries[::2]
        ]
        world.result_of(world.client.transact([], writes))
    leave(world, holder)
    world.pass_time(0.1, step=0.01)
    _, last = queue(world)
    assert (last.key, last.value) == (entries[-1].key, "alive")
    assert (last.index == entries[-1].index) == (missed == "nothing")


@pytest.mark.parametrize("wait", [0.15, 0.5])
def test_waiter_that_gives_up_behind_a_stalled_one_sends_nothing_more(wait):
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    add_dead_waiter(world, "job")
    lock = world.other.lock("job", 60, wait=wait)
    waiting = lock.acquire()
    world.pass_time(0.05, step=0.01)
    leave(world, holder)
    assert world.result_of(waiting)
    leave(world, lock)
    requests = record_requests(world.other)
    world.pass_time(2 * lock_queue._GRACE)
    assert requests == []


@pytest.mark.parametrize("event", ["the lock is taken", "the first waiter renews"])
def test_first_waiter_keeps_its_place_if_the_queue_moves_during_its_grace(event):
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    add_dead_waiter(world, "job")
    world.other.lock("job", 60).acquire()
    world.pass_time(0.1)
    first, _ = queue(world)
    leave(world, holder)
    world.pass_time(lock_queue._GRACE / 2)
    requests = record_requests(world.other)
    is_taken = "taken" in event
    world.result_of(world.client.set("job" if is_taken else first.key, "alive"))
    world.pass_time(2.5 * lock_queue._GRACE)
    assert queue(world)[0].key == first.key
    # Only the transaction of a roll call can tell that the lock has been taken.
    assert requests == (["/key", "/key", "/txn"] if is_taken else ["/key"])


def test_waiters_that_move_up_make_no_attempt_while_the_lock_is_held():
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    clients = [world.new_client((A,)) for _ in range(3)]
    waiting = []
    for client in clients:
        waiting.append(client.lock("job", 60).acquire().addErrback(lambda _: None))
        world.pass_time(0.05, step=0.01)
    second, third = map(record_requests, clients[1:])
    leave(world, holder)
    world.pass_time(0.05, step=0.01)
    assert second == []
    waiting[1].cancel()
    world.pass_time(2 * lock_queue._HANDOVER)
    assert "/txn" not in third


def test_waiter_that_gives_up_changes_nobodys_place():
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    # The second waiter is slow, so it would lose a race.
    locks = [distant_client(world, it).lock("job", 60) for it in (0, 0.03, 0, 0, 0)]
    waiting = []
    for lock in locks:
        waiting.append(lock.acquire().addErrback(lambda _: None))
        world.pass_time(0.15, step=0.01)
    first = queue(world)[0]
    waiting[2].cancel()
    world.pass_time(0.1, step=0.01)
    assert queue(world)[0] == first
    for lock in locks[:2]:
        leave(world, holder)
        world.until(lambda lock=lock: lock.is_held, 0.1)
        holder = lock


def test_foremost_waiter_looks_at_the_lock_even_if_its_group_renews_its_entry():
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    watch = world.other.watch
    world.other.watch = lambda _, **options: watch("another prefix", **options)
    foremost = world.other.lock("job", 3).acquire()
    world.pass_time(0.1)
    world.other.lock("job", 1).acquire()
    world.pass_time(0.1)
    leave(world, holder)
    assert world.result_of(foremost, 1)


def test_waiters_of_one_client_check_a_stalled_queue_only_once():
    world = RealWorld()
    holder = take(world, world.client.lock("job", 60))
    add_dead_waiter(world, "job")
    leave(world, holder)
    world.other.lock("job", 1).acquire()
    world.pass_time(0.1)
    requests = record_requests(world.other)
    for _ in range(3):
        world.other.lock("job", 60).acquire()
    world.pass_time(0.7 * lock_queue._GRACE)
    assert set(requests) == {"/txn"}


def test_roll_call_allows_more_time_in_a_longer_queue_but_at_most_a_renewals():
    entry = lock_queue.QueueEntry(World(A).client, "job", "holder", 9)
    entry.choose(1)
    item = Item(entry.key, "holder", 1)
    few, many, most = (
        lock_queue._marked(item, waiters).ttl
        for waiters in (2, 1000, lock_queue._MAX_ROLL_CALL)
    )
    assert few < many < most == lock_queue._GRACE + lock_queue.LONGEST_PAUSE


@pytest.mark.parametrize("spread", [1, 1000])
def test_reading_a_long_queue_takes_few_requests_and_few_entries(spread):
    world, pages = RealWorld(), []
    keys = [f"q/{place * spread:016x}-0" for place in range(200)]
    world.result_of(world.client.set_all(dict.fromkeys(keys, "")))

    async def list_page(*arguments, **options):
        page = await world.client.list(*arguments, **options)
        pages.append(len(page.items))
        return page

    reader = QueueReader(Mock(list=list_page), "q/")
    world.result_of(reader.entries(2))
    world.result_of(reader.entries(9, after=keys[-4]))
    assert pages == [2, 3]
    for place in 20, len(keys) - 1:
        pages.clear()
        assert (
            world.result_of(reader.ahead_of(keys[place], 2, keys[0])) == keys[place - 2]
        )
        assert len(pages) <= 3
        assert sum(pages) <= len(keys) / 2
