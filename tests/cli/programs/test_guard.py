"""The guard process, driven through its pipes as the supervisor drives it."""

import os
import signal
import sys
from queue import Empty
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from hraftd.cli.exit_codes import NOT_EXECUTABLE
from hraftd.cli.programs import guard as guard_module
from hraftd.cli.programs import supervisor
from hraftd.cli.programs.channel import now
from hraftd.cli.programs.supervisor import Outcome
from tests.tools.processes import until

from . import Job, linux_only, posix_only, python

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

pytestmark = pytest.mark.medium

KILLED = 137
TERMINATED = KILLED if sys.platform == "win32" else 143

windows_only = pytest.mark.skipif(sys.platform != "win32", reason="needs Windows")


class Guard:
    def __init__(self) -> None:
        self.process, self.channel = supervisor.spawn_guard()
        assert self.channel.receive() == ["ready"]

    def start(
        self,
        line: Sequence[str],
        grace: float = 100,
        keep_leftovers: bool = False,
        deadline: Any = None,
    ) -> None:
        settings = grace, keep_leftovers, deadline
        self.channel.send("start", line, dict(os.environ), *settings)

    def outcome(self) -> Outcome:
        until(lambda: self.process.poll() is not None, "the guard ends")
        *_, (kind, *fields) = iter(self.channel.receive, None)
        assert kind == "ended"
        return Outcome(*fields)


@pytest.fixture
def guard(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Guard]:
    if getattr(request, "param", None) == "process group":
        # As on macOS, or without /proc.
        patch = "import hraftd.cli.programs.linux as it; it.has_proc = lambda: False"
        code = supervisor._GUARD.replace("from hraftd", f"{patch}; from hraftd")
        monkeypatch.setattr(supervisor, "_GUARD", code)
    guard = Guard()
    yield guard
    guard.channel.close()
    guard.process.kill()
    guard.process.wait()


each_kind_of_tree = pytest.mark.parametrize(
    "guard", ["native", pytest.param("process group", marks=linux_only)], indirect=True
)


@each_kind_of_tree
def test_child_processes_are_stopped_before_the_exit_is_reported(
    guard: Guard, job: Job
) -> None:
    job.finish()
    guard.start(job.line("child"))
    assert guard.outcome() == Outcome(7)
    assert (len(job.events("pid")), job.running()) == (2, [])


def test_keep_leftovers_option_leaves_child_processes_running(
    guard: Guard, job: Job
) -> None:
    job.finish()
    guard.start(job.line("child"), keep_leftovers=True)
    assert guard.outcome() == Outcome(7)
    assert len(job.running()) == 1


@linux_only
def test_a_daemon_is_killed_after_the_grace_period(guard: Guard, job: Job) -> None:
    job.finish()
    guard.start(job.line("daemon"), grace=0.05)
    assert guard.outcome() == Outcome(7)
    assert (len(job.events("pid")), job.running()) == (2, [])


@each_kind_of_tree
def test_stop_terminates_the_process_tree(guard: Guard, job: Job) -> None:
    guard.start(job.line("child"))
    job.wait_for("start")
    guard.channel.send("stop")
    assert (guard.outcome(), job.running()) == (Outcome(TERMINATED), [])


@each_kind_of_tree
def test_the_process_tree_is_terminated_when_hraftd_dies(
    guard: Guard, job: Job
) -> None:
    guard.start(job.line("child"))
    job.wait_for("start")
    guard.channel.close()
    assert (guard.outcome(), job.running()) == (Outcome(TERMINATED), [])


@each_kind_of_tree
def test_program_that_ignores_sigterm_is_killed_at_the_deadline(
    guard: Guard, job: Job
) -> None:
    guard.start(job.line("child", "stubborn"), deadline=[now() + 100] * 2)
    job.wait_for("start")
    guard.channel.send("deadline", now() + 0.05, now() + 0.1)
    assert (guard.outcome(), job.running()) == (Outcome(KILLED, expired=True), [])


@posix_only
def test_program_gets_sigterm_at_the_deadline_and_a_late_extension_is_ignored(
    guard: Guard, job: Job
) -> None:
    guard.start(job.line("stubborn"))
    job.wait_for("start")
    guard.channel.send("deadline", now(), now() + 100)
    assert job.wait_for("signal") == ["SIGTERM"]
    guard.channel.send("deadline", now() + 200, now() + 300)
    job.finish()
    assert guard.outcome() == Outcome(7, expired=True)
    assert job.events("signal") == ["SIGTERM"]


def test_program_is_not_started_after_its_deadline(guard: Guard, job: Job) -> None:
    guard.start(job.line(), deadline=[now(), now() + 100])
    assert guard.outcome() == Outcome(None, expired=True)


