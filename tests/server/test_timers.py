"""When ticks fire, how a pause is reported, and when commits are announced."""

from random import Random
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from hraftd.server.timers import (
    ANNOUNCE_SECONDS,
    MAX_PAUSES,
    TICK,
    Pacing,
    TickAges,
    Ticker,
)

#: A pause of this many ticks counts as long.
LONGEST = 20

#: How often the process runs, in ticks, unless it is paused.
STEP = 0.1


class Ticked:
    def __init__(self) -> None:
        self.clock = Clock()
        self.ticks: list[float] = []
        self.sleeps: list[float] = []
        #: Whether the next tick stops the ticker.
        self.stops = False
        self.ticker = Ticker(
            self.clock, tick=self.tick, slept=self.slept, longest=LONGEST
        )
        self.ages = TickAges(self.clock.seconds)
        self.ages.start()
        self.ticker.start()

    def tick(self) -> None:
        self.ages.tick()
        self.ticks.append(self.clock.seconds() / TICK)
        if self.stops:
            self.ticker.stop()

    def slept(self) -> None:
        self.sleeps.append(self.clock.seconds() / TICK)

    def suspend(self, ticks: float) -> None:
        """Pause the process for ``ticks`` ticks."""
        self.clock.advance(TICK * ticks)

    def run(self, ticks: float) -> None:
        for _ in range(round(ticks / STEP)):
            self.suspend(STEP)


def at(*ticks: float) -> object:
    """Return a matcher for these times, within the precision of :meth:`Ticked.run`."""
    return pytest.approx(ticks, abs=1.5 * STEP)


def test_a_late_tick_does_not_delay_the_next() -> None:
    """Later ticks come when they would have come anyway."""
    ticked = Ticked()
    ticked.run(1.5)
    ticked.suspend(1)
    ticked.run(2)
    assert ticked.ticks == at(1, 2.5, 3, 4)


def test_ticks_missed_during_a_short_pause_are_skipped() -> None:
    """After a short pause of the process the ticks go on as usual, without extras."""
    ticked = Ticked()
    ticked.run(1.5)
    ticked.suspend(10)
    ticked.run(2)
    assert ticked.ticks == at(1, 11.5, 12, 13)
    assert not ticked.sleeps


def test_long_pause_triggers_the_pause_callback_instead_of_a_tick() -> None:
    ticked = Ticked()
    ticked.run(1.5)
    ticked.suspend(LONGEST)
    ticked.run(1)
    assert ticked.sleeps == at(LONGEST + 1.5)
    assert ticked.ticks == at(1, LONGEST + 2)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(5))
def test_age_of_a_tick_is_its_real_age_whatever_the_pauses(seed: int) -> None:
    rng, ticked = Random(seed), Ticked()
    for _ in range(30):
        ticked.run(rng.uniform(1, 3))
        # After a pause, a process can handle requests before its overdue timers.
        ticked.clock.rightNow += TICK * rng.choice([0, 3, LONGEST, 10 * LONGEST])
        now = ticked.clock.seconds()
        for ago, began in enumerate(reversed(ticked.ticks)):
            real = now - began * TICK
            # Ages are accurate to one tick, plus rounding errors.
            assert ticked.ages.age(ago) == pytest.approx(real, abs=1.01 * TICK)
        ticked.suspend(0)


def test_forgotten_pauses_still_count() -> None:
    ticked = Ticked()
    for _ in range(MAX_PAUSES + 10):
        ticked.suspend(3)
    since_first_tick = ticked.clock.seconds() - ticked.ticks[0] * TICK
    assert ticked.ages.age(len(ticked.ticks) - 1) >= since_first_tick


def test_no_tick_fires_after_the_ticker_is_stopped() -> None:
    """No delayed call is left, even if a tick is what stops the ticker."""
    ticked = Ticked()
    ticked.ticker.stop()
    assert not ticked.clock.getDelayedCalls()
    ticked.stops = True
    ticked.ticker.start()
    ticked.run(1.5)
    assert ticked.ticks == at(1)
    assert not ticked.clock.getDelayedCalls()


@pytest.mark.parametrize(
    ("events", "announced"),
    [
        ("ac", 1),
        # The next commit is announced at once only after a pause.
        ("acac", 1),
        ("acac.", 2),
        ("ac..ac", 2),
        ("...ac.ac", 1),
        ("aca..ac", 1),
        # Entries that are on their way will carry the commit index.
        ("acaca.", 1),
        ("aa1", 0),
    ],
)
@pytest.mark.parametrize("leads", [True, False])
def test_leader_announces_a_commit_unless_more_entries_are_likely(
    events: str, announced: int, leads: bool
) -> None:
    """The events are an append, the commit of all or of 1 entry, and a short wait."""
    clock, log = Clock(), SimpleNamespace(last_index=0)
    core = SimpleNamespace(led_term=1 if leads else None, commit_index=0, log=log)
    pacing = Pacing(core, clock, wake=lambda: None)
    for event in events:
        if event == ".":
            clock.advance(ANNOUNCE_SECONDS)
        elif event == "a":
            log.last_index += 1
            pacing.record_append()
        else:
            core.commit_index = log.last_index if event == "c" else int(event)
            pacing.announce_later()
    assert pacing.commit_to_announce == (announced if leads else 0)
