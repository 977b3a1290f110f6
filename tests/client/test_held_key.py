"""When a holder renews its key, until when it counts on it, and how it stops."""

import logging
from contextlib import suppress
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred, fail

from hraftd.client import LockLost, NotAcquired, Unavailable
from hraftd.client.locking.acquisition import PAUSE
from tests.client import RENEWED, SILENT, A, FakeResponse, World
from tests.client.leftovers import dead_frames, unhandled
from tests.client.real_world import RealWorld, record_requests, record_timeouts, take

__all__ = ["unhandled"]

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("unhandled")]

TTL = 6

#: A binary fraction, so that times add up exactly.
TICK = 1 / 8

GONE = FakeResponse(200, {"index": 3, "ran": "else", "results": [{"value": None}]})


class Holder(World):
    """A lock that was acquired at time 0, on a machine that can be suspended."""

    def __init__(self, ttl=TTL, hold=0, **options):
        super().__init__(A, **options)
        #: The seconds that have passed without any timer running.
        self.suspended = 0
        self.client._session.seconds = lambda: self.clock.seconds() + self.suspended
        self[A].otherwise = RENEWED
        self.lock = self.client.lock("job", ttl)
        self.lock._held.hold = hold
        take(self, self.lock)
        self.losses = []
        self.lock.lost().addCallback(self.losses.append)


@pytest.mark.parametrize(("ttl", "margin"), [(2.25, 0.75), (3, 1), (6.5, 1)])
def test_holder_gives_up_a_third_of_the_ttl_early_but_at_most_a_second(ttl, margin):
    world = Holder(ttl)
    world[A].otherwise = SILENT
    world.pass_time(ttl - margin - TICK, TICK)
    assert world.lock.is_held
    assert not world.losses
    world.clock.rightNow += TICK
    assert not world.lock.is_held
    world.pass_time()
    assert world.losses


def test_key_is_renewed_three_times_per_ttl_and_a_renewal_may_take_all_that_is_left():
    world, times = Holder(), []
    world[A].otherwise = lambda _: times.append(world.clock.seconds()) or RENEWED
    timeouts = record_timeouts(world.client)
    world.pass_time(TTL, 1)
    assert times == [TTL / 3, 2 * TTL / 3, TTL]
    assert timeouts == [TTL - 1 - TTL / 3] * 3


@pytest.mark.parametrize(("ttl", "delay"), [(10, 1.75), (30, 3.75)])
def test_slow_renewal_keeps_its_connection_if_there_is_no_other_node(ttl, delay):
    """An overloaded node serves renewals first, but not the handshakes before them."""
    world = Holder(ttl)
    [connection] = world[A].open

    def respond_late(_):
        world.clock.callLater(delay, connection.say, RENEWED)
        return SILENT

    world[A].otherwise = respond_late
    world.pass_time(3 * ttl, TICK)
    assert world.lock.is_held
    assert world[A].connections == [connection]


@pytest.mark.parametrize(("ttl", "drops"), [(4, 1), (10, 2), (60, 2)])
def test_key_is_kept_if_a_load_balancer_drops_the_renewals_connections(ttl, drops):
    world = Holder(ttl)
    world[A].script.extend([SILENT] * drops)
    world.pass_time(ttl / 3 + min(ttl / 2, 7))
    assert len(world[A].connections) == 1 + drops
    world.pass_time(ttl)
    assert world.lock.is_held


def test_renewal_that_fails_at_once_is_repeated_after_a_pause():
    world, pauses = Holder(), 4
    failures = (fail(Unavailable("no node")) for _ in range(10 * pauses))
    world.client._renew = Mock(side_effect=failures)
    world.pass_time(TTL / 3, 1)
    world.pass_time(pauses * PAUSE, PAUSE * 1.01)
    assert world.client._renew.call_count == 1 + pauses


def time_out(world):
    world[A].otherwise = SILENT
    world.pass_time(TTL - 1, 1)


def suspend(world):
    world.suspended += TTL
    world.pass_time(1, 1)


def suspend_during_a_renewal(world):
    """Let the lock expire, although the response would make the key valid again."""

    def respond_late(_):
        world.suspended += TTL - 1 - TTL / 3
        return RENEWED

    world[A].script.append(respond_late)
    world.pass_time(TTL / 3 + 1, 1)


def suspend_and_release(world):
    world.suspended += TTL
    with pytest.raises(LockLost):
        world.result_of(world.lock.release())


def answer(response):
    def renew(world):
        world[A].script.append(response)
        world.pass_time(TTL / 3, 1)

    return renew


