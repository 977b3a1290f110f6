"""How often ``run`` and ``watch`` start their program, on a simulated clock."""

from __future__ import annotations

import sys
from shlex import quote
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred

from hraftd.cli.exit_codes import INTERRUPTED, NOT_RUN
from hraftd.cli.programs import lock, run, watch
from hraftd.cli.programs.signals import Signals
from hraftd.cli.programs.supervisor import Outcome
from tests import cli as commands

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

pytestmark = pytest.mark.medium


class FakeProgram:
    """Stands in for the supervisor; the test decides when the program ends."""

    def __init__(self) -> None:
        self.is_stopping = False
        self.ended: Deferred[Outcome] = Deferred()

    def start(self, _: object, environment: Mapping[str, str]) -> Deferred[Outcome]:
        self.environment = environment
        return self.ended

    def stop(self) -> None:
        self.is_stopping = True

    def set_deadline(self, *_: float) -> None:
        """Ignore the deadline of a lock, which these tests never lose."""


class World:
    def __init__(self) -> None:
        self.shell = commands.Shell()
        self.programs: list[FakeProgram] = []
        self.running: list[commands.Running] = []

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

    def end(self) -> None:
        """Cancel the commands, which would report errors if garbage collected."""
        for running in self.running:
            running.outcome.cancel()
            self.settle()
            assert self.shell.ended(running).status == INTERRUPTED

    def end_program(self) -> None:
        self.programs[-1].ended.callback(Outcome(0))
        self.settle()

    def settle(self) -> None:
        """Advance the clock past the quiet period."""
        clock = self.shell.group.clock
        end = clock.seconds() + 2
        self.shell.until(lambda: clock.seconds() > end)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    def prepare(name: str, options: Any, screen: object) -> None:
        options.signals = Signals(None)

    world = World()
    monkeypatch.setattr(commands, "prepare", prepare)
    for module in (lock, run, watch):
        monkeypatch.setattr(module, "Supervisor", world.new_program)
    yield world
    world.end()


def test_run_does_not_restart_the_command_if_the_variables_are_unchanged(
    world: World,
) -> None:
    world.type("set app/x 1")
    world.begin("run --env app/ --restart")
    world.type("set app/x 1")
    world.type("set app/x 2", "set app/x 1")
    world.type("delete app/x", "set app/X 1")
    [program] = world.programs
    assert not program.is_stopping
    world.type("set app/X 2")
    assert program.is_stopping


def test_restarted_program_sees_changes_made_while_it_was_stopping(
    world: World,
) -> None:
    world.type("set app/x 1")
    world.begin("run --env app/ --restart")
    world.type("set app/x 2")
    world.type("set app/x 3")
    world.end_program()
    assert [one.environment["X"] for one in world.programs] == ["1", "3"]
    assert not world.programs[-1].is_stopping


def test_watch_runs_the_command_once_per_burst_of_changes(
    world: World,
) -> None:
    world.begin("watch app/")
    world.type("set other 1")
    assert world.programs == []
    world.type("set app/a 1", "set app/b 1")
    world.end_program()
    assert len(world.programs) == 1
    for value in "234":
        world.type(f"set app/a {value}")
    assert len(world.programs) == 2
    world.end_program()
    world.end_program()
    assert len(world.programs) == 3


def test_program_reads_the_change_that_started_it_despite_a_cut_off_node(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.type("set app/x old")
    world.shell.group.cut("node2")
    world.begin("watch app/")
    world.type("set app/x new")
    for name, value in dict(world.programs[-1].environment).items():
        if name.startswith("HRAFTD_"):
            monkeypatch.setenv(name, value)
    read = world.shell.run("get app/x --endpoint localhost:11002,localhost:11000")
    assert read.out == "new\n"


def test_run_waits_for_a_starting_cluster_until_its_timeout(world: World) -> None:
    world.type("set app/x 1")
    sites = world.shell.network.sites
    site = sites.pop("localhost:11000")
    world.begin("run --env app/ --timeout 60s")
    impatient = world.shell.run("run --env app/ --timeout 5s -- program")
    assert impatient.status == NOT_RUN
    assert "localhost:11000" in impatient.err
    sites["localhost:11000"] = site
    world.settle()
    assert [one.environment["X"] for one in world.programs] == ["1"]
