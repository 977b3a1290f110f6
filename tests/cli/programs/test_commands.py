"""``lock``, ``run`` and ``watch`` as processes, with a real node."""

import os
import signal
import sys
from typing import TYPE_CHECKING

import pytest

from hraftd.client import NotAcquired
from hraftd.client.blocking import Client
from tests.cli import real
from tests.cli.programs.waiting import waiters
from tests.tools.ports import free_port
from tests.tools.processes import Program, until

from . import Job, linux_only, posix_only, python

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.cli.programs.waiting import Hraftd
    from tests.tools.nodes import ProcessCluster


slow = pytest.mark.slow


@pytest.mark.medium
def test_lock_passes_the_fencing_token_to_the_command_and_returns_its_exit_status(
    hraftd: Hraftd, client: Client, job: Job, key: str
) -> None:
    holder = hraftd("lock", key, "--ttl", "10m", "--", *job.line("child"))
    job.wait_for("start")
    assert job.events("token") == [str(client.get(key).index)]
    job.finish()
    assert holder.ended() == 7, "the status with which a finished job exits"
    [line] = holder.lines
    assert line.startswith("hraftd lock: stopping processes that the command left")
    assert (client.get(key), job.running()) == (None, [])


@pytest.mark.medium
def test_run_sets_environment_variables_from_keys(
    hraftd: Hraftd, client: Client, job: Job, key: str
) -> None:
    client.set(f"{key}db/host", "$(ü) %PATH%")
    job.finish()
    assert hraftd("run", "--env", key, "--", *job.line()).ended() == 7
    assert job.events("start") == ["$(ü) %PATH%"]


@slow
@linux_only
def test_wrapped_command_does_not_inherit_the_lc_ctype_that_python_sets(
    address: str, key: str
) -> None:
    line = real.command("lock", key, "--endpoint", address, "--", "/usr/bin/env")
    ran = real.run_line(line, env={})
    names = {variable.partition("=")[0] for variable in ran.stdout.splitlines()}
    assert names == {"HRAFTD_FENCING_TOKEN", "HRAFTD_LOCK"}


@slow
def test_lock_command_and_python_client_locks_are_mutually_exclusive(
    hraftd: Hraftd, client: Client, job: Job, key: str
) -> None:
    with client.lock(key, 60, holder="python") as lock:
        impatient = hraftd("lock", key, "--wait", "0", "--", *job.line())
        assert impatient.ended() == 124
        assert impatient.text.strip().endswith("is held by python")
        hraftd("lock", key, "--", *job.line())
        until(lambda: waiters(client, key), "the command waits")
        assert not job.events("pid")
    assert int(job.wait_for("token")[0]) > lock.token
    with (
        pytest.raises(NotAcquired, match=r"held by process \d+ on"),
        client.lock(key, 60, wait=0),
    ):
        pass


@slow
def test_lock_with_a_limit_shares_a_semaphore_with_python_clients(
    hraftd: Hraftd, client: Client, key: str
) -> None:
    def run(*options: str) -> tuple[int, str]:
        code = "import os; print('slot', os.environ['HRAFTD_SLOT'])"
        ran = hraftd(
            "lock", key, "--wait", "0", *options, "--", sys.executable, "-c", code
        )
        return ran.ended(), ran.text.strip()

    with client.semaphore(key, 2, 60) as first:
        assert run("--limit", "2") == (0, f"slot {1 - first.slot}")
        with client.semaphore(key, 2, 60):
            assert run("--limit", "2")[0] == 124
            status, text = run("--limit", "3")
            assert (status, "--previous-limit 2" in text) == (125, True)
            assert run("--limit", "3", "--previous-limit", "2") == (0, "slot 2")
        assert run()[0] == 125
    assert [run("--limit", "1001")[0], run("--previous-limit", "2")[0]] == [2, 2]


@slow
def test_nested_hraftd_command_accepts_the_lock_environment_variables(
    hraftd: Hraftd, address: str, key: str
) -> None:
    inner = real.command("get", key, "--endpoint", address)
    holder = hraftd("lock", key, "--", *inner)
    assert (holder.ended(), len(holder.lines)) == (0, 1)


