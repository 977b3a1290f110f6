"""``run --validate``, ``--ready`` and ``--one-at-a-time``, and ``present``."""

import signal
import sys
from shlex import quote

import pytest
from twisted.internet.defer import succeed

from hraftd.cli.exit_codes import NOT_FOUND, NOT_RUN, USAGE
from hraftd.cli.programs import checks
from hraftd.cli.programs.supervisor import Outcome
from hraftd.client.mirrors import Mirror
from tests.cli.programs import posix_only
from tests.cli.programs.world import FakeProgram, world

__all__ = ["world"]

pytestmark = pytest.mark.medium

VALIDATE, READY, CHECK = (
    f"--{name} {quote(f'{quote(sys.executable)} {name}')}"
    for name in ("validate", "ready", "check")
)
RUN = "run --env app --restart"
ROLLING = f"{RUN} {VALIDATE} {READY} --ready-timeout 20s --one-at-a-time app/lock"


class FakeCheck(FakeProgram):
    """Judges at once. X=invalid is not valid, and X=unready is never ready."""

    #: Each check that is listed here has that status, or hangs if it is ``None``.
    forced = {}
    #: The kinds of all the checks that have run.
    log = []

    def __init__(self, *_, output, **__):
        super().__init__()
        self._output = output

    def start(self, command, environment):
        kind = command[-1]
        self.log.append(kind)
        bad = {"validate": "invalid", "ready": "unready"}.get(kind, "")
        status = self.forced.get(kind, int(environment.get("X") == bad))
        self._output.write(environment.get("SAYS", "").encode("latin-1"))
        if status is not None:
            self.ended.callback(Outcome(status))
        return self.ended

    def stop(self):
        self.ended.callback(Outcome(143))


@pytest.fixture(autouse=True)
def forced(world, monkeypatch):
    monkeypatch.setattr(checks, "Supervisor", FakeCheck)
    monkeypatch.setattr(FakeCheck, "forced", {})
    monkeypatch.setattr(FakeCheck, "log", [])
    world.type("set app/x 1")
    return FakeCheck.forced


@pytest.fixture
def cache(tmp_path):
    return f"--cache {quote(str(tmp_path / 'cache'))}"


def alive(world):
    return [it for it in world.programs if not it.ended.called]


def values(world):
    return [it.environment["X"] for it in alive(world)]


def stopping(world):
    return [it for it in alive(world) if it.is_stopping]


def finish_stopping(world):
    [program] = stopping(world)
    world.end_program(143, program)


def cached_value(world, cache):
    world.shell.network.sites.clear()
    world.begin(f"run --env app {cache}")
    world.settle(3)
    return world.programs[-1].environment["X"]


def test_invalid_value_reaches_neither_the_program_nor_the_cache(world, cache):
    world.begin(f"{RUN} {VALIDATE} {cache}")
    world.type("set app/x 2")
    finish_stopping(world)
    world.type("set app/x invalid")
    assert (values(world), stopping(world)) == (["2"], [])
    assert "the validation failed" in world.errors
    assert cached_value(world, cache) == "2"


@pytest.mark.parametrize(
    ("output", "ending"),
    [
        ("", "status 1"),
        ("bad\n  caf\xe9\n", "status 1 (bad caf\ufffd)"),
        ("a" * 9_999 + "z" * 500, f"status 1 ({'z' * 500})"),
    ],
    ids=["silent", "short", "long"],
)
def test_failed_check_is_quoted_by_the_end_of_its_output(
    world, monkeypatch, output, ending
):
    monkeypatch.setenv("SAYS", output)
    world.begin(f"{RUN} {VALIDATE}")
    world.type("set app/x invalid")
    assert f"{ending}; the command will keep running" in world.errors


