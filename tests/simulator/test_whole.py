"""
``python -m hraftd.simulator --whole``.

``tests/mutants`` shows that its checks can fail, and ``.ci/run`` runs a larger sample.
"""

import os
import re
import shlex
import subprocess
import sys
from functools import partial
from itertools import product
from pathlib import Path

import pytest

from hraftd.interfaces import Applied
from hraftd.node.gateway.forwarding import Forwarding
from hraftd.simulator import __main__ as command
from hraftd.simulator.runs import run
from hraftd.simulator.whole import situations
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.cluster import Cluster
from hraftd.simulator.whole.faults import KINDS
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.operations.operator import ACTIONS
from hraftd.simulator.whole.schedule import WholeSchedule
from hraftd.simulator.whole.situations import Situation

ROOT = Path(__file__).parent.parent.parent

pytestmark = pytest.mark.usefixtures("_keep_the_log")

not_on_windows = pytest.mark.skipif(os.name == "nt", reason="--whole needs POSIX")

#: Runs the command, and exits if a simulation touches the real network or a thread. The
#: first argument is the seconds that pass between two readings of the system's clocks.
SEALED = """
import itertools, sys, time

readings = itertools.count(2e9, float(sys.argv.pop(1)))
for name in ("time", "monotonic", "perf_counter", "process_time", "clock_gettime"):
    setattr(time, name, lambda *_: next(readings))
gmtime = time.gmtime
time.gmtime = lambda seconds=None: gmtime(time.time() if seconds is None else seconds)

from hraftd.simulator.__main__ import main

def forbid(event, _):
    if event in ("socket.__new__", "socket.getaddrinfo", "_thread.start_new_thread"):
        sys.exit(event)

sys.addaudithook(forbid)
sys.exit(main(sys.argv[1:]))
"""


@pytest.mark.medium
@not_on_windows
def test_successful_run_reports_faults_and_calls(
    capsys: pytest.CaptureFixture[str],
) -> None:
    options = "--whole --seed 1 --schedules 1 --seconds 3 --servers 3 --only none"
    assert command.main(options.split()) == 0
    said = capsys.readouterr().out
    assert said.startswith("seeds 1 to 1: nothing wrong in ")
    for kind in KINDS:
        assert re.search(rf"^ +0 {kind}$", said, re.M), kind
    assert re.search(r"^ +[1-9]\d* Succeeded$", said, re.M)


