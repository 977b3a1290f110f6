"""Bursts of changes, on a clock that the tests advance."""

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.cli.programs.debounce import Debouncer


class DebouncerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.changes = Debouncer(self.clock, 2)

    def wait(self) -> Deferred[None]:
        return Deferred.fromCoroutine(self.changes.wait())

    def change_each_second(self, count: int) -> None:
        for _ in range(count):
            self.changes.record()
            self.clock.advance(1)

    def test_debouncer_fires_after_a_quiet_period(self) -> None:
        waiting = self.wait()
        self.change_each_second(5)
        self.assertNoResult(waiting)
        self.clock.advance(1)
        self.successResultOf(waiting)

    def test_debouncer_eventually_fires_despite_continuous_changes(self) -> None:
        waiting = self.wait()
        self.change_each_second(20)
        self.successResultOf(waiting)

    def test_changes_during_a_run_trigger_exactly_one_more_run(self) -> None:
        for _ in range(3):
            self.changes.record()
            self.clock.advance(60)
        self.successResultOf(self.wait())
        waiting = self.wait()
        self.clock.advance(60)
        self.assertNoResult(waiting)