@pytest.mark.parametrize(
    ("check", "bad"),
    [(VALIDATE, "invalid"), (f"{READY} --one-at-a-time app/lock", "unready")],
    ids=["validate", "ready"],
)
def test_value_that_is_set_during_a_restart_waits_for_its_own_check(world, check, bad):
    world.begin(f"{RUN} {check}")
    world.type("set app/x 2")
    world.type(f"set app/x {bad}")
    finish_stopping(world)
    assert values(world) == ["2"]
    assert bool(stopping(world)) == (bad == "unready")


def test_validation_that_hangs_is_stopped_and_repeated(world, forced):
    world.begin(f"{RUN} {VALIDATE} --command-timeout 3s")
    forced["validate"] = None
    world.type("set app/x 2")
    world.settle(3)
    assert "timed out after 3 s" in world.errors
    forced.clear()
    world.settle(6)
    assert stopping(world)


def test_first_start_with_an_invalid_value_needs_old_ones(world, cache):
    fill_cache(world, cache)
    world.type("set app/x invalid")
    for line in (f"{RUN} {VALIDATE}", f"run --env app {VALIDATE} {cache}"):
        assert world.shell.run(f"{line} -- program").status == NOT_RUN
    world.begin(f"{RUN} {VALIDATE} {cache}")
    assert values(world) == ["1"]
    assert "starting with the old values" in world.errors


def fill_cache(world, cache):
    world.begin(f"run --env app {cache}")
    world.end_program()
    assert world.shell.ended(world.running.pop()).status == 0


def test_first_start_validates_the_old_values_too(world, cache, forced):
    fill_cache(world, cache)
    world.type("set app/x 2")
    forced["validate"] = 1
    assert world.shell.run(f"{RUN} {VALIDATE} {cache} -- program").status == NOT_RUN
    assert not alive(world)
    world.type("set app/x 1")
    FakeCheck.log.clear()
    assert world.shell.run(f"{RUN} {VALIDATE} {cache} -- program").status == NOT_RUN
    # The old values are the same, and have just failed.
    assert FakeCheck.log == ["validate"]


def test_first_start_with_old_values_validates_the_new_ones_again(world, cache):
    fill_cache(world, cache)
    world.type("set app/x invalid")
    world.begin(f"{RUN} {VALIDATE} {cache}")
    world.settle()
    assert FakeCheck.log.count("validate") > len(["new", "old"])


def test_failed_validation_is_repeated_with_a_backoff_that_success_resets(
    world, forced
):
    world.begin(f"{RUN} {VALIDATE}")
    for value in "23":
        forced["validate"] = 1
        FakeCheck.log.clear()
        world.type(f"set app/x {value}")
        world.settle(7)
        # Each follows a quiet second, and the pauses are 1, 2 and then 4 seconds.
        assert len(FakeCheck.log) == 3
        forced.clear()
        world.settle(3)
        finish_stopping(world)
        assert values(world) == [value]


def test_readiness_is_checked_often_at_first_and_then_every_second(world, forced):
    forced["ready"] = 1
    world.begin(f"{RUN} {READY}")
    assert len(FakeCheck.log) == len([0, 0.1, 0.3, 0.7, 1.5])
    FakeCheck.log.clear()
    world.settle(4)
    assert len(FakeCheck.log) == 4


@pytest.mark.parametrize("status", [1, None], ids=["fails", "hangs"])
def test_program_that_is_never_ready_keeps_running_and_takes_new_values(
    world, forced, status
):
    forced["ready"] = status
    world.begin(f"{RUN} {READY} --ready-timeout 3s")
    assert "not ready" not in world.errors
    world.settle()
    assert world.errors.endswith("; still waiting\n")
    assert not stopping(world)
    world.type("set app/x 2")
    world.settle()
    assert stopping(world)


def test_program_that_exits_before_it_is_first_ready_ends_the_command(world, forced):
    forced["ready"] = 1
    world.begin(ROLLING)
    world.end_program(7)
    assert (world.errors, world.status(), len(world.programs)) == ("", 7, 1)


