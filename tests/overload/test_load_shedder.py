"""When a flood begins and ends. ``test_flood`` shows what a node does about it."""

import pytest
from twisted.internet.task import Clock

from hraftd.common.overload.load_shedder import FLOOD_THRESHOLD, LoadShedder

#: In seconds: the shortest wait that drives a caller off, the calm that ends a flood,
#: and the longest flood. Steps of ``TICK`` add up without rounding.
NOTICEABLE, CALM, LONGEST, TICK = 0.25, 2, 20, 1 / 64


def crowd_leaves(count=FLOOD_THRESHOLD, waited=NOTICEABLE, within=0.0):
    clock = Clock()
    clock.advance(100)
    shedder = LoadShedder(clock)
    shedder.record_abandoned(waited)
    clock.advance(within)
    for _ in range(count - 1):
        shedder.record_abandoned(waited)
    return clock, shedder


@pytest.mark.parametrize("count", [FLOOD_THRESHOLD - 1, FLOOD_THRESHOLD])
@pytest.mark.parametrize("waited", [NOTICEABLE - TICK, NOTICEABLE])
@pytest.mark.parametrize("within", [1 - TICK, 1])
def test_flood_needs_a_crowd_that_has_waited_and_leaves_together(count, waited, within):
    _, shedder = crowd_leaves(count, waited, within)
    is_flood = (count, waited, within) == (FLOOD_THRESHOLD, NOTICEABLE, 1 - TICK)
    assert not shedder.refuses(FLOOD_THRESHOLD - 1)
    assert shedder.refuses(FLOOD_THRESHOLD) == is_flood
    assert shedder.shed == (count if waited == NOTICEABLE else 0) + is_flood


@pytest.mark.parametrize("refusals", [0, 3])
@pytest.mark.parametrize("pause", [CALM - TICK, CALM])
def test_flood_ends_once_nothing_has_been_refused_for_a_while(refusals, pause):
    clock, shedder = crowd_leaves()
    for _ in range(refusals):
        clock.advance(1)
        assert shedder.refuses(FLOOD_THRESHOLD)
    clock.advance(pause)
    assert shedder.refuses(FLOOD_THRESHOLD) == (pause < CALM)


def test_refusals_alone_cannot_keep_a_flood_going():
    clock, shedder = crowd_leaves()
    for second in range(2 * LONGEST):
        assert shedder.refuses(FLOOD_THRESHOLD) == (second < LONGEST)
        clock.advance(1)
