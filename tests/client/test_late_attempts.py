"""The client says how old each attempt is, and takes a newer index only if it may."""

import pytest
from twisted.internet.defer import gatherResults

from hraftd.client import OutcomeUnknown
from hraftd.client.transport.connection_limit import MAX_IN_FLIGHT
from tests.client import SILENT, A, FakeResponse, World, done

#: The client waits this many seconds for a response before it tries again.
FIRST_TIMEOUT = 1.0


def too_old(index, remembered_seconds):
    content = {"error": "too old", "code": "attempt_too_old", "index": index}
    return FakeResponse(409, content | {"remembered_seconds": remembered_seconds})


def indexes(world):
    return [int(asked.headers["hraftd-since"]) for asked in world[A].asked]


def write(world, *responses):
    world[A].script.extend(responses)
    return world.result_of(world.client.set("key", "value"))


def test_every_attempt_has_the_index_from_before_the_first():
    world = World(A)
    write(world, done(7))
    world[A].script.extend([SILENT, done(8), done(9)])
    slow = world.client.set("slow", "value")
    world.pass_time(FIRST_TIMEOUT / 2)
    world.result_of(world.client.set("quick", "value"))
    world.result_of(slow)
    write(world, done(10))
    assert indexes(world) == [0, 7, 7, 7, 9]


@pytest.mark.parametrize("offered", [3, 500_000])
def test_idle_client_takes_the_offered_index_at_once(offered):
    """A lower index means that the cluster was replaced."""
    world = World(A)
    write(world, done(7))
    assert write(world, too_old(offered, 0.0), done(offered + 1)) == offered + 1
    assert indexes(world) == [0, 7, offered]
    assert len({asked.token for asked in world[A].asked[1:]}) == 1
    assert world.clock.seconds() < FIRST_TIMEOUT / 10


@pytest.mark.parametrize("remembered", [None, 2 * FIRST_TIMEOUT])
def test_index_is_renewed_after_a_lost_attempt_that_would_be_remembered(remembered):
    world = World(A)
    assert write(world, SILENT, too_old(500, remembered), done(501)) == 501
    assert indexes(world) == [0, 0, 500]


@pytest.mark.parametrize("refusal", [too_old(500, FIRST_TIMEOUT), too_old(3, None)])
def test_outcome_is_unknown_if_a_lost_attempt_could_run_too(refusal):
    world = World(A)
    write(world, done(7))
    world[A].otherwise = refusal
    with pytest.raises(OutcomeUnknown) as raised:
        write(world, SILENT)
    assert raised.value.code == "attempt_too_old"
    assert set(indexes(world)[1:]) == {7}


def test_another_node_may_know_more_than_one_that_has_just_started():
    world = World(A)
    assert write(world, SILENT, too_old(500, 0.1), done(501)) == 501


@pytest.mark.medium
def test_queued_calls_take_the_index_that_earlier_ones_have_learned():
    world, count = World(A), 4 * MAX_IN_FLIGHT
    world[A].otherwise = lambda asked: (
        too_old(500, 0.0) if asked.headers["hraftd-since"] == "0" else done(501)
    )
    calls = [world.client.set(str(number), "") for number in range(count)]
    assert world.result_of(gatherResults(calls)) == [501] * count
    assert indexes(world).count(0) <= MAX_IN_FLIGHT