@pytest.mark.parametrize("is_stopping", [True, False])
def test_signal_during_a_restart_starts_nothing_and_releases_the_lock(
    world, is_stopping
):
    world.begin(ROLLING)
    world.type("set app/x unready")
    if not is_stopping:
        finish_stopping(world)
    world.send(signal.SIGTERM)
    world.end_program(143)
    assert "old values" not in world.errors
    assert (world.status(), alive(world)) == (143, [])
    assert "app/lock" not in world.shell.run("list").out


def test_rejected_values_get_another_try_after_any_others(world):
    world.begin(f"{RUN} {READY}")
    world.type("set app/x unready")
    finish_stopping(world)
    world.end_program(1)
    world.type("set app/x 1")
    assert not stopping(world)
    world.type("set app/x unready")
    assert stopping(world)


@posix_only
@pytest.mark.parametrize("line", [RUN, "present servers/a host:80"])
def test_signal_to_reload_does_not_end_the_command(world, line):
    world.shell.begin(f"{line} -- {quote(sys.executable)}")
    world.settle()
    world.send(signal.SIGHUP)
    assert (world.signals[-1].ending, stopping(world)) == (None, [])
    world.end_program()


@pytest.mark.parametrize(
    "line",
    [
        f"{RUN} --validate missing -- program",
        f"{RUN} --ready missing -- program",
        "present servers/a host:80 -- missing",
    ],
)
def test_missing_command_is_reported_before_anything_starts(world, line):
    assert (world.shell.run(line).status, world.programs) == (NOT_FOUND, [])


def test_command_without_a_readiness_check_is_not_repeated(world, cache, monkeypatch):
    fill_cache(world, cache)
    world.type("set app/x 2")

    def exit_at_once(program, _, environment):
        program.environment = environment
        return succeed(Outcome(0))

    monkeypatch.setattr(FakeProgram, "start", exit_at_once)
    assert world.shell.run(f"{RUN} {cache} -- program").status == 0
    assert [it.environment["X"] for it in world.programs] == ["1", "2"]


@pytest.mark.parametrize(("value", "final"), [("2", "2"), ("unready", "1")])
def test_slow_boot_gives_the_new_values_a_second_try(
    world, cache, forced, value, final
):
    fill_cache(world, cache)
    world.type(f"set app/x {value}")
    forced["ready"] = 1
    world.begin(f"{ROLLING} {cache}")
    world.settle(20)
    finish_stopping(world)
    assert values(world) == ["1"]
    forced.clear()
    world.settle(3)
    finish_stopping(world)
    assert values(world) == [value]
    world.settle(21)
    if final != value:
        finish_stopping(world)
        world.settle(21)
    assert (values(world), stopping(world)) == ([final], [])


def test_values_that_crash_at_their_second_try_get_no_third(world, cache):
    fill_cache(world, cache)
    world.type("set app/x unready")
    world.begin(f"{RUN} {READY} --ready-timeout 3s {cache}")
    world.settle()
    for _ in range(2):
        finish_stopping(world)
    assert values(world) == ["unready"]
    world.end_program(1)
    assert "restarting it with the old values" in world.errors
    assert (values(world), stopping(world)) == (["1"], [])


@pytest.mark.parametrize("crashes", [False, True])
def test_program_that_is_not_ready_gets_back_its_old_values(world, cache, crashes):
    world.begin(f"{ROLLING} {cache}")
    world.type("set app/x unready")
    finish_stopping(world)
    assert values(world) == ["unready"]
    if crashes:
        world.end_program(1)
    else:
        world.settle(20)
        finish_stopping(world)
    assert "restarting it with the old values" in world.errors
    world.type("set app/x unready")
    assert (values(world), stopping(world)) == (["1"], [])
    assert "app/lock" not in world.shell.run("list").out
    assert cached_value(world, cache) == "1"


def test_old_values_get_their_time_to_be_ready_before_newer_ones_are_tried(
    world, forced
):
    world.begin(f"{RUN} {READY} --ready-timeout 3s")
    forced["ready"] = 1
    world.type("set app/x 2")
    finish_stopping(world)
    world.type("set app/x 3")
    finish_stopping(world)
    assert (values(world), stopping(world)) == (["1"], [])


