"""``python -m hraftd.simulator``."""

import html
import multiprocessing
import os
import re
import shlex
import subprocess
import sys
from itertools import count
from random import Random
from typing import TYPE_CHECKING

import pytest

from hraftd.raft.outbox import Outbox
from hraftd.simulator import __main__ as command
from hraftd.simulator import runs
from hraftd.simulator.version import origin
from hraftd.testing.testbed.faults import KINDS

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.usefixtures("_keep_the_log")


@pytest.mark.medium
def test_successful_run_reports_its_seeds_and_event_counts(
    capsys: pytest.CaptureFixture[str],
) -> None:
    options = "--seed 7 --schedules 2 --seconds 2 --servers 3 --only none"
    assert command.main(options.split()) == 0
    said = capsys.readouterr().out
    assert said.startswith("seeds 7 to 8: nothing wrong in ")
    assert re.search(r"^ +2 schedules in ", said, re.M)
    assert re.search(r"^ +\d+ s of virtual time$", said, re.M)
    for kind in KINDS:
        assert re.search(rf"^ +0 {kind}$", said, re.M), kind
    assert " elected\n" in said


@pytest.fixture
def _unsaved_votes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plant a bug that any schedule finds."""
    monkeypatch.setattr(Outbox, "is_vote_saved", property(lambda _: True))


OPTIONS = [
    *["--seed", "7", "--seconds", "2", "--servers", "3", "--only"],
    "kill,stale leader",
]


@pytest.mark.usefixtures("_unsaved_votes")
def test_failed_schedule_reports_the_error_and_how_to_reproduce_it(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """The requested trace, diagram and page are written despite the failure."""
    trace, diagram = tmp_path / "trace", tmp_path / "diagram.svg"
    page = tmp_path / "page.html"
    files = ["--trace", str(trace), "--diagram", str(diagram), "--page", str(page)]
    assert command.main([*OPTIONS, *files]) == 1
    said = capsys.readouterr()
    assert "InvariantViolated" in said.out
    assert (
        "python -m hraftd.simulator --seed 7 --schedules 1 --seconds 2 --servers 3 "
        "--only 'kill,stale leader' --trace FILE --diagram FILE\n"
    ) in said.out
    assert origin() in said.out
    assert not said.err
    lines = trace.read_text().splitlines()
    assert lines[0] == "seed 7"
    assert "InvariantViolated" in lines[-1]
    # The page and the diagram show the schedule that failed.
    sentence = lines[-1].partition("InvariantViolated: ")[2]
    assert "--seed 7 --schedules 1" in page.read_text("utf-8")
    words = re.findall(r"<text[^>]*>([^<]*)<", diagram.read_text())
    assert f"violated: {sentence}" in html.unescape(" ".join(words))


@pytest.mark.usefixtures("_unsaved_votes")
def test_printed_command_reproduces_the_failure(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert command.main(OPTIONS) == 1
    first = capsys.readouterr().out
    line = next(one for one in first.splitlines() if one.startswith("python -m "))
    words = shlex.split(line.partition(" --trace")[0])[3:]
    assert command.main(words) == 1
    assert capsys.readouterr().out == first


@pytest.mark.skipif(os.name == "nt", reason="Wine loses messages between processes")
@pytest.mark.release
def test_output_does_not_depend_on_the_number_of_workers(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "hraftd.simulator"]
    found = []
    for jobs in ("1", "2"):
        trace, diagram = tmp_path / f"trace{jobs}", tmp_path / f"diagram{jobs}"
        options = ["--seed", "3", "--seconds", "1", "--schedules", "5", "--jobs", jobs]
        files = ["--trace", str(trace), "--diagram", str(diagram)]
        done = subprocess.run(
            [*command, *options, *files], capture_output=True, text=True, check=True
        )
        said = re.sub(r"schedules in .*", "", done.stdout)
        found.append((said, trace.read_text(), diagram.read_text()))
    assert found[0] == found[1]
    assert found[0][1].count("seed ") == 5


@pytest.mark.medium
@pytest.mark.skipif(
    multiprocessing.get_start_method() != "fork",
    reason="worker processes inherit the planted bug only if they are forked",
)
@pytest.mark.usefixtures("_unsaved_votes")
def test_lowest_failing_seed_is_reported(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """It does not matter which worker finishes first."""
    said = []
    for jobs in ("1", "2"):
        assert command.main([*OPTIONS, "--jobs", jobs]) == 1
        said.append(capsys.readouterr().out)
    assert said[0] == said[1]
    assert said[0].startswith("seed 7, ")


@pytest.mark.medium
def test_minutes_option_runs_schedules_until_the_time_is_up(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    # Each reading of the clock advances it by a second.
    moments = count()
    monkeypatch.setattr(runs, "monotonic", lambda: float(next(moments)))
    assert command.main(["--seed", "1", "--seconds", "1", "--minutes", "0.05"]) == 0
    assert capsys.readouterr().out.startswith("seeds 1 to 3: nothing wrong")


@pytest.mark.medium
def test_progress_is_shown_only_on_a_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Progress is shown on a single line, which is updated in place."""
    options = ["--seed", "1", "--seconds", "1", "--schedules", "2"]
    assert command.main(options) == 0
    assert not capsys.readouterr().err
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True, raising=False)
    assert command.main(options) == 0
    said = capsys.readouterr().err
    assert "last seed 1" in said
    assert "last seed 2" in said
    assert "\n" not in said
    assert said.endswith("\r\x1b[K")


def test_interrupted_run_reports_its_progress(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The exit status is 130, as usual after Ctrl-C."""

    def interrupt(*arguments: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(command, "_show_progress", interrupt)
    assert command.main(["--seed", "1", "--seconds", "1"]) == 130
    assert capsys.readouterr().out.startswith("seeds 1 to 1: nothing wrong")


@pytest.mark.medium
def test_run_without_a_seed_picks_a_random_one_and_reports_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    entropy = Random(1)
    monkeypatch.setattr(command, "SystemRandom", lambda: entropy)
    said = set()
    for _ in range(3):
        assert command.main(["--schedules", "1", "--seconds", "1"]) == 0
        said.add(capsys.readouterr().out.split(":")[0])
    assert len(said) > 1


@pytest.mark.parametrize(
    "options",
    [
        "--schedules 0",
        "--schedules 3 --minutes 1",
        "--minutes 0",
        "--jobs 0",
        "--seconds 0.5",
        "--servers none",
        "--only kill,nonsense",
        "--trace no/such/folder",
        "--from 3",
        "--diagram no/such/folder",
        "--unknown",
    ],
)
def test_invalid_options_are_refused_with_a_message(
    options: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        command.main(options.split())
    assert "usage: python -m hraftd.simulator" in capsys.readouterr().err
