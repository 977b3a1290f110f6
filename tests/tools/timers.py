"""A check that no timers are left at the end of a test."""

from typing import TYPE_CHECKING

from hraftd.common.timeouts import TimeoutQueue

if TYPE_CHECKING:
    from twisted.internet.task import Clock


def assert_quiet(clock: Clock) -> None:
    """
    Check that no timer is left on a clock.

    The timer of an empty :class:`~hraftd.common.timeouts.TimeoutQueue` is allowed,
    because it is kept for the next request and expires by itself.
    """
    for call in clock.getDelayedCalls():
        deadline = getattr(call.func, "__self__", None)
        assert isinstance(deadline, TimeoutQueue), call
        assert not deadline._waiting, call
