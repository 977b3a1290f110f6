"""What one waiter reads, watches and attempts, in a queue that is written by hand."""

import pytest
from twisted.internet.defer import Deferred, fail, succeed

from hraftd.client import Delete, Refused
from hraftd.client.locking.removal import LIMIT_VALUE_PREFIX
from tests.client.real_world import RealWorld

pytestmark = pytest.mark.medium

QUEUE, SLOTS = "job/waiting/", "job/slots/"

#: How many entries a waiter reads at first.
NEAR_HEAD = 16


class Queue(RealWorld):
    """A lock or semaphore whose holders and waiters act only when the test says so."""

    transport = "sockets"

    def __init__(self, limit, ahead, held=None, **options):
        super().__init__(**options)
        self.limit = limit
        self.value = "0" * 32 + (f" (limit {limit})" if limit else " holder")
        self.entries = [f"{QUEUE}{0:016x}-{place:018x}" for place in range(ahead)]
        self.slots = [f"{SLOTS}{slot}" for slot in range(limit or 0)]
        slots = self.slots[:held]
        keys = dict.fromkeys([*self.entries, *slots, "job/waiting~"], self.value)
        if held != 0:
            keys["job"] = self.limit_value if limit else self.value
        self.result_of(self.other.set_all(keys, ttl=600))
        #: The client's calls: "attempt", or the prefix that it lists or watches.
        self.calls = []
        #: Functions of an attempt's key, which are awaited before the next attempts.
        self.interference = []
        #: The index after which the latest watch begins.
        self.watched_after = None
        self._spy_on(self.client)

    @property
    def limit_value(self):
        return f"{LIMIT_VALUE_PREFIX}(limit {self.limit})"

    def _spy_on(self, client):
        transact, list_keys, watch = client._transact_lock, client.list, client.watch

        async def attempt(conditions, *rest, **options):
            self.calls.append("attempt")
            if self.interference and (interfere := self.interference.pop(0)):
                await interfere(conditions[0].key)
            return await transact(conditions, *rest, **options)

        def listing(prefix, **options):
            self.calls.append(prefix)
            return list_keys(prefix, **options)

        def watching(prefix, **options):
            self.calls.append(("watch", prefix))
            self.watched_after = options["after"]
            return watch(prefix, **options)

        client._transact_lock = lambda *a, **k: Deferred.fromCoroutine(attempt(*a, **k))
        client.list, client.watch = listing, watching

    def new_claim(self):
        if self.limit:
            return self.client.semaphore("job", self.limit, 60)
        return self.client.lock("job", 60)

    def request(self, **options):
        claim = self.new_claim()
        claim.acquire(**options)
        self.pass_time(0.05, 0.0025)
        return claim

    def remove(self, *keys):
        """Remove keys in one transaction, and return the calls that this causes."""
        self.calls.clear()
        self.result_of(self.other.transact([], [Delete(key) for key in keys]))
        self.pass_time(0.05, 0.0025)
        return self.calls


@pytest.mark.parametrize(
    ("limit", "ahead"),
    [
        *[(None, ahead) for ahead in (0, 1, 2, 15, 16, 30)],
        *[(8, ahead) for ahead in (0, 1, 2, 7, 8, 30)],
        *[(20, ahead) for ahead in (8, 18, 20, 30)],
    ],
)
def test_new_waiter_reads_no_more_than_its_place_requires(limit, ahead):
    world = Queue(limit, ahead)
    world.request()
    slots = limit or 1
    expected = [SLOTS] if limit else []
    expected += ["attempt", "attempt", QUEUE]
    if limit and 0 < ahead < limit:
        expected.append(SLOTS)
    if ahead >= max(NEAR_HEAD, slots):
        expected.append(QUEUE)
    places = 2 + min(ahead, slots) // 4
    expected.append(("watch", world.entries[-places] if ahead > 1 else "job"))
    assert world.calls == expected


def test_waiter_closes_in_on_the_head_and_attempts_only_if_it_comes_no_closer():
    world = Queue(8, 12)
    world.request()
    entries = world.entries
    assert world.remove(*entries[:9]) == [QUEUE, SLOTS, ("watch", entries[10])]
    assert world.remove(entries[10])[:3] == [QUEUE, SLOTS, SLOTS]
    assert "attempt" in world.calls


@pytest.mark.parametrize("limit", [None, 4])
def test_handover_to_the_first_waiter_takes_one_attempt(limit):
    world = Queue(limit, 0)
    claim = world.request()
    assert world.remove(f"{SLOTS}2" if limit else "job") == ["attempt"]
    assert claim.is_held


@pytest.mark.parametrize("limit", [None, 4])
def test_new_second_waiter_soon_checks_that_the_first_is_alive(limit):
    world = Queue(limit, 3)
    world.request()
    assert "attempt" not in world.remove(*world.entries[:2])
    world.until(lambda: "attempt" in world.calls, 0.3)


def test_grace_of_a_dead_waiter_begins_as_soon_as_it_is_first():
    world = Queue(None, 3, held=0)
    claim = world.request()
    world.pass_time(0.5, 0.1)
    world.remove(*world.entries[:2])
    world.until(lambda: claim.is_held, 1.3)