def test_restarts_take_turns_but_a_first_start_does_not_wait(world, forced):
    for _ in range(2):
        world.begin(ROLLING)
    forced["ready"] = 1
    world.type("set app/x 2")
    finish_stopping(world)
    world.begin(ROLLING)
    assert (sorted(values(world)), stopping(world)) == (["1", "2", "2"], [])
    # The instance that has been waiting goes straight to the latest value.
    world.type("set app/x 3")
    forced.clear()
    world.settle()
    for _ in range(3):
        finish_stopping(world)
    assert (values(world), stopping(world)) == (["3"] * 3, [])


def test_own_lock_causes_no_restart_even_without_a_mark(world, monkeypatch):
    monkeypatch.setattr(Mirror, "skip_locks", lambda _: None)
    for _ in range(2):
        world.begin(ROLLING)
    world.type("set app/x 2")
    for _ in range(2):
        finish_stopping(world)
    assert (values(world), stopping(world)) == (["2", "2"], [])


def test_lock_is_held_until_even_the_old_values_are_ready(world, forced):
    for _ in range(2):
        world.begin(ROLLING.replace("20s", "3s"))
    forced["ready"] = 1
    world.type("set app/x 2")
    finish_stopping(world)
    world.settle(3)
    finish_stopping(world)
    world.settle(20)
    assert (values(world), stopping(world)) == (["1", "1"], [])
    forced.clear()
    world.settle()
    assert stopping(world)


def test_lock_that_was_lost_is_acquired_again_for_the_next_restart(world, forced):
    forced["ready"] = 1
    world.begin(f"{RUN} {READY} --ready-timeout 1s --one-at-a-time lock")
    assert world.errors.endswith("; still waiting\n")
    world.type("set app/x 2")
    finish_stopping(world)
    finish_stopping(world)
    assert "still waiting, and holding the lock until it is" in world.errors
    world.type("set lock other --ttl 1h")
    world.settle(4)
    world.type("set app/x 3")
    assert (world.errors.count("waiting for the lock"), stopping(world)) == (1, [])
    world.type("delete lock")
    assert stopping(world)


def test_lock_that_cannot_be_acquired_is_tried_again(world):
    world.shell.run("set lock permanent")
    world.begin(f"{RUN} {READY} --one-at-a-time lock")
    world.type("set app/x 2")
    assert "cannot acquire the lock 'lock'" in world.errors
    world.type("delete lock")
    assert stopping(world)


@pytest.mark.parametrize("is_ready", [False, True])
def test_cache_follows_a_renamed_key_once_the_program_is_ready(
    world, forced, cache, tmp_path, is_ready
):
    forced["ready"] = int(not is_ready)
    world.begin(f"{RUN} {READY} --ready-timeout 1s {cache}")
    world.type("set app/X 1", "delete app/x")
    assert (tmp_path / "cache").exists() == is_ready
    forced.clear()
    world.settle()
    assert b"app/X" in (tmp_path / "cache").read_bytes()


def test_rollback_does_not_undo_a_rename_in_the_cache(world, cache, tmp_path):
    world.begin(f"{RUN} {READY} {cache}")
    world.type("set app/X 1", "delete app/x")
    world.type("set app/X unready")
    finish_stopping(world)
    world.end_program(1)
    assert b"app/x" not in (tmp_path / "cache").read_bytes()


@pytest.mark.parametrize("line", [f"{RUN} {READY}", f"present a b {CHECK}"])
def test_program_is_checked_only_once_its_process_exists(world, monkeypatch, line):
    def start_slowly(program, *_):
        program.has_started = False
        return program.ended

    monkeypatch.setattr(FakeProgram, "start", start_slowly)
    world.shell.begin(f"{line} -- {quote(sys.executable)}")
    world.settle(0.5)
    assert (len(world.programs), FakeCheck.log) == (1, [])
    world.programs[0].has_started = True
    world.settle(0.1)
    assert FakeCheck.log
    world.end_program()


