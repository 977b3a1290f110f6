"""Short commands and the main program, each by itself on a virtual clock."""

import inspect
import signal
import sys
from argparse import Namespace
from math import inf
from pathlib import Path
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hraftd.cli.exit_codes import NOT_EXECUTABLE, NOT_FOUND, CommandError
from hraftd.cli.programs import checks, hooks, program
from hraftd.cli.programs.checks import Check, CheckFailed
from hraftd.cli.programs.hooks import check_executable, run_hook
from hraftd.cli.programs.program import Ended, Program
from hraftd.cli.programs.signals import Signal, Signals
from hraftd.cli.programs.supervisor import Outcome
from tests.cli.programs.world import FakeProgram

COMMAND = [sys.executable]


@pytest.fixture
def started(monkeypatch):
    """Return the list of the fake programs that have been started."""
    programs = []

    def new_program(*_, **__):
        programs.append(FakeProgram())
        return programs[-1]

    for module in (checks, hooks, program):
        monkeypatch.setattr(module, "Supervisor", new_program)
    return programs


@pytest.fixture
def options():
    clock = Clock()
    clock.advance(1000)
    signals = Signals(SimpleNamespace(callFromThread=lambda call, *args: call(*args)))
    return Namespace(
        reactor=clock, signals=signals, command=COMMAND, command_timeout=60, grace=1
    )


def outcomes_of(work):
    """Return a list that receives a coroutine's result or exception."""
    outcomes = []
    running = Deferred.fromCoroutine(work)
    running.addErrback(lambda failure: failure.value).addCallback(outcomes.append)
    return outcomes


@pytest.mark.parametrize(
    ("name", "status"),
    [("./data", NOT_EXECUTABLE), ("data", NOT_FOUND), ("./missing", NOT_FOUND)],
)
def test_file_counts_as_found_only_if_it_is_named_by_its_path(
    name, status, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    Path("data").touch()
    with pytest.raises(CommandError) as stopped:
        check_executable(name)
    assert stopped.value.status == status


def test_check_may_use_all_the_time_and_fails_only_once_it_has_stopped(
    options, started
):
    outcomes = outcomes_of(Check(COMMAND, options).wait({}, 8))
    [check] = started
    options.reactor.advance(7)
    assert not check.is_stopping
    options.reactor.advance(1)
    assert (check.is_stopping, outcomes) == (True, [])
    check.ended.callback(Outcome(143))
    [error] = outcomes
    assert isinstance(error, CheckFailed)
    assert str(error).endswith("timed out after 8 s")


def test_last_attempt_of_a_check_gets_a_whole_second(options, started):
    outcomes = outcomes_of(Check(COMMAND, options).wait({}, 0.25))
    started[0].ended.callback(Outcome(1))
    options.reactor.pump([0.125, 0.75])
    started[1].ended.callback(Outcome(0))
    assert outcomes == [None]


@pytest.mark.parametrize(("timeout", "timers"), [(inf, 0), (5, 1)])
def test_hook_leaves_no_timer_behind(options, started, timeout, timers):
    outcomes = outcomes_of(run_hook(COMMAND, options, print, timeout))
    assert len(options.reactor.getDelayedCalls()) == timers
    started[0].ended.callback(Outcome(3))
    assert (outcomes, options.reactor.getDelayedCalls()) == ([Outcome(3)], [])


@pytest.mark.parametrize("cause", ["exit", "signal"])
def test_work_alongside_a_program_ends_with_it(options, started, cause):
    async def work():
        await Deferred()

    running = Program(options, {}, print)
    outcomes = outcomes_of(running.during(work()))
    if cause == "exit":
        started[0].ended.callback(Outcome(0))
    else:
        options.signals.receive(Signal(signal.SIGTERM))
    steps = []

    async def late_work():
        steps.append("begun")

    late = late_work()
    outcomes += outcomes_of(running.during(late))
    assert ([*map(type, outcomes)], steps) == ([Ended, Ended], [])
    assert inspect.getcoroutinestate(late) == inspect.CORO_CLOSED
