"""Timers on a monotonic clock, and waiting with a timeout."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraftd.clock import use_monotonic_time
from hraftd.common.timeouts import TimeoutQueue, with_timeout

if TYPE_CHECKING:
    import pytest


def test_monotonic_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Timers follow the monotonic clock, and earlier ones keep their delay."""
    reactor = SelectReactor()
    reactor.seconds = lambda: 1_000_000.0
    fired: list[str] = []
    reactor.callLater(1, fired.append, "earlier")
    now = [50.0]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])
    for _ in range(2):
        use_monotonic_time(reactor)
    monkeypatch.setattr(time, "time", lambda: -7200.0)
    reactor.callLater(1, fired.append, "later")
    now[0] += 0.9
    reactor.runUntilCurrent()
    assert fired == []
    now[0] += 0.2
    reactor.runUntilCurrent()
    assert sorted(fired) == ["earlier", "later"]


class WithinTests(SynchronousTestCase):
    """Waiting for a Deferred, ten seconds at most."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.cancelled: list[Deferred] = []
        self.pending: Deferred = Deferred(self.cancelled.append)
        self.outcome = with_timeout(self.clock, 10, self.pending, lambda: "too late")

    def tearDown(self) -> None:
        """No timer is left behind, however the waiting has ended."""
        assert self.clock.getDelayedCalls() == []

    def test_a_result_in_time(self) -> None:
        """It is passed on, and so is one that was there before."""
        self.clock.advance(9.9)
        self.assertNoResult(self.outcome)
        self.pending.callback("result")
        assert self.successResultOf(self.outcome) == "result"
        outcome = with_timeout(self.clock, 10, succeed("result"), lambda: "too late")
        assert self.successResultOf(outcome) == "result"

    def test_an_error_in_time(self) -> None:
        """It is passed on too."""
        self.pending.errback(ZeroDivisionError())
        self.failureResultOf(self.outcome, ZeroDivisionError)

    def test_the_timeout(self) -> None:
        """The caller gets the other result, and the work is cancelled."""
        self.clock.advance(10)
        assert self.successResultOf(self.outcome) == "too late"
        assert self.cancelled == [self.pending]

    def test_the_timeout_as_an_error(self) -> None:
        """The other result may be a failure."""
        self.pending.callback(None)
        late = Failure(ZeroDivisionError())
        outcome = with_timeout(self.clock, 0, Deferred(), lambda: late)
        self.clock.advance(0)
        assert self.failureResultOf(outcome) is late

    def test_cancelling(self) -> None:
        """It is a ``CancelledError``, whatever the work makes of being cancelled."""
        for end in (lambda it: it.errback(ZeroDivisionError()), lambda it: None):
            outcome = with_timeout(self.clock, None, Deferred(end), lambda: "too late")
            outcome.cancel()
            self.failureResultOf(outcome, CancelledError)
        self.outcome.cancel()
        self.failureResultOf(self.outcome, CancelledError)
        assert self.cancelled == [self.pending]


class TooLate(Exception):
    """The time is over."""


class DeadlineTests(SynchronousTestCase):
    """One timer for all."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.deadline = TimeoutQueue(self.clock, 10)
        self.cancelled: list[Deferred] = []
        self.pending: Deferred = Deferred(self.cancelled.append)

    def wait(self, pending: Deferred) -> Deferred:
        return self.deadline.wait(pending, TooLate)

    def assert_quiet(self) -> None:
        """Make sure that the timer, which may stay for the next one, ends by itself."""
        assert len(self.clock.getDelayedCalls()) <= 1
        self.clock.advance(10)
        assert self.clock.getDelayedCalls() == []

    def test_in_time(self) -> None:
        """What comes in time is the outcome, and the time is forgotten."""
        outcome = self.wait(self.pending)
        self.clock.advance(9.9)
        self.assertNoResult(outcome)
        self.pending.callback("result")
        assert self.successResultOf(outcome) == "result"
        self.assert_quiet()

    def test_there_already(self) -> None:
        """What is there already needs no time at all."""
        assert self.successResultOf(self.wait(succeed("result"))) == "result"
        self.assert_quiet()

    def test_failure(self) -> None:
        """A failure in time is the outcome too."""
        outcome = self.wait(self.pending)
        self.pending.errback(ZeroDivisionError())
        self.failureResultOf(outcome, ZeroDivisionError)
        self.assert_quiet()

    def test_too_late(self) -> None:
        """When the time is over, what was waited for is cancelled with that outcome."""
        outcome = self.wait(self.pending)
        self.clock.advance(10)
        self.failureResultOf(outcome, TooLate)
        assert self.cancelled == [self.pending]
        self.assert_quiet()

    def test_cancelled(self) -> None:
        """Who does not want to wait any more cancels what was waited for."""
        outcome = self.wait(self.pending)
        outcome.cancel()
        self.failureResultOf(outcome, CancelledError)
        assert self.cancelled == [self.pending]
        self.assert_quiet()

    def test_failure_of_what_was_cancelled(self) -> None:
        """What goes wrong when nobody waits any more is logged; the rest is no news."""
        stubborn: Deferred = Deferred(lambda it: it.errback(ZeroDivisionError()))
        outcome = self.wait(stubborn)
        outcome.cancel()
        self.failureResultOf(outcome, CancelledError)
        assert len(self.flushLoggedErrors(ZeroDivisionError)) == 1
        proud: Deferred = Deferred(lambda it: it.callback("result"))
        outcome = self.wait(proud)
        self.clock.advance(10)
        self.failureResultOf(outcome, TooLate)
        self.assert_quiet()

    def start(self, count: int) -> list[Deferred]:
        """Let that many wait, each from a second later on."""
        outcomes = []
        for _ in range(count):
            outcomes.append(self.wait(Deferred(self.cancelled.append)))
            self.clock.advance(1)
        return outcomes

    def test_each_has_its_own_time(self) -> None:
        """It is over for one after the other, with no more than one timer."""
        outcomes = self.start(5)
        for late, _ in enumerate(outcomes):
            assert [one.called for one in outcomes] == [
                index < late for index in range(5)
            ]
            assert len(self.clock.getDelayedCalls()) == 1
            self.clock.advance(5 if late == 0 else 1)
        for outcome in outcomes:
            self.failureResultOf(outcome, TooLate)
        self.assert_quiet()

    def test_the_first_one_goes(self) -> None:
        """Those behind it lose no time and gain none."""
        first, second = self.start(2)
        first.cancel()
        self.failureResultOf(first, CancelledError)
        self.clock.advance(8)
        self.assertNoResult(second)
        self.clock.advance(1)
        self.failureResultOf(second, TooLate)
        self.assert_quiet()

    def test_one_more_when_the_time_is_over(self) -> None:
        """Who begins to wait because another one's time is over has all of his own."""
        again: list[Deferred] = []
        first, second = self.start(2)
        first.addErrback(lambda _: again.append(self.wait(self.pending)))
        self.clock.advance(8)
        assert len(again) == 1
        self.clock.advance(1)
        self.failureResultOf(second, TooLate)
        assert len(self.clock.getDelayedCalls()) == 1
        self.clock.advance(8.5)
        self.assertNoResult(again[0])
        self.clock.advance(0.5)
        self.failureResultOf(again[0], TooLate)
        self.assert_quiet()

    def test_all_at_once(self) -> None:
        """Those whose time ends together hear it together, also if one ends another."""
        outcomes = [self.wait(Deferred(self.cancelled.append)) for _ in range(3)]
        outcomes[0].addErrback(lambda _: outcomes[1].cancel())
        self.clock.advance(10)
        self.failureResultOf(outcomes[1], CancelledError)
        self.failureResultOf(outcomes[2], TooLate)
        assert len(self.cancelled) == 3
        self.assert_quiet()
