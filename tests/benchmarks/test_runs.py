"""The command, the runner, and the processes that they start."""

import json
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from attrs import define, frozen

from benchmarks import __main__ as command_line
from benchmarks.__main__ import main
from benchmarks.loads import GROUPS, MEASUREMENTS, SCENARIOS
from benchmarks.measurements import Measurement, Trial, Turn
from benchmarks.processes import ROOT, Child
from benchmarks.runner import Plan, run_plan, without_missing
from benchmarks.systems import SYSTEMS
from benchmarks.systems.cluster import System
from benchmarks.systems.hraftd import OTHER_CHECKOUT
from benchmarks.wrk import INSTALL
from tests.integration.faulty import children_of
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


@define(eq=False)
class Absent(System):
    def why_missing(self) -> str:
        return "install something"


@define(eq=False)
class Present(System):
    def why_missing(self) -> None:
        """Report that nothing is missing."""

    def version(self) -> str:
        return "1"


@frozen
class Flaky(Measurement):
    """Fails after the first turn."""

    def measure(self, systems: Sequence[System], trial: Trial) -> Iterator[Turn]:
        yield Turn(1, systems[0].name, {"rate": 7.0})
        raise TimeoutError("no leader")


@pytest.mark.medium
def test_failed_measurement_is_recorded_and_the_run_continues(tmp_path: Path) -> None:
    plan = Plan(
        (Flaky("x", "", ("a", "b")), Flaky("y", "", ("b",))),
        (Present("a"), Present("b")),
        Trial(1, tmp_path),
    )
    file = tmp_path / "results.json"
    results = run_plan(plan, ["skipped z"], file, print)
    assert json.loads(file.read_text()) == results.record
    assert (results.contenders("x"), results.contenders("y")) == (["a"], ["b"])
    assert results.record["problems"] == [
        "skipped z",
        "x failed: TimeoutError: no leader",
        "y failed: TimeoutError: no leader",
    ]


def test_systems_and_tools_that_are_not_installed_are_skipped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "which", lambda _: None)
    measurements = (MEASUREMENTS[name] for name in ("post", "disk-hung", "failover"))
    systems = (Absent("etcd"), Absent("not needed"), SYSTEMS["hraftd"])
    left, lines = without_missing(
        Plan(tuple(measurements), systems, Trial(1, tmp_path))
    )
    assert lines == [
        "skipped etcd: install something",
        f"skipped post: {INSTALL}",
        "skipped disk-hung: install strace (Debian: apt-get install strace)",
    ]
    assert [each.name for each in left.measurements] == ["failover"]
    assert [each.name for each in left.systems] == ["hraftd"]


def planned(monkeypatch: pytest.MonkeyPatch, *arguments: str) -> dict[str, list[str]]:
    """Return the systems that a command line would use for each measurement."""
    found = {}

    def record(plan: Plan) -> None:
        for each in plan.measurements:
            found[each.name] = [system.name for system in plan.systems_for(each)]
        raise SystemExit

    monkeypatch.setattr(command_line, "without_missing", record)
    with pytest.raises(SystemExit):
        main(arguments)
    return found


def test_full_run_uses_the_second_checkout_only_for_regression_checks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    found = planned(monkeypatch, "--beside", str(ROOT))
    assert list(found) == [each.name for group in GROUPS.values() for each in group]
    compared = [name for name, systems in found.items() if OTHER_CHECKOUT in systems]
    assert {"post", "gateway-put", "tls"} <= set(compared)
    assert {"get-proxy", "remote-call", "client-get"}.isdisjoint(compared)


