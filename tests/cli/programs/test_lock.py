"""What ``hraftd lock`` says before it starts its command, with a node in memory."""

from io import StringIO
from logging import getLogger
from unittest.mock import AsyncMock, Mock

import pytest
from twisted.internet.defer import Deferred

from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.exit_codes import LOCK_LOST, USAGE, CommandError
from hraftd.cli.output import Screen
from hraftd.cli.programs.lock import run_locked
from hraftd.client import Refused
from tests.client.real_world import RealWorld, take


@pytest.fixture
def world(monkeypatch):
    # The command adds a handler for the rest of its process's life.
    monkeypatch.setattr(getLogger("hraftd.client"), "handlers", [])
    return RealWorld()


def begin(world, line):
    """Start the command, and return its outcome and its standard error."""
    options = read_options("lock", [*line.split(), "--", "unused"])
    options.signals = Mock(interruptible=Deferred.fromCoroutine)
    options.reactor = world.clock
    screen = Screen(StringIO(), StringIO())
    outcome = Deferred.fromCoroutine(run_locked(world.client, options, screen))
    world.pass_time(0.1)
    return outcome, screen.err


@pytest.mark.parametrize(
    ("line", "limit", "outer", "is_warned"),
    [
        ("job", 0, "job", True),
        ("job", 0, "other", False),
        ("job --wait 5", 0, "job", False),
        ("job --limit 1", 1, "job", True),
        ("job --limit 2", 2, "job", False),
    ],
)
def test_nested_command_is_warned_if_it_must_wait_for_the_outer_one(
    world, line, limit, outer, is_warned, monkeypatch
):
    monkeypatch.setenv("HRAFTD_LOCK", outer)
    slots = [world.other.semaphore("job", limit, 60) for _ in range(limit)]
    for held in slots or [world.other.lock("job", 60)]:
        take(world, held)
    outcome, err = begin(world, line)
    assert not outcome.called
    assert ("not reentrant" in err.getvalue()) == is_warned


def test_key_without_a_ttl_is_refused(world):
    world.result_of(world.other.set("job", "data"))
    with pytest.raises(Refused, match="no TTL"):
        world.result_of(begin(world, "job")[0])


def test_previous_limit_requires_a_limit(world):
    with pytest.raises(CommandError, match="requires --limit") as stop:
        world.result_of(begin(world, "job --previous-limit 2")[0])
    assert stop.value.status == USAGE


@pytest.fixture
def supervisor(world, monkeypatch):
    """Replace the supervisor with one whose command ends at once."""
    supervisor = Mock(start=AsyncMock(return_value=Mock(expired=False)))
    monkeypatch.setattr(
        "hraftd.cli.programs.lock.Supervisor", lambda *_, **__: supervisor
    )
    monkeypatch.setattr("hraftd.cli.programs.lock.now", world.clock.seconds)
    return supervisor


@pytest.mark.parametrize(("line", "slot"), [("job", None), ("job --limit 1", "0")])
def test_only_a_semaphore_tells_the_command_its_slot(
    world, supervisor, line, slot, monkeypatch
):
    monkeypatch.setenv("HRAFTD_SLOT", "7")
    world.result_of(begin(world, line)[0])
    _, variables = supervisor.start.call_args.args
    assert variables.get("HRAFTD_SLOT") == slot
    assert variables["HRAFTD_LOCK"] == "job"


@pytest.mark.parametrize("line", ["job", "job --hold 1m", "job --limit 2"])
def test_loss_that_only_the_release_finds_sets_the_status(
    world, supervisor, line, monkeypatch, capsys
):
    monkeypatch.setattr(getLogger("hraftd.client"), "propagate", False)
    command = Deferred()
    supervisor.start = lambda *_: command
    outcome, _ = begin(world, line)
    world.result_of(world.other.delete_prefix("job/"))
    world.result_of(world.other.delete("job"))
    command.callback(Mock(expired=False))
    with pytest.raises(CommandError, match="had already ended") as stop:
        world.result_of(outcome)
    assert stop.value.status == LOCK_LOST
    # The client does not report the loss a second time.
    assert capsys.readouterr().err == ""


def test_renewals_keep_the_deadline_of_the_command_ahead(world, supervisor):
    ttl = 6
    command = Deferred()
    supervisor.start = lambda *_: command
    outcome, _ = begin(world, f"job --ttl {ttl}")
    for _ in range(2 * ttl):
        world.pass_time(1)
        warn_at, kill_at = supervisor.set_deadline.call_args.args
        assert world.clock.seconds() < warn_at < kill_at < world.clock.seconds() + ttl
    command.callback(Mock(expired=False))
    world.result_of(outcome)


@pytest.mark.parametrize("is_renewed", [False, True])
def test_command_waits_while_a_slowly_acquired_lock_is_about_to_expire(
    world, supervisor, is_renewed, monkeypatch
):
    lock = AsyncMock(is_held=True, _held=Mock(seconds_left=lambda: 0.1), lost=Deferred)
    lock.name = "job"
    monkeypatch.setattr("hraftd.cli.programs.lock._new_lock", lambda *_: lock)
    outcome, _ = begin(world, "job --ttl 6")
    assert not supervisor.start.called
    if is_renewed:
        lock._held.seconds_left = lambda: 5
    else:
        lock.is_held = False
    world.result_of(outcome)
