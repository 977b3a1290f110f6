"""Watches that list their keys while writes go on, and waits that time out."""

import gc
from itertools import count
from random import Random
from unittest.mock import Mock

import pytest
from twisted.internet.defer import CancelledError, succeed

from hraftd.client import Refused
from hraftd.client.sse import Event
from hraftd.client.streams.read_ahead import ReadAhead
from hraftd.client.transport.bodies import READ_AHEAD
from hraftd.common.tuning import Tuning
from tests.client import HEAD, SILENT, A, FakeResponse, World, chunk
from tests.client.real_world import RealWorld
from tests.client.scripts import FORBIDDEN, event, page, tell
from tests.web import OneNode

KEYS, VALUE_BYTES = 120, 40_000


class BusyWorld(RealWorld):
    """A node whose history holds a tenth of its keys, and a watch that starts late."""

    def __init__(self):
        super().__init__()
        self.node = OneNode(
            self.clock, Tuning(history_changes=KEYS // 10, backlog_bytes=0)
        )
        self.open_gate()
        self.written = []
        for _ in range(KEYS):
            self.write()
        self.watch = self.client.watch("p/", after=1, resync=True)

    def write(self):
        key, value = f"p/{len(self.written) % KEYS}", "x" * VALUE_BYTES
        self.written.append(self.result_of(self.other.set(key, value)))
        self.pass_time(0.01)

    def take(self):
        return self.result_of(anext(self.watch))


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(4))
def test_program_that_is_faster_than_the_writers_needs_one_resync(seed, caplog):
    world, rng = BusyWorld(), Random(seed)
    writes_per_event = rng.uniform(0.4, 0.75)
    assert world.take().kind == "resync"
    seen = []
    while len(seen) < len(world.written):
        change = world.take()
        assert change.kind == "set"
        seen.append(change.index)
        if rng.random() < writes_per_event:
            world.write()
        if rng.random() < 0.02:
            world.close_gate()
            world.open_gate()
            world.pass_time(1.1)
    assert sorted(seen[:KEYS]) + seen[KEYS:] == world.written
    assert world.watch.index >= world.written[-1]
    assert "more slowly" not in caplog.text


@pytest.mark.medium
def test_slow_program_is_warned_and_its_backlog_is_bounded(caplog):
    world = BusyWorld()
    world.take()
    for _ in range(4 * KEYS):
        world.write()
    taken = next(number for number in count() if world.take().kind == "resync")
    # The listing, as much again, and what the connection holds.
    assert 2 * KEYS <= taken < 3.5 * KEYS
    assert caplog.text.count("handles changes more slowly") == 1


