"""What the supervisor does between starting the guard and starting the program."""

import os
import signal
from functools import partial
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.cli.exit_codes import NOT_FOUND
from hraftd.cli.programs.signals import Signal, Signals
from hraftd.cli.programs.supervisor import Outcome, Supervisor
from tests.tools.processes import DEADLINE

from . import python

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.medium


class Reactor:
    """Queues calls from other threads until the test runs them."""

    def __init__(self) -> None:
        self.calls: SimpleQueue[Callable[[], object]] = SimpleQueue()

    def callFromThread(self, function: Any, *arguments: object) -> None:
        self.calls.put(partial(function, *arguments))


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        ("nothing", Outcome(7)),
        ("signal", Outcome(143)),
        ("stop", Outcome(None)),
        ("deadline", Outcome(None, expired=True)),
    ],
)
def test_program_is_not_started_after_a_signal_a_stop_request_or_the_deadline(
    event: str, expected: Outcome
) -> None:
    reactor = Reactor()
    signals = Signals(reactor)
    # Otherwise the test process would become a subreaper.
    supervisor = Supervisor(reactor, signals, grace=1, keep_leftovers=True)
    outcomes: list[Outcome] = []
    ended = supervisor.start(python("raise SystemExit(7)"), os.environ)
    ended.addCallback(outcomes.append)
    match event:
        case "signal":
            signals.receive(Signal(signal.SIGTERM))
        case "stop":
            supervisor.stop()
        case "deadline":
            supervisor.set_deadline(0, 0)
    while not outcomes:
        reactor.calls.get(timeout=DEADLINE)()
    assert outcomes == [expected]


@pytest.mark.parametrize("exists", [False, True])
def test_program_that_cannot_be_executed_has_not_started(exists: bool) -> None:
    """A program that has run may exit with the same status."""
    reactor = Reactor()
    supervisor = Supervisor(reactor, Signals(reactor), grace=1, keep_leftovers=True)
    line = python(f"raise SystemExit({NOT_FOUND})") if exists else ["no-such-program"]
    outcomes: list[Outcome] = []
    supervisor.start(line, os.environ).addCallback(outcomes.append)
    while not outcomes:
        reactor.calls.get(timeout=DEADLINE)()
    assert (outcomes[0].status, supervisor.has_started) == (NOT_FOUND, exists)
