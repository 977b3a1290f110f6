"""However a wait with a timeout ends, it leaves no timer and no reference cycle."""

import weakref

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from hraftd.common.timeouts import with_timeout


class StrictClock(Clock):
    """Refuses a negative delay, as a reactor does."""

    def callLater(self, delay, *arguments):
        assert delay >= 0
        return super().callLater(delay, *arguments)


class Fallback:
    def __call__(self):
        return "too late"


@pytest.mark.parametrize(
    ("seconds", "extended", "expiry"),
    [(-1, None, 0), (2, None, 2), (2, 1, 2), (2, 2, 2), (2, 5, 5)],
)
def test_wait_expires_after_the_longer_of_its_timeouts(seconds, extended, expiry):
    clock, ended = StrictClock(), []
    extension = None if extended is None else lambda: extended
    waiting = with_timeout(clock, seconds, Deferred(), Fallback(), extension)
    waiting.addCallback(lambda _: ended.append(clock.seconds()))
    clock.pump([0] + [1] * 10)
    assert ended == [expiry]


@pytest.mark.parametrize("ending", ["result", "timeout", "cancellation"])
def test_ended_wait_is_freed_without_the_cycle_collector(ending):
    clock, pending, fallback, outcomes = Clock(), Deferred(), Fallback(), []
    reference = weakref.ref(fallback)
    waiting = with_timeout(clock, 1, pending, fallback)
    waiting.addErrback(lambda failure: failure.type).addCallback(outcomes.append)
    match ending:
        case "result":
            pending.callback("result")
            assert outcomes == ["result"]
        case "timeout":
            clock.advance(1)
            assert outcomes == ["too late"]
        case "cancellation":
            waiting.cancel()
            assert outcomes == [CancelledError]
    assert pending.called
    assert not clock.getDelayedCalls()
    del waiting, pending, fallback
    assert reference() is None


def test_error_that_comes_too_late_loses_its_traceback():
    errors = []

    async def operation():
        try:
            await Deferred()
        except CancelledError:
            errors.append(OSError())
        raise errors[0]

    clock = Clock()
    with_timeout(clock, 1, Deferred.fromCoroutine(operation()), Fallback())
    clock.advance(1)
    assert errors[0].__traceback__ is None