@pytest.mark.parametrize(
    ("end", "reason"),
    [
        (time_out, "it was not renewed in time"),
        (suspend, "it was not renewed in time"),
        (suspend_during_a_renewal, "it was not renewed in time"),
        (suspend_and_release, "it was not renewed in time"),
        (answer(GONE), "it has expired"),
        (answer(FakeResponse(403, {"error": "no"})), "renewal has stopped"),
        (lambda world: world.result_of(world.lock.release()), None),
    ],
)
def test_lock_ends_once_and_for_all_and_can_then_be_reused(end, reason, caplog):
    caplog.set_level(logging.INFO, "hraftd.client")
    world = Holder()
    end(world)
    [loss] = world.losses
    if reason is None:
        assert loss is None
    else:
        assert str(loss).startswith(f"the lock 'job' is not held: {reason}")

    world[A].otherwise = RENEWED
    requests = record_requests(world.client)
    world.pass_time(2 * TTL, 1)
    assert "/txn" not in requests
    assert not world.lock.is_held

    if world.lock.locked():
        with suppress(LockLost):
            world.result_of(world.lock.release())
    for _ in range(2):
        world.result_of(take(world, world.lock).release())
    said = [it.split()[4] for it in caplog.messages if it.startswith("the lock")]
    assert said == (["lost:", "reacquired"] if reason else [])


@pytest.mark.parametrize("is_released", [False, True])
def test_unexpected_error_of_a_renewal_is_logged(unhandled, is_released):
    world = Holder()
    renewal = Deferred(lambda it: it.errback(ZeroDivisionError()))
    world.client._renew = Mock(return_value=renewal)
    world.pass_time(TTL / 3, 1)
    if is_released:
        world.result_of(world.lock.release())
    else:
        renewal.cancel()
    assert not world.lock.is_held
    # Twisted logs the error when it frees the Deferred.
    del world, renewal
    dead_frames()
    assert unhandled.pop() is ZeroDivisionError


@pytest.mark.parametrize("is_dropped", [False, True])
def test_key_lasts_until_the_end_of_its_hold_unless_that_is_dropped(is_dropped):
    world, hold = RealWorld(), 3 * TTL
    world.pass_time(TTL, 1)
    lock = world.client.lock("job", TTL)
    lock._held.hold = hold
    take(world, lock)
    for left in hold, hold - TTL:
        assert world.get("job").ttl == pytest.approx(left, abs=0.5)
        world.pass_time(TTL - 1, 1)
        world.pass_time(1)
    if is_dropped:
        lock._held.drop_hold()
    world.result_of(lock.release())
    assert (world.get("job") is None) == is_dropped


@pytest.mark.parametrize("hold", [0, TTL])
@pytest.mark.parametrize("timeout", [TTL / 2, TTL * 2])
def test_release_waits_for_the_clients_timeout_but_at_most_for_the_ttl(timeout, hold):
    world = Holder(hold=hold, timeout=timeout)
    timeouts = record_timeouts(world.client)
    world.result_of(world.lock.release())
    assert timeouts == [min(timeout, TTL)]


def test_release_that_gets_no_response_reports_no_loss():
    world = Holder(timeout=1)
    world[A].otherwise = SILENT
    assert world.result_of(world.lock.release()) is None


def test_semaphore_checks_the_mark_of_its_limit_key_at_only_one_renewal():
    world = RealWorld()
    take(world, world.client.semaphore("job", 1, TTL))
    requests = record_requests(world.client)
    world.pass_time(TTL + 1, 0.5)
    assert requests == ["/txn", "/key", "/txn", "/txn"]


def test_garbage_is_collected_at_the_renewals_that_ask_for_it(monkeypatch):
    monkeypatch.setattr("hraftd.client.locks.gc", collector := Mock())
    world = Holder()
    world.lock._collect_garbage_if(Mock(side_effect=[False, True, False, True]))
    world.pass_time(TTL + 1, 1)
    world.result_of(world.lock.release())
    take(world, world.lock)
    world.pass_time(TTL, 1)
    assert collector.collect.call_count == 1


def test_shutdown_removes_only_a_key_that_is_requested_or_held():
    world = RealWorld()
    lock, rival = world.client.lock("job", TTL), world.other.lock("job", TTL)
    assert lock._held._abandon() is None
    take(world, lock)
    assert not world.result_of(rival.acquire(blocking=False))
    assert rival._held._abandon() is None
    world.result_of(lock.release())
    assert lock._held._abandon() is None
    assert take(world, lock)._held._abandon().condition == lock.condition
    assert not lock.is_held


def test_client_does_not_call_itself_the_holder_of_a_lock_that_it_has_lost():
    world = RealWorld()
    lock = take(world, world.client.lock("job", TTL))
    world.client._renew = lambda *_, **__: Deferred()
    world.pass_time(TTL - 0.5, 0.5)
    assert not lock.is_held
    with pytest.raises(NotAcquired, match=r"held by another program$"):
        take(world, world.client.lock("job", TTL, wait=0))
