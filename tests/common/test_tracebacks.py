"""Expected errors lose their tracebacks, but a program's own errors keep theirs."""

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from hraftd.common.tracebacks import clear_traceback, start_coroutine, without_traceback


def failure_after(*kinds):
    """Return the last of some errors, each raised while handling the one before."""

    def fail(remaining):
        try:
            raise remaining[0]
        except Exception:
            return fail(remaining[1:]) if remaining[1:] else Failure()

    return fail(kinds)


def have_tracebacks(error):
    """Return whether an error has a traceback, and each of those that led to it."""
    if error is None:
        return []
    return [error.__traceback__ is not None, *have_tracebacks(error.__context__)]


@pytest.mark.parametrize("is_expected", [False, True])
def test_only_an_expected_failure_loses_its_tracebacks(is_expected):
    failure = failure_after(OSError, ValueError, KeyError)
    assert without_traceback(failure, KeyError if is_expected else OSError) is failure
    assert have_tracebacks(failure.value) == [not is_expected] * 3
    assert (failure.tb is None) == is_expected


def test_error_that_the_caller_is_handling_keeps_its_traceback():
    try:
        raise OSError
    except OSError:
        error = failure_after(ValueError, KeyError).value
        clear_traceback(error)
    assert have_tracebacks(error) == [False, False, True]


def test_clearing_continues_past_an_error_without_a_traceback():
    error = failure_after(OSError, ValueError, KeyError).value
    error.__context__.__traceback__ = None
    clear_traceback(error)
    assert have_tracebacks(error) == [False] * 3


@pytest.mark.parametrize("kind", [CancelledError, KeyError, OSError])
def test_coroutine_keeps_the_traceback_only_of_an_unexpected_error(kind):
    async def wait():
        await awaited

    awaited, failures = Deferred(), []
    start_coroutine(wait(), KeyError).addErrback(failures.append)
    awaited.errback(kind())
    assert have_tracebacks(failures[0].value) == [kind is OSError]
