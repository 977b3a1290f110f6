"""Runs the commands that start programs on a simulated clock, with fake programs."""

import sys
from shlex import quote
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred

from hraftd.cli import dispatch
from hraftd.cli.exit_codes import INTERRUPTED
from hraftd.cli.programs import checks, hooks, lock, program
from hraftd.cli.programs.signals import Signal, Signals
from hraftd.cli.programs.supervisor import Outcome
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import NEWEST_VERSION, RequireVersion
from tests import cli as commands

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping


class FakeProgram:
    """Stands in for the supervisor; the test decides when the program ends."""

    def __init__(self) -> None:
        self.is_stopping = False
        self.has_started = True
        self.ended: Deferred[Outcome] = Deferred()

    def start(self, command: list[str], environment: Mapping[str, str]) -> Deferred:
        self.command = command
        self.environment = environment
        return self.ended

    def stop(self) -> None:
        self.is_stopping = True

    def unshield(self) -> None:
        self.is_stopping = True

    def set_deadline(self, *_: float) -> None:
        """Ignore the deadline of a lock."""

    def expire(self) -> None:
        """Ignore the loss of a lock."""


class World:
    def __init__(self) -> None:
        self.shell = commands.Shell()
        # A whole node does this by itself. Until then, locks have no marks.
        upgrade = encode_command(RequireVersion(NEWEST_VERSION))
        self.shell.group.servers["node0"].propose(upgrade)
        self.programs: list[FakeProgram] = []
        self.running: list[commands.Running] = []
        #: What receives the signals of each command that runs programs.
        self.signals: list[Signals] = []

    def new_program(self, *_: object, **__: object) -> FakeProgram:
        self.programs.append(FakeProgram())
        return self.programs[-1]

    def type(self, *lines: str) -> None:
        for line in lines:
            assert self.shell.run(line).status == 0
        self.settle()

    def begin(self, line: str) -> None:
        line = f"{line} --debounce 1s -- {quote(sys.executable)}"
        self.running.append(self.shell.begin(line))
        self.settle()

    def send(self, number: int) -> None:
        """Send a signal to the latest command that runs programs."""
        self.signals[-1].receive(Signal(number))
        self.settle()

    def status(self) -> int:
        """Return the exit status of the latest command, which must have ended."""
        return self.shell.ended(self.running.pop()).status

    @property
    def errors(self) -> str:
        """What the latest command has written to its standard error."""
        return self.running[-1].screen.err.getvalue()

    def end(self) -> None:
        """Cancel the commands, which would report errors if garbage collected."""
        for running in self.running:
            running.outcome.cancel()
            self.settle()
            assert self.shell.ended(running).status == INTERRUPTED

    def end_program(self, status: int = 0, program: Any = None) -> None:
        (program or self.programs[-1]).ended.callback(Outcome(status))
        self.settle()

    def settle(self, seconds: float = 2) -> None:
        """Advance the clock, by default past the quiet period."""
        clock = self.shell.group.clock
        end = clock.seconds() + seconds
        self.shell.until(lambda: clock.seconds() > end)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    def prepare(name: str, options: Any, screen: Any) -> None:
        dispatch.prepare(name, options, screen)
        reactor = SimpleNamespace(callFromThread=lambda call, *args: call(*args))
        options.signals = Signals(reactor)
        if getattr(options, "command", None):
            world.signals.append(options.signals)

    world = World()
    monkeypatch.setattr(commands, "prepare", prepare)
    for module in (checks, hooks, lock, program):
        monkeypatch.setattr(module, "Supervisor", world.new_program)
    yield world
    world.end()