@pytest.mark.parametrize(("ahead", "remaining"), [(0, 0), (3, 0), (8, 3)])
def test_one_look_at_the_queue_admits_all_waiters_of_a_client(ahead, remaining):
    world = Queue(8, ahead)
    claims = [world.request() for _ in range(4)]
    calls = world.remove(*world.slots, *world.entries[remaining:])
    assert all(claim.is_held for claim in claims)
    assert calls.count("attempt") == len(claims)
    assert calls.count(QUEUE) == 1


def test_slot_stays_allotted_to_a_waiter_whose_attempt_is_slow():
    world, allotted, slow = Queue(8, 2, held=5), [], Deferred()
    world.interference = [None, lambda key: allotted.append(key) or slow]
    world.request()
    world.remove(*world.slots, *world.entries)
    others = [world.request() for _ in range(7)]
    assert {f"{SLOTS}{claim.slot}" for claim in others} == {*world.slots} - {*allotted}


@pytest.mark.parametrize("ahead", [0, 2, 3])
def test_waiter_that_moves_up_to_a_free_slot_takes_it_without_another_watch(ahead):
    world = Queue(8, 4 + ahead)
    claim = world.request()
    assert world.remove(*world.slots, *world.entries[-4:]) == [QUEUE, SLOTS, "attempt"]
    assert claim.is_held


def test_next_waiter_of_a_client_takes_over_the_watch_from_a_recent_index():
    world = Queue(8, 4)
    world.request(timeout=0.5)
    world.request()
    index = world.result_of(world.client.set("other", "key"))
    world.calls.clear()
    world.until(lambda: QUEUE in world.calls, 0.5)
    world.pass_time(0.05, 0.0025)
    assert world.calls[-1] in [("watch", entry) for entry in world.entries]
    assert world.calls.count("attempt") == 1
    assert world.watched_after >= index


@pytest.mark.parametrize("held", [0, 1])
def test_slot_that_nobody_ahead_needs_is_taken_at_once_time_after_time(held):
    world, claims = Queue(4, 2, held), []
    for _ in range(8):
        world.calls.clear()
        claims.append(claim := world.request())
        assert claim.is_held
        assert world.calls.count("attempt") == 2
        world.result_of(claim.release())


def test_attempt_is_repeated_at_once_if_only_the_limit_key_has_changed():
    world = Queue(4, 2, held=0)
    world.interference = [None, lambda _: world.other.set("job", world.limit_value)]
    assert world.request().is_held
    assert world.calls[world.calls.index("attempt", 2) :] == ["attempt"] * 2


def test_waiter_whose_slot_was_taken_waits_and_is_allotted_one_again():
    world, taken = Queue(5, 3, held=1), []

    def take_first(key):
        taken.append(key)
        return world.other.set(key, world.value)

    world.interference = [None, take_first]
    claim = world.request()
    assert world.calls.count("attempt") == 2
    world.remove(*taken, world.entries[1])
    assert claim.is_held


@pytest.mark.parametrize(("wait", "timeout"), [(1, 3), (3, 1)])
def test_search_for_a_slot_ends_with_the_wait_or_the_timeout(wait, timeout):
    world = Queue(4, 2, held=1, timeout=timeout)
    listing = world.client.list
    world.client.list = lambda it, **k: Deferred() if it == QUEUE else listing(it, **k)
    world.request(timeout=wait)
    world.pass_time(0.9, 0.1)
    assert world.calls.count("attempt") == 1
    world.pass_time(0.1, 0.1)
    assert world.calls.count("attempt") == 2


def test_request_that_does_not_wait_lists_the_slots_before_its_only_attempt():
    world = Queue(2, 0)
    for _ in range(2):
        world.request()
    world.calls.clear()
    assert not world.request(blocking=False).is_held
    assert world.calls == [SLOTS, "attempt"]


@pytest.mark.parametrize("limit", [None, 1])
def test_waiter_for_a_single_key_joins_the_queue_before_it_reads_it(limit):
    world = Queue(limit, 2, held=0)
    world.request()
    assert world.calls[: world.calls.index(QUEUE)].count("attempt") == 2


def test_waiter_that_may_not_read_the_queue_does_not_wait_for_its_turn():
    world = Queue(None, 2)
    world.client.list = lambda *_, **__: fail(Refused("not allowed", 403))
    claim = world.request()
    world.remove("job")
    world.until(lambda: claim.is_held, 5.1)


def test_slot_that_was_allotted_to_a_cancelled_request_is_not_taken_by_the_next():
    world = Queue(4, 2)
    world.request()
    claim = world.new_claim()
    cancelled = claim.acquire().addErrback(lambda _: None)
    world.pass_time(0.05, 0.0025)
    world.interference = [lambda _: cancelled.cancel() or succeed(None)]
    world.remove(*world.slots, *world.entries)
    assert cancelled.called
    assert not claim.is_held
    ahead = {f"{QUEUE}{0:016x}-{place:018x}": world.value for place in range(4)}
    world.result_of(world.other.set_all(ahead | {"job/waiting~": ""}))
    claim.acquire()
    world.pass_time(0.05, 0.0025)
    assert not claim.is_held
