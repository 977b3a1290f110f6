"""Timers on a monotonic clock, and waiting with a timeout."""

import sys
import time

import pytest
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraftd.cli.programs import channel
from hraftd.clock import boottime_clock, use_monotonic_time
from hraftd.common.timeouts import TimeoutQueue, with_timeout


def test_switching_the_reactor_to_monotonic_time_preserves_pending_timers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Timers that were already scheduled keep their delay."""
    reactor = SelectReactor()
    reactor.seconds = lambda: 1_000_000.0
    fired: list[str] = []
    reactor.callLater(1, fired.append, "earlier")
    now = [50.0]
    monkeypatch.setattr("hraftd.clock.monotonic", lambda: now[0])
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


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has this clock")
def test_boottime_clock_works_if_python_lacks_its_constant(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    before = boottime_clock()()
    monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)
    during = boottime_clock()(), channel.now()
    monkeypatch.undo()
    assert before <= during[0] <= during[1] <= boottime_clock()()


class WithTimeoutTests(SynchronousTestCase):
    """``with_timeout``, with a limit of ten seconds."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.cancelled: list[Deferred] = []
        self.pending: Deferred = Deferred(self.cancelled.append)
        self.outcome = with_timeout(self.clock, 10, self.pending, lambda: "too late")

    def tearDown(self) -> None:
        """No timer is left behind, however the waiting has ended."""
        assert self.clock.getDelayedCalls() == []

    def test_timeout_wrapper_returns_a_result_that_arrives_in_time(self) -> None:
        """So is a result that was already available."""
        self.clock.advance(9.9)
        self.assertNoResult(self.outcome)
        self.pending.callback("result")
        assert self.successResultOf(self.outcome) == "result"
        outcome = with_timeout(self.clock, 10, succeed("result"), lambda: "too late")
        assert self.successResultOf(outcome) == "result"

    def test_timeout_wrapper_propagates_an_error_that_arrives_in_time(self) -> None:
        self.pending.errback(ZeroDivisionError())
        self.failureResultOf(self.outcome, ZeroDivisionError)

    def test_timeout_wrapper_cancels_a_slow_operation_and_returns_the_fallback(
        self,
    ) -> None:
        self.clock.advance(10)
        assert self.successResultOf(self.outcome) == "too late"
        assert self.cancelled == [self.pending]

    def test_timeout_wrapper_fails_if_the_fallback_returns_a_failure(self) -> None:
        self.pending.callback(None)
        late = Failure(ZeroDivisionError())
        outcome = with_timeout(self.clock, 0, Deferred(), lambda: late)
        self.clock.advance(0)
        assert self.failureResultOf(outcome) is late

    def test_cancelling_the_timeout_wrapper_always_raises_cancelled_error(self) -> None:
        """It does not matter how the work reacts to being cancelled."""
        for end in (lambda it: it.errback(ZeroDivisionError()), lambda it: None):
            outcome = with_timeout(self.clock, None, Deferred(end), lambda: "too late")
            outcome.cancel()
            self.failureResultOf(outcome, CancelledError)
        self.outcome.cancel()
        self.failureResultOf(self.outcome, CancelledError)
        assert self.cancelled == [self.pending]


class TooLate(Exception):
    """The timeout has expired."""


class TimeoutQueueTests(SynchronousTestCase):
    """``TimeoutQueue``, which uses one timer for all waiters."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.deadline = TimeoutQueue(self.clock, 10)
        self.cancelled: list[Deferred] = []
        self.pending: Deferred = Deferred(self.cancelled.append)

    def wait(self, pending: Deferred) -> Deferred:
        return self.deadline.wait(pending, TooLate)

    def assert_quiet(self) -> None:
        """Check that the timer, which may be kept for reuse, expires by itself."""
        assert len(self.clock.getDelayedCalls()) <= 1
        self.clock.advance(10)
        assert self.clock.getDelayedCalls() == []

    def test_deadline_queue_returns_a_result_that_arrives_in_time(self) -> None:
        outcome = self.wait(self.pending)
        self.clock.advance(9.9)
        self.assertNoResult(outcome)
        self.pending.callback("result")
        assert self.successResultOf(outcome) == "result"
        self.assert_quiet()

    def test_deadline_queue_returns_an_available_result_immediately(self) -> None:
        assert self.successResultOf(self.wait(succeed("result"))) == "result"
        self.assert_quiet()

    def test_deadline_queue_propagates_a_failure_that_arrives_in_time(self) -> None:
        outcome = self.wait(self.pending)
        self.pending.errback(ZeroDivisionError())
        self.failureResultOf(outcome, ZeroDivisionError)
        self.assert_quiet()

    def test_timeout_cancels_the_operation_and_raises_an_error_to_the_caller(
        self,
    ) -> None:
        outcome = self.wait(self.pending)
        self.clock.advance(10)
        self.failureResultOf(outcome, TooLate)
        assert self.cancelled == [self.pending]
        self.assert_quiet()

    def test_cancelling_the_waiter_cancels_the_underlying_operation(self) -> None:
        outcome = self.wait(self.pending)
        outcome.cancel()
        self.failureResultOf(outcome, CancelledError)
        assert self.cancelled == [self.pending]
        self.assert_quiet()

    def test_error_from_a_cancelled_operation_is_logged(self) -> None:
        """Other outcomes of abandoned work are not logged."""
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
        """Start this many waiters, one second apart."""
        outcomes = []
        for _ in range(count):
            outcomes.append(self.wait(Deferred(self.cancelled.append)))
            self.clock.advance(1)
        return outcomes

    def test_waiters_with_different_deadlines_share_one_timer(self) -> None:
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

    def test_cancelling_the_first_waiter_does_not_affect_later_deadlines(self) -> None:
        first, second = self.start(2)
        first.cancel()
        self.failureResultOf(first, CancelledError)
        self.clock.advance(8)
        self.assertNoResult(second)
        self.clock.advance(1)
        self.failureResultOf(second, TooLate)
        self.assert_quiet()

    def test_wait_started_in_a_timeout_callback_gets_the_full_timeout(self) -> None:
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

    def test_waiters_with_the_same_deadline_time_out_together(self) -> None:
        """They do so even if one of them cancels another."""
        outcomes = [self.wait(Deferred(self.cancelled.append)) for _ in range(3)]
        outcomes[0].addErrback(lambda _: outcomes[1].cancel())
        self.clock.advance(10)
        self.failureResultOf(outcomes[1], CancelledError)
        self.failureResultOf(outcomes[2], TooLate)
        assert len(self.cancelled) == 3
        self.assert_quiet()


def test_extension_too_small_for_the_clock_does_not_postpone_a_timeout() -> None:
    """A rounding error would otherwise restart the timer forever at the same time."""
    clock = Clock()
    # At this time, a float cannot represent a step of 1e-14 s.
    clock.advance(1000)
    extensions = iter([1 + 1e-14, 2.0])
    waiting = with_timeout(clock, 1, Deferred(), lambda: None, extensions.__next__)
    clock.advance(1)
    assert waiting.called
