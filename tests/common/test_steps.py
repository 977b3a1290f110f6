"""Computations that run in steps."""

from inspect import GEN_CLOSED, getgeneratorstate

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from hraftd.common.steps import run_in_steps


def test_cancelled_computation_frees_its_variables_at_once():
    steps = (None for _ in range(2))
    running = Deferred.fromCoroutine(run_in_steps(steps, Clock().callLater))
    running.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert getgeneratorstate(steps) == GEN_CLOSED