@posix_only
def test_exit_status_of_a_killed_program_is_128_plus_the_signal(
    guard: Guard, job: Job
) -> None:
    guard.start(job.line())
    job.wait_for("start")
    guard.channel.send("signal", signal.SIGHUP, False)
    assert guard.outcome() == Outcome(129)


@posix_only
def test_ctrl_c_is_forwarded_to_a_program_in_another_process_group(
    guard: Guard, job: Job
) -> None:
    code = "import os, sys; os.setpgid(0, 0); os.execv(sys.argv[1], sys.argv[1:])"
    guard.start([*python(code), *job.line("stubborn")])
    job.wait_for("start")
    guard.channel.send("signal", signal.SIGINT, True)
    assert job.wait_for("signal") == ["SIGINT"]


@posix_only
def test_the_program_does_not_inherit_pythons_ignored_sigpipe(guard: Guard) -> None:
    guard.start(["sh", "-c", "kill -PIPE $$"])
    assert guard.outcome() == Outcome(141)


def test_exit_status_is_127_if_the_program_is_not_found(guard: Guard) -> None:
    guard.start(["no-such-program"])
    assert guard.outcome() == Outcome(127, error="command not found")


@posix_only
def test_exit_status_is_126_if_the_file_is_not_executable(guard: Guard) -> None:
    guard.start([__file__])
    assert guard.outcome() == Outcome(126, error="Permission denied")


@linux_only
@pytest.mark.parametrize(
    ("shebang", "reason"),
    [
        ("/bin/sh\r", "Windows line endings"),
        ("/usr/bin/env sh\r", "Windows line endings"),
        ("/no/such/shell -e", "its interpreter '/no/such/shell' was not found"),
    ],
)
def test_a_script_with_a_bad_shebang_is_not_reported_as_missing(
    guard: Guard, tmp_path: Path, shebang: str, reason: str
) -> None:
    script = tmp_path / "script"
    script.write_text(f"#!{shebang}\ntrue\n")
    script.chmod(0o755)
    guard.start([str(script)])
    outcome = guard.outcome()
    assert outcome.status == NOT_EXECUTABLE
    assert reason in str(outcome.error)


def test_process_that_cannot_be_killed_is_reported_once_and_polled_slowly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = Clock()
    events = [["exited", 0, None]]

    def next_event(timeout: float) -> object:
        if events:
            return events.pop()
        clock.advance(timeout)
        raise Empty

    monkeypatch.setattr(guard_module, "now", clock.seconds)
    monkeypatch.setattr(guard_module, "Thread", Mock())
    monkeypatch.setattr(guard_module, "SimpleQueue", lambda: Mock(get=next_event))
    channel, tree, kills = Mock(), Mock(), []
    grace, survives_for = 10, 100
    tree.pids.return_value = [42]
    tree.is_empty.side_effect = lambda: clock.seconds() > survives_for
    tree.kill.side_effect = lambda: kills.append(clock.seconds())
    guard_module.Guard(channel, tree, grace, False).run(["job"], {}, None)
    assert [call.args for call in channel.send.call_args_list[1:]] == [
        ("notice", "stopping processes that the command left running (PID 42)"),
        ("notice", "waiting for processes that cannot be killed (PID 42)"),
        ("ended", 0, False, None),
    ]
    # The kill may be late by the shortest polling interval, which is 0.01 s.
    assert kills[0] == pytest.approx(grace, abs=0.011)
    # Polling slows to four times a second, so there are a little over 400 polls.
    assert tree.is_empty.call_count < 500


@posix_only
def test_a_script_without_a_shebang_runs_in_sh(guard: Guard, tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("test \"$1\" = '$(exit) *' && exit 9\n")
    script.chmod(0o755)
    guard.start([str(script), "$(exit) *"])
    assert guard.outcome() == Outcome(9)


def test_arguments_do_not_pass_through_a_shell(guard: Guard, tmp_path: Path) -> None:
    text, out = '$HOME %PATH% "a b" & *', tmp_path / "out"
    code = "import sys; open(sys.argv[1], 'w').write(sys.argv[2])"
    guard.start([*python(code), str(out), text])
    assert (guard.outcome(), out.read_text()) == (Outcome(0), text)


@windows_only
@pytest.mark.parametrize(("argument", "status"), [("plain", 5), ("%DB_HOST%", 126)])
def test_batch_file_is_not_run_with_unsafe_arguments(
    guard: Guard, tmp_path: Path, argument: str, status: int
) -> None:
    (tmp_path / "job.cmd").write_text("@exit 5\n")
    guard.start([str(tmp_path / "job.cmd"), argument])
    assert guard.outcome().status == status


@windows_only
def test_killing_the_guard_terminates_its_windows_job_object(
    guard: Guard, job: Job
) -> None:
    guard.start(job.line("child"))
    job.wait_for("start")
    guard.process.kill()
    until(lambda: not job.running(), "the tree is gone")