@pytest.mark.medium
@pytest.mark.parametrize("was_slow", [False, True])
def test_program_is_not_blamed_for_changes_that_an_outage_has_cost(was_slow, caplog):
    world = BusyWorld()
    world.take()
    if was_slow:
        for _ in range(KEYS + 2):
            world.write()
        for _ in world.written:
            world.take()
        waiting = anext(world.watch)
        world.write()
        world.result_of(waiting)
    world.close_gate()
    world.network.sites["other:1"] = world.node.site
    world.other = world.new_client(("other:1",))
    for _ in range(KEYS // 2):
        world.write()
    world.open_gate()
    unread = 0 if was_slow else KEYS
    assert [world.take().kind for _ in range(unread + 1)][-1] == "resync"
    assert "more slowly" not in caplog.text


@pytest.mark.parametrize("is_key_long", [True, False])
def test_short_listing_is_followed_by_a_fixed_amount_of_reading_ahead(is_key_long):
    changes, feed = 10, Mock()
    text = "x" * (READ_AHEAD // changes)
    change = (
        Event("delete", text, None, 1) if is_key_long else Event("set", "", text, 1)
    )
    feed.read.side_effect = [succeed([([change], 1)]) for _ in range(2 * changes)]
    reader = ReadAhead(feed)
    reader.limit_to([])
    reader.start()
    assert (feed.read.call_count, reader.has_overflowed) == (changes, True)
    reader.limit_to([])
    assert not reader.has_overflowed


def listed(world, **options):
    """Return a watch whose program has yet to take the one key of its listing."""
    world[A].script.extend([FakeResponse(410, {"error": "gone"}), HEAD, page("1")])
    watch = world.client.watch(after=1, resync=True, **options)
    assert world.result_of(anext(watch)).kind == "resync"
    return watch


def test_outage_while_the_program_is_busy_does_not_end_the_watch():
    world = World(A)
    watch = listed(world, reconnect_timeout=1)
    world[A].open[0].say("lost")
    world.pass_time(5)
    world[A].otherwise = HEAD
    world.pass_time(3)
    tell(world[A], event("set", "k", "2", 6))
    assert [world.result_of(anext(watch)).value for _ in "12"] == ["1", "2"]


def test_refusal_is_raised_after_the_changes_that_were_read_ahead():
    world = World(A)
    watch = listed(world)
    world[A].otherwise = FORBIDDEN
    world[A].open[0].say(chunk(event("set", "k", "2", 6).encode()))
    world[A].open[0].say("lost")
    world.pass_time(1)
    assert [world.result_of(anext(watch)).value for _ in "12"] == ["1", "2"]
    with pytest.raises(Refused):
        world.result_of(anext(watch))


@pytest.mark.parametrize("ending", ["closed", "dropped"])
def test_reading_ahead_ends_with_its_watch(ending):
    world = World(A)
    watch = listed(world)
    stream = world[A].open[0]
    if ending == "closed":
        watch.close()
    else:
        del watch
        gc.collect()
    world.pass_time(1)
    assert not stream.is_open
    assert len(world[A].asked) == 3


def test_program_that_never_waits_still_lets_the_reactor_read():
    world = World(A)
    watch = listed(world)
    changes = event("set", "k", "2", 6) + event("set", "k", "3", 7)
    world[A].open[0].say(chunk(changes.encode()))
    world.pass_time(0.1)
    waiting = anext(watch)
    assert not waiting.called
    world.clock.advance(0)
    assert world.result_of(waiting, 0).value == "1"
    # The next changes follow without another turn.
    assert [anext(watch).result.value for _ in "23"] == ["2", "3"]


def test_cancelled_wait_for_a_change_also_ends_reading_ahead():
    world = World(A)
    watch = listed(world)
    stream = world[A].open[0]
    world.result_of(anext(watch))
    world.pass_time(0.1)
    waiting = anext(watch)
    waiting.cancel()
    with pytest.raises(CancelledError):
        world.result_of(waiting)
    assert not stream.is_open


@pytest.mark.parametrize("closes", [False, True])
def test_wait_for_the_reactors_turn_can_be_ended(closes):
    world = World(A)
    watch = listed(world)
    waiting = anext(watch)
    if closes:
        watch.close()
        assert world.result_of(waiting).value == "1"
    else:
        waiting.cancel()
        with pytest.raises(CancelledError):
            world.result_of(waiting)
        assert world.result_of(anext(watch)).value == "1"


def test_watch_that_is_not_reading_ahead_returns_its_buffered_changes_at_once():
    world = World(A)
    world[A].script.append(HEAD)
    watch = world.result_of(world.client.watch(after=0).__aenter__())
    tell(world[A], event("set", "k", "1", 6) + event("set", "k", "2", 7))
    world.result_of(watch.arrived())
    assert [anext(watch).result.value for _ in "12"] == ["1", "2"]


@pytest.mark.parametrize("state", ["open", "reconnecting ahead", "overdue"])
def test_entering_a_watch_that_is_reading_opens_no_other_stream(state):
    world = World(A)
    watch = (
        listed(world) if state == "reconnecting ahead" else world.client.watch(after=0)
    )
    if state == "open":
        world[A].script.append(HEAD)
        world.result_of(watch.__aenter__())
    elif state == "overdue":
        world.result_of(watch.arrived(0.1))
    else:
        world[A].open[0].say("lost")
        world.pass_time(0.1)
    assert world.result_of(watch.__aenter__(), 0) is watch


def test_waits_that_time_out_share_one_connection():
    world = World(A)
    world[A].otherwise = HEAD
    watch = world.client.watch(after=0)
    for seconds in 0, 0.1, 0.1:
        world.result_of(watch.arrived(seconds), seconds + 0.02)
    tell(world[A], event("set", "k", "1", 6))
    world.pass_time()
    assert watch.take().value == "1"
    waiting = watch.arrived()
    world.pass_time(1)
    assert not waiting.called
    tell(world[A], event("set", "k", "2", 7))
    world.result_of(waiting)
    assert (watch.take().value, len(world[A].asked)) == ("2", 1)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_error_after_an_abandoned_wait_goes_to_the_next_wait(is_cancelled):
    world = World(A)
    world[A].otherwise = SILENT
    watch = world.client.watch(after=0)
    waiting = watch.arrived(0.1)
    if is_cancelled:
        waiting.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    world.result_of(waiting)
    world[A].open[0].say(FORBIDDEN)
    world.pass_time()
    with pytest.raises(Refused):
        world.result_of(watch.arrived(5), 0.1)