@slow
def test_lock_refuses_a_key_without_a_ttl(
    hraftd: Hraftd, client: Client, job: Job, key: str
) -> None:
    client.set(key, "data")
    waiter = hraftd("lock", key, "--", *job.line())
    assert waiter.ended() != 0
    [line] = waiter.lines
    assert repr(key) in line
    assert "TTL" in line


@slow
def test_deleting_the_lock_key_stops_the_wrapped_command(
    hraftd: Hraftd, client: Client, job: Job, key: str
) -> None:
    holder = hraftd("lock", key, "--ttl", "3s", "--", *job.line("child", "stubborn"))
    job.wait_for("start")
    client.delete(key)
    assert (holder.ended(), job.running()) == (123, [])
    [line] = holder.lines
    assert line.endswith("its key was removed; the command was stopped")


@slow
@posix_only
def test_signal_interrupts_waiting_for_a_lock(
    hraftd: Hraftd, client: Client, job: Job, key: str
) -> None:
    with client.lock(key, 600):
        waiter = hraftd("lock", key, "--ttl", "10m", "--", *job.line())
        until(lambda: waiters(client, key), "the command waits")
        waiter.send(signal.SIGTERM)
        assert (waiter.ended(), waiter.text) == (143, "")
        assert waiters(client, key) == []
    assert not job.events("pid")


@slow
@posix_only
def test_lock_forwards_signals_to_the_wrapped_command(
    hraftd: Hraftd, job: Job, key: str
) -> None:
    holder = hraftd("lock", key, "--", *job.line("stubborn"))
    job.wait_for("start")
    names = ["SIGINT", "SIGHUP", "SIGUSR1", "SIGTERM"]
    for count, name in enumerate(names, 1):
        # Signal the whole process group; the job must still receive it only once.
        os.killpg(holder.pid, getattr(signal, name))
        job.wait_for("signal", count)
    job.finish()
    assert (holder.ended(), job.events("signal")) == (7, names)


@pytest.fixture
def terminal() -> Iterator[tuple[int, int]]:
    ends = os.openpty()
    yield ends
    for end in ends:
        os.close(end)


@slow
@linux_only
def test_wrapped_command_reads_the_terminal_and_receives_ctrl_c_once(
    address: str, job: Job, key: str, terminal: tuple[int, int], tmp_path: Path
) -> None:
    keyboard, device = terminal
    login = python(
        "import os, sys; os.login_tty(os.open(sys.argv[1], os.O_RDWR)); "
        "os.execv(sys.argv[2], sys.argv[2:])"
    )
    lock = real.command("lock", key, "--endpoint", address, "--")
    line = [*login, os.ttyname(device), *lock, *job.line("stubborn", "read")]
    holder = Program(tmp_path, line=line)
    holder.launch()
    try:
        os.write(keyboard, b"typed\n")
        assert job.wait_for("read") == ["typed"]
        # Paused, so that a forwarded copy could not merge with the terminal's signal.
        with holder.suspended():
            os.write(keyboard, b"\x03")
            job.wait_for("signal")
        holder.send(signal.SIGTERM)
        until(lambda: "SIGTERM" in job.events("signal"))
        assert job.events("signal") == ["SIGINT", "SIGTERM"]
        holder.send(signal.SIGINT)
        assert job.wait_for("signal", 3)[-1] == "SIGINT"
        job.finish()
        assert holder.ended() == 7
    finally:
        holder.kill()


@slow
@pytest.mark.parametrize("command", ["lock a", "run --env a/"])
def test_exit_status_is_125_if_the_cluster_is_unreachable(
    hraftd: Hraftd, job: Job, command: str
) -> None:
    nowhere = f"localhost:{free_port()}"
    assert hraftd(*command.split(), "--", *job.line(), endpoint=nowhere).ended() == 125
    assert not job.events("pid")