def test_program_that_exits_while_it_waits_leaves_the_queue(world):
    world.shell.run("set app/lock other --ttl 1h")
    world.begin(ROLLING)
    assert "LOCK" not in world.programs[0].environment
    world.type("set app/x 2")
    assert "waiting for the lock" in world.errors
    world.end_program(7)
    assert world.shell.ended(world.running.pop()).status == 7
    assert "waiting" not in world.shell.run("list").out


@pytest.mark.parametrize(
    "line", [f"{RUN} --one-at-a-time a", f"run --env app {READY}", f"{RUN} --ready ''"]
)
def test_option_that_could_have_no_effect_is_refused(world, line):
    assert world.shell.run(f"{line} -- program").status == USAGE


def begin_present(world, options=""):
    line = f"present servers/a host:80 {options} -- {quote(sys.executable)}"
    running = world.shell.begin(line)
    world.settle()
    return running


def is_present(world):
    return "host:80" in world.shell.run("list servers/").out


def test_key_is_present_while_the_program_passes_its_check(world, forced):
    forced["check"] = 1
    running = begin_present(world, f"{CHECK} --command-timeout 1s")
    for status in (0, 1, 0, None, 0):
        forced["check"] = status
        world.settle(3)
        assert is_present(world) == (status == 0)
    lines = running.screen.err.getvalue().splitlines()
    verbs = [line.split()[2] for line in lines]
    assert verbs == ["cannot", "keeping", "removing", "keeping", "removing", "keeping"]
    world.end_program(7)
    assert (world.shell.ended(running).status, is_present(world)) == (7, False)


def test_program_runs_during_an_outage_and_is_registered_afterwards(world):
    sites = dict(world.shell.network.sites)
    world.shell.network.sites.clear()
    running = begin_present(world)
    assert alive(world)
    world.shell.network.sites.update(sites)
    world.settle(5)
    assert is_present(world)
    world.end_program()
    assert world.shell.ended(running).status == 0


def test_key_is_removed_well_before_the_program_is_stopped(world):
    running = begin_present(world, "--drain 10s")
    world.send(signal.SIGTERM)
    assert (is_present(world), stopping(world)) == (False, [])
    world.settle(10)
    finish_stopping(world)
    assert world.shell.ended(running).status == 143


@pytest.mark.parametrize("absent_for", [0, 6, 11])
def test_drain_counts_from_the_failed_check_that_removed_the_key(
    world, forced, absent_for
):
    running = begin_present(world, f"{CHECK} --drain 10s")
    assert is_present(world)
    forced["check"] = 128 + signal.SIGTERM
    while is_present(world):
        world.settle(0.1)
    world.settle(absent_for)
    world.send(signal.SIGTERM)
    if absent_for < 10:
        world.settle(7 - absent_for)
        assert not stopping(world)
        world.settle(3)
    assert stopping(world)
    finish_stopping(world)
    assert world.shell.ended(running).status == 143


@pytest.mark.parametrize("problem", ["check", "outage"])
def test_program_is_stopped_promptly_if_its_key_is_unset_or_out_of_reach(
    world, forced, problem
):
    forced["check"] = int(problem == "check")
    drain = "1m" if problem == "check" else "0"
    running = begin_present(world, f"{CHECK} --drain {drain}")
    if problem == "outage":
        world.shell.group.cut("node0")
    world.send(signal.SIGTERM)
    # The removal of the key gets three seconds.
    assert bool(stopping(world)) == (problem == "check")
    world.settle()
    finish_stopping(world)
    world.shell.until(lambda: running.outcome.called)
    assert world.shell.ended(running).status == 143


def test_key_that_is_still_being_written_is_drained_too(world):
    world.shell.group.cut("node0")
    running = begin_present(world, "--drain 3s")
    world.send(signal.SIGTERM)
    world.settle()
    assert not stopping(world)
    world.settle(2.5)
    finish_stopping(world)
    world.shell.until(lambda: running.outcome.called)