@pytest.mark.medium
@not_on_windows
def test_long_run_fails_if_a_rare_situation_never_happens(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(situations, "LONG_RUN", 1)
    monkeypatch.setattr(command, "WHOLE_SECONDS", 1.0)
    options = ["--whole", "--seed", "1", "--schedules", "1"]
    assert command.main(options) == 1
    said = capsys.readouterr().out
    zeros = re.findall(r"^ +0 (.+)$", said.partition("rare situations:")[2], re.M)
    assert sorted(re.findall(r"^no schedule had (.+)$", said, re.M)) == zeros
    assert command.main([*options, "--only", "none"]) == 0


@pytest.mark.medium
@not_on_windows
def test_failure_names_the_promise_and_a_command_that_repeats_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def too_high(_: object, applied: Applied) -> Applied:
        return Applied(applied.index + 1000, applied.result)

    monkeypatch.setattr(Forwarding, "_with_own_offset", too_high)
    assert command.main(["--whole", "--seed", "1", "--seconds", "2"]) == 1
    error, repeat, *_ = capsys.readouterr().out.splitlines()
    assert any(f'BrokenPromise: "{promise.value}": ' in error for promise in Promise)
    trace = tmp_path / "trace"
    assert command.main([*shlex.split(repeat)[3:-1], str(trace)]) == 1
    assert capsys.readouterr().out.splitlines()[0] == error
    assert re.search(r'^ +[\d.]+  ! +"', trace.read_text("utf-8"), re.M)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        pytest.param("--whole --only power", "unknown fault", marks=not_on_windows),
        pytest.param("--whole --clock-drift 5", "cannot be used", marks=not_on_windows),
        pytest.param("--whole --only outages,kill", "a theme", marks=not_on_windows),
        ("--only firewall", "unknown fault"),
    ],
)
def test_option_of_the_other_level_is_rejected(
    words: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        command.main(words.split())
    assert message in capsys.readouterr().err


def test_windows_gets_a_clear_message(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "platform", "win32")
    with pytest.raises(SystemExit):
        command.read_options(["--whole"])
    assert "--whole does not work on Windows" in capsys.readouterr().err


@not_on_windows
@pytest.mark.release
def test_trace_is_the_same_in_any_process_and_after_any_other_schedule(
    tmp_path: Path,
) -> None:
    """The processes differ in hashes, memory addresses and the speed of real time."""

    def traces(first: int, tick: str, **variables: str) -> list[str]:
        path = tmp_path / str(first)
        # Both processes end with seed 23, so they share all seeds but the first.
        words = f"--whole --seed {first} --schedules {24 - first} --trace".split()
        done = subprocess.run(
            [sys.executable, "-c", SEALED, tick, *words, str(path)],
            cwd=ROOT,
            env={**os.environ, **variables},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert (done.returncode, done.stderr) == (0, ""), done.stdout
        return re.split(r"^seed \d+\n", path.read_text("utf-8"), flags=re.M)[1:]

    one = traces(20, "0.000001", PYTHONHASHSEED="1")
    other = traces(21, "100", PYTHONHASHSEED="2", PYTHONMALLOC="malloc")
    assert all("the checksum of all traffic" in trace for trace in one)
    # Comparing line by line reports the first difference, which is nearest the cause.
    lines = ("".join(each).splitlines() for each in (one[1:], other))
    for line, other_line in zip(*lines, strict=True):
        assert line == other_line


@not_on_windows
@pytest.mark.release
@pytest.mark.parametrize("kind", [*KINDS, *ACTIONS])
def test_each_fault_and_action_happens_and_is_survived(kind: str) -> None:
    counted = kind if kind in KINDS else f"{kind}: done"
    only = [kind, "lost disk"] if kind == "start old disk" else [kind]
    for seed in range(10):
        result = run(partial(WholeSchedule, seconds=8, servers=3, only=only), seed)
        assert result.failure is None
        if result.seen[counted]:
            return
    pytest.fail(f"no schedule has {counted!r}")


@not_on_windows
@pytest.mark.release
@pytest.mark.parametrize(
    ("theme", "prefix"),
    [
        ("overlaps", "REQUESTS_DURING_"),
        ("interrupted saves", "CRASH_DURING_"),
        ("old disks", "OLD_DISK_"),
        ("restored volumes", "RESTORED_"),
        ("impaired nodes", "IMPAIRED_"),
    ],
)
def test_theme_reaches_its_rare_situations(theme, prefix) -> None:
    missing = [each.value for each in Situation if each.name.startswith(prefix)]
    assert missing
    for seed in range(10):
        result = run(partial(WholeSchedule, seconds=4, servers=3, only=[theme]), seed)
        assert result.failure is None
        if not (missing := [name for name in missing if not result.seen[name]]):
            return
    pytest.fail(f"no schedule has {missing}")


@pytest.mark.medium
@not_on_windows
def test_secure_nodes_serve_and_deny_their_users() -> None:
    result = run(partial(WholeSchedule, seconds=6, only=["secure users"]), 1)
    assert result.failure is None
    assert result.seen["write: 200"]
    assert result.seen["write: 401"] + result.seen["write: 403"]


@not_on_windows
@pytest.mark.release
def test_every_event_that_can_trigger_a_fault_is_announced(monkeypatch) -> None:
    missing, announce = set(Moment), Cluster.announce

    def record(cluster, moment, machine):
        missing.discard(moment)
        announce(cluster, moment, machine)

    monkeypatch.setattr(Cluster, "announce", record)
    themes = "lock holders", "overlaps", "interrupted saves", "transfer", "restore"
    for seed, theme in product(range(4), themes):
        result = run(partial(WholeSchedule, seconds=6, servers=3, only=[theme]), seed)
        assert result.failure is None
        if not missing:
            return
    pytest.fail(f"no schedule has {missing}")