@slow
@pytest.mark.parametrize("command", ["lock", "run --allow-empty --env", "watch"])
def test_exit_status_is_127_if_the_program_is_not_found(
    hraftd: Hraftd, key: str, command: str
) -> None:
    process = hraftd(*command.split(), key, "--", "no-such-program")
    assert process.ended() == 127
    assert process.lines[-1].endswith("no-such-program: command not found")


@slow
def test_run_fails_if_two_keys_map_to_the_same_variable(
    hraftd: Hraftd, client: Client, job: Job, key: str
) -> None:
    client.set(f"{key}db/host", "a")
    client.set(f"{key}db-host", "b")
    runner = hraftd("run", "--env", key, "--", *job.line())
    assert (runner.ended(), job.events("pid")) == (125, [])
    assert "both map to the environment variable DB_HOST" in runner.text


@slow
def test_run_restarts_the_command_only_if_the_variables_change_and_are_valid(
    hraftd: Hraftd, client: Client, job: Job, key: str
) -> None:
    client.set(f"{key}db/host", "a")
    runner = hraftd("run", "--env", key, "--restart", "--", *job.line("child"))
    job.wait_for("start")
    client.set(f"{key}db-host", "collides")
    runner.says(
        "both map to the environment variable DB_HOST; the command will keep running"
    )
    assert len(job.running()) == 2
    # Restore the values that the program already has, then write a burst of changes.
    client.delete(f"{key}db-host")
    for value in "bcd":
        client.set(f"{key}db/host", value)
    assert job.wait_for("start", 2) == ["a", "d"]
    assert len(job.running()) == 2
    job.finish(2)
    assert runner.ended() == 7
    assert runner.text.count("restarting the command because DB_HOST changed") == 1
    assert runner.text.count("hraftd run: stopping processes that the command") == 1


@slow
@posix_only
def test_run_forwards_sighup_and_survives_a_cluster_outage(
    hraftd: Hraftd, processes: ProcessCluster, job: Job
) -> None:
    node = processes.start("node0")
    with Client(node.http) as client:
        client.set("app/db/host", "a")
        line = "run", "--env", "app/", "--restart", "--grace", "0.2", "--debounce", "0"
        runner = hraftd(*line, "--", *job.line("stubborn"), endpoint=node.http)
        job.wait_for("start")
        node.kill()
        runner.send(signal.SIGHUP)
        assert job.wait_for("signal") == ["SIGHUP"]
        node.start()
        client.set("app/db/host", "a")
        assert len(job.running()) == 1
        client.set("app/db/host", "b")
    assert job.wait_for("start", 2) == ["a", "b"]
    assert runner.text.count("restarting") == 1


def start_watch(
    hraftd: Hraftd, client: Client, prefix: str, line: list[str]
) -> real.Process:
    """Start a watch that sees one change at once, however slowly it connects."""
    before = str(client.set(f"{prefix}a", "0"))
    client.set(f"{prefix}a", "1")
    return hraftd("watch", prefix, "--after", before, "--debounce", "0.2", "--", *line)


@slow
@posix_only
def test_watch_reruns_the_command_if_keys_change_while_it_runs(
    hraftd: Hraftd, client: Client, job: Job, key: str
) -> None:
    watcher = start_watch(hraftd, client, key, job.line("exclusive"))
    job.wait_for("start")
    for value in "234":
        client.set(f"{key}a", value)
    job.finish(1)
    job.wait_for("start", 2)
    assert "exited with status 7" in watcher.text
    watcher.ctrl_c()
    assert (watcher.ended(), job.running()) == (0, [])
    assert (len(job.events("start")), job.events("overlap")) == (2, [])


@slow
def test_watch_reruns_the_command_after_a_backup_is_restored(
    hraftd: Hraftd, client: Client, job: Job, key: str, tmp_path: Path
) -> None:
    backup = str(tmp_path / "backup")
    assert hraftd("backup", backup).ended() == 0
    job.finish()
    start_watch(hraftd, client, key, job.line()).says("exited with status 7")
    assert hraftd("restore", backup, "--yes").ended() == 0
    job.wait_for("start", 2)
