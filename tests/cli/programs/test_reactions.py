"""How often ``run`` and ``watch`` start their program, on a simulated clock."""

import json
import re

import pytest

from hraftd.cli.exit_codes import NOT_ACQUIRED, NOT_FOUND, NOT_RUN
from tests.cli.programs import posix_only
from tests.cli.programs.world import World, world

__all__ = ["world"]

pytestmark = pytest.mark.medium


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


@pytest.mark.parametrize(
    ("names", "summary"),
    [("edcba", "A, B, C, D, E"), ("fedcba", "A, B, C, D, E and 1 more")],
)
def test_restart_names_the_first_few_variables_that_changed(
    world: World, tmp_path, names: str, summary: str
) -> None:
    file = tmp_path / "new.json"
    file.write_text(json.dumps(dict.fromkeys(names, "secret")))
    world.type("set app/x 1")
    world.begin("run --env app/ --restart")
    world.type(f"import '{file}' --prefix app")
    assert world.errors.endswith(f"restarting the command because {summary} changed\n")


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


def test_watch_runs_the_command_after_a_restore_and_reports_its_failure(
    world: World, tmp_path
) -> None:
    assert world.shell.run("watch app/ -- missing").status == NOT_FOUND
    world.begin("watch app/")
    backup = tmp_path / "backup"
    world.type(f"backup '{backup}'", f"restore '{backup}' --yes")
    world.end_program(3)
    assert re.fullmatch("hraftd watch: .*: exited with status 3\n", world.errors)


@posix_only
def test_run_refuses_keys_that_together_exceed_the_systems_limit(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.type("set app/x 1")
    monkeypatch.setattr("hraftd.cli.programs.variables._HEADROOM", 2**62)
    refused = world.shell.run("run --env app -- program")
    assert (refused.status, "too large" in refused.err) == (NOT_RUN, True)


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


def test_run_never_takes_no_keys_for_settings(world: World) -> None:
    world.type("set app/x 1")
    for prefixes in ("--env ap", "--env app --env typo"):
        refused = world.shell.run(f"run {prefixes} -- program")
        assert (refused.status, world.programs) == (NOT_RUN, [])
    world.begin("run --env app --restart")
    world.type("delete app/x")
    assert not world.programs[0].is_stopping
    assert "keep running with the old values" in world.errors
    world.begin("run --env app --allow-empty")
    assert "X" not in world.programs[1].environment


def test_later_prefixes_win(world: World) -> None:
    world.type("set base/a 1", "set base/db-host 1", "set prod/db/host 2")
    world.begin("run --env base --env prod")
    [program] = world.programs
    assert (program.environment["A"], program.environment["DB_HOST"]) == ("1", "2")


def test_locks_are_not_variables_but_what_resembles_them_is(world: World) -> None:
    digest = "d41d8cd98f00b204e9800998ecf8427e  empty.txt"
    world.type(f"set app/sum '{digest}'", "set app/debug on --ttl 1h")
    holders = [
        world.shell.begin(f"lock app/{name} -- program")
        for name in ("migration", "migration", "pool --limit 2")
    ]
    world.settle()
    world.begin("run --env app --restart")
    program = world.programs[-1]
    assert (program.environment["SUM"], program.environment["DEBUG"]) == (digest, "on")
    assert not {"MIGRATION", "POOL", "POOL_SLOTS_0"} & program.environment.keys()
    while not all(holder.outcome.called for holder in holders):
        holding = [it for it in world.programs if it is not program]
        world.end_program(program=next(it for it in holding if not it.ended.called))
    assert not program.is_stopping


def test_program_starts_from_the_cache_while_the_cluster_is_down(
    world: World, tmp_path
) -> None:
    world.type("set base/a 1", "set prod/b 2")
    line = f"run --env base --env prod --restart --cache '{tmp_path / 'cache'}'"
    world.begin(line)
    sites = dict(world.shell.network.sites)
    world.shell.network.sites.clear()
    world.begin(line)
    world.settle(5)
    _, late = world.programs
    assert (late.environment["A"], late.environment["B"]) == ("1", "2")
    world.shell.network.sites.update(sites)
    world.settle(5)
    assert not late.is_stopping
    world.type("set prod/b 3")
    assert late.is_stopping


def test_cache_gives_a_setting_that_resembles_a_lock_but_no_lock(
    world: World, tmp_path
) -> None:
    digest = "d41d8cd98f00b204e9800998ecf8427e  empty.txt"
    world.type(f"set app/sum '{digest}'", "set app/x 1")
    world.shell.begin("lock app/migration --ttl 1h -- program")
    world.settle()
    line = f"run --env app --restart --cache '{tmp_path / 'cache'}'"
    world.begin(line)
    world.shell.network.sites.clear()
    world.begin(line)
    world.settle(5)
    _, early, late = world.programs
    assert late.environment == early.environment
    assert late.environment["SUM"] == digest


def test_watch_ignores_the_neighbours_of_its_prefix_and_says_so(world: World) -> None:
    world.begin("watch app")
    world.type("set apple 1")
    assert world.programs == []
    assert "add --literal" in world.errors
    world.type("set app 1")
    world.end_program()


@pytest.mark.parametrize("options", ["", "--limit 1"])
@pytest.mark.parametrize("is_killed", [False, True])
def test_lock_is_held_for_the_given_time_without_its_process(
    world: World, options: str, is_killed: bool
) -> None:
    line = f"lock job --wait 0 --ttl 3s --hold 30s {options} -- program"
    first = world.shell.begin(line)
    world.settle(5)
    if is_killed:
        world.shell.group.cut("node0")
    else:
        world.end_program()
        assert world.shell.ended(first).status == 0
    line = line.replace("job", "job --endpoint localhost:11001,localhost:11002")
    world.settle(20)
    assert world.shell.run(line).status == NOT_ACQUIRED
    world.settle(6)
    second = world.shell.begin(line)
    world.settle()
    assert len(world.programs) == 2
    for program in world.programs[not is_killed :]:
        world.end_program(program=program)
    assert world.shell.ended(second).status == 0
    if is_killed:
        world.shell.ended(first)


def test_lock_that_has_outlasted_its_hold_is_released_at_once(world: World) -> None:
    holder = world.shell.begin("lock job --hold 3s -- program")
    world.settle(6)
    world.end_program()
    assert world.shell.ended(holder).status == 0
    assert world.shell.run("list").out == ""


@pytest.mark.parametrize("options", ["", "--limit 1"])
@pytest.mark.parametrize("has_started", [False, True])
def test_lock_is_not_held_for_a_program_that_could_not_start(
    world: World, options: str, has_started: bool
) -> None:
    """A program that has run may exit with the same status."""
    holder = world.shell.begin(f"lock job --hold 30s {options} -- program")
    world.settle()
    world.programs[0].has_started = has_started
    world.end_program(127)
    assert world.shell.ended(holder).status == 127
    assert ("job" in world.shell.run("list").out) == has_started