def test_second_checkout_is_included_in_every_explicitly_requested_measurement(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    options = ("--systems", "hraftd", "--beside", str(ROOT))
    names = ["txn", *(each.name for each in SCENARIOS["distance"])]
    assert planned(monkeypatch, "distance", "txn", *options) == {
        name: ["hraftd", OTHER_CHECKOUT] for name in names
    }


@pytest.mark.parametrize(
    ("words", "line"),
    [
        (["get", "putt"], "unknown measurement 'putt'; use requests, "),
        (["--systems", "consul"], "unknown system 'consul'; use hraftd, etcd"),
        (["--data", "/nowhere/at/all"], "--data /nowhere/at/all is not a directory"),
        (["--beside", "/nowhere/at/all"], "/nowhere/at/all is not a checkout"),
        (["--report-only", "/nowhere/at/all"], "cannot read results from /nowhere"),
        (["recovery", "--systems", "etcd"], "there is nothing left to measure"),
    ],
)
def test_invalid_arguments_get_a_one_line_error(words: list[str], line: str) -> None:
    """The error lists the valid choices."""
    with pytest.raises(SystemExit) as ended:
        main(words)
    said = str(ended.value)
    assert said.startswith("benchmarks: ")
    assert line in said
    assert "\n" not in said


@pytest.mark.parametrize("words", [["--rounds", "0"], ["--seconds", "x"], ["--fast"]])
def test_invalid_options_are_refused_before_anything_starts(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(words)
    assert ended.value.code == 2
    assert f"{words[0]}" in capsys.readouterr().err.splitlines()[-1]


def test_list_option_shows_every_measurement_name(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["--list"]) == 0
    listed = {line.split()[0] for line in capsys.readouterr().out.splitlines()}
    assert {*GROUPS, *MEASUREMENTS} == listed


def is_alive(pid: int) -> bool:
    """Whether the process is running, and not just waiting to be reaped."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    return text.rpartition(")")[2].split()[0] != "Z"


@pytest.mark.release
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_interrupted_run_stops_all_its_servers(tmp_path: Path, number: int) -> None:
    """Their data is removed too, unless the run is killed with SIGKILL."""
    saved = tmp_path / "output" / "results.json"
    saved.parent.mkdir()
    saved.write_text("an earlier run")
    process = subprocess.Popen(
        [
            *(sys.executable, "-m", "benchmarks", "get", "--systems", "hraftd"),
            *("--seconds", "60", "--data", str(tmp_path)),
            *("--output", str(tmp_path / "output")),
        ],
        cwd=ROOT,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        # A script's background job starts with the signal ignored, and so do its
        # children.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )
    try:
        if shutil.which("wrk") is None:
            pytest.skip(INSTALL)
        # Once its output file exists, the child is a server and no longer a fork of the
        # runner.
        until(lambda: list(tmp_path.glob("hraftd-bench-*/*/log")), "a server")
        [server, *_] = until(lambda: children_of(process.pid), "its process")
        process.send_signal(number)
        process.wait(DEADLINE)
        until(lambda: not is_alive(server), "its end")
    finally:
        process.kill()
        process.wait()
    assert saved.read_text() == "an earlier run"
    if number != signal.SIGKILL:
        assert list(tmp_path.glob("hraftd-bench-*")) == []


@pytest.mark.medium
def test_sigterm_during_server_startup_ends_the_benchmark_run(tmp_path: Path) -> None:
    """It does so even where Python ignores exceptions."""
    code = f"""
import os, signal, sys
from pathlib import Path
from benchmarks.processes import Child
signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
os.register_at_fork(after_in_parent=lambda: signal.raise_signal(signal.SIGTERM))
Child(Path({str(tmp_path)!r}), line=["sleep", "60"]).start()
"""
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, timeout=DEADLINE, check=False
    )
    assert done.returncode == 7


@pytest.mark.medium
def test_cpu_time_and_memory_are_measured_for_the_right_process(tmp_path: Path) -> None:
    code = "import time; x = bytearray(64 << 20)\nwhile True: pass"
    child = Child(tmp_path, line=[sys.executable, "-c", code])
    child.start()
    try:
        until(lambda: child.cpu_seconds() >= 0.2, "some work")
        until(lambda: child.rss_bytes() >= 64 << 20, "some memory")
        assert child.rss_bytes() < 200 << 20
        child.send(signal.SIGSTOP)
        # Once the kernel reports it as stopped, it uses no more CPU time.
        stat = Path(f"/proc/{child.pid}/stat")
        until(lambda: stat.read_text().rpartition(")")[2].split()[0] == "T", "rest")
        before = child.cpu_seconds()
        mine = time.process_time()
        while time.process_time() < mine + 0.05:
            # Keep busy, so that CPU time accrues to any process that can run.
            pass
        assert child.cpu_seconds() == before
        child.send(signal.SIGCONT)
        until(lambda: child.cpu_seconds() > before, "more work")
    finally:
        child.kill()
    assert not child.is_running


@pytest.mark.release
@pytest.mark.skipif(shutil.which("wrk") is None, reason=INSTALL)
def test_minimal_benchmark_run_produces_a_report_that_can_be_regenerated(
    tmp_path: Path,
) -> None:
    output = tmp_path / "output"
    done = subprocess.run(
        [
            *(sys.executable, "-m", "benchmarks", "put", "--systems", "hraftd"),
            *("--rounds", "1", "--beside", str(ROOT)),
            *("--data", str(tmp_path), "--output", str(output)),
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=3 * DEADLINE,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    record = json.loads((output / "results.json").read_text())
    assert record["problems"] == []
    contenders = [turn["contender"] for turn in record["turns"]]
    assert contenders == ["hraftd", OTHER_CHECKOUT, "baseline"]
    assert "Share of POST /key" in done.stdout
    assert list(tmp_path.glob("hraftd-bench-*")) == []

    report = (output / "figures.rst").read_text()
    (output / "figures.rst").unlink()
    assert main(["--report-only", str(output / "results.json")]) == 0
    assert (output / "figures.rst").read_text() == report
