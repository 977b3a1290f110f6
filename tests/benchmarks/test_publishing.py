"""Only several complete runs of the same code may replace the published figures."""

import json
import sys
from typing import TYPE_CHECKING

import pytest

from benchmarks.headline import headline
from benchmarks.publishing import LEAST_RUNS, publish
from benchmarks.results import Results
from tests.benchmarks.results import everything

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.medium

OLD_README = "On one machine with\na core.\n"


@pytest.fixture
def runs() -> list[Results]:
    runs = [everything() for _ in range(LEAST_RUNS)]
    for day, run in enumerate(runs, 1):
        run.record["date"] = f"2026-12-0{day}"
    return runs


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    # Drawing the plot takes seconds, and has its own test.
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    (tmp_path / "README.rst").write_text(OLD_README)
    return tmp_path


def test_complete_runs_replace_the_figures(runs: list[Results], root: Path) -> None:
    publish(runs, root)
    folder = root / "docs" / "benchmarks"
    saved = Results(json.loads((folder / "results.json").read_text("utf-8")))
    assert saved.runs == LEAST_RUNS
    assert f":runs: {LEAST_RUNS}" in (folder / "figures.rst").read_text("utf-8")
    assert headline(saved) in (root / "README.rst").read_text("utf-8")


def test_publishing_again_replaces_the_whole_summary(runs, root: Path) -> None:
    readme = root / "README.rst"
    readme.write_text(f"Before.\n\n{OLD_README}\nAfter.\n")
    for _ in range(2):
        publish(runs, root)
    summary = headline(Results.combine(runs))
    assert readme.read_text("utf-8") == f"Before.\n\n{summary}\n\nAfter.\n"


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (lambda runs: runs.pop(), "separate runs are needed"),
        (lambda runs: runs.append(runs[0]), "given twice"),
        (lambda runs: runs[1].record["problems"].append("no leader"), "no leader"),
        (lambda runs: runs[1].record["turns"].clear(), "post was not measured"),
        (lambda runs: runs[1].record["versions"].update(etcd="9"), "different vers"),
    ],
)
def test_unfit_runs_change_nothing(runs, root: Path, spoil, reason: str) -> None:
    spoil(runs)
    with pytest.raises(ValueError, match=reason):
        publish(runs, root)
    assert [file.read_text() for file in root.iterdir()] == [OLD_README]


def test_named_rows_record_their_own_software(runs, root) -> None:
    publish(runs, root)
    for run in runs:
        run.record["versions"] |= {"hraftd": "9.9", "etcd": "8.8"}
        run.record["machine"]["Python"] = "7.7"
        for turn in run.record["turns"]:
            turn["figures"]["rate"] = 7.0
    publish(runs, root, ["grpc"])
    folder = root / "docs" / "benchmarks"
    saved = Results(json.loads((folder / "results.json").read_text("utf-8")))
    assert saved.summary("grpc-put", "hraftd", "rate").highest == 7
    assert saved.summary("post", "hraftd", "rate").lowest == 1000
    page = (folder / "figures.rst").read_text("utf-8")
    assert ":hraftd: 0.4.0" in page
    assert ":measured later (grpc): Python: 7.7; hraftd: 9.9; etcd: 8.8\n" in page
    assert saved.facts_of("grpc-put")["Python"] == "7.7"
    assert saved.facts_of("post").get("Python") != "7.7"
    assert " and 8.8" in (root / "README.rst").read_text("utf-8")


def test_rows_that_are_replaced_again_keep_only_their_latest_facts(runs, root) -> None:
    publish(runs, root)
    for version, names in ("8", ["post"]), ("9", ["grpc"]), ("10", ["requests"]):
        for run in runs:
            run.record["versions"]["hraftd"] = version
        publish(runs, root, names)
    file = root / "docs" / "benchmarks" / "results.json"
    saved = Results(json.loads(file.read_text("utf-8")))
    assert [it["label"] for it in saved.updates] == ["grpc", "requests"]
    assert saved.facts_of("post")["hraftd"] == "10"


@pytest.mark.parametrize("fact", ["processor", "cores", "memory"])
def test_named_rows_from_other_hardware_are_refused(runs, root, fact) -> None:
    publish(runs, root)
    runs[0].record["machine"][fact] = "64"
    with pytest.raises(ValueError, match=f"{fact} differs"):
        publish(runs, root, ["grpc"])
