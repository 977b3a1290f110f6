"""The figures in the documentation match the saved run."""

import json

import pytest

from benchmarks.headline import headline
from benchmarks.loads import GROUPS
from benchmarks.report import as_rst
from benchmarks.results import Results
from tests.project.pages import ROOT

DOCS = ROOT / "docs" / "benchmarks"

HINT = "run python -m benchmarks --report-only docs/benchmarks/results.json"

#: The groups that have been added since the figures were published.
NEW_GROUPS: tuple[str, ...] = ()


@pytest.fixture
def saved() -> Results:
    return Results(json.loads((DOCS / "results.json").read_text("utf-8")))


def test_published_results_cover_every_group_and_are_free_of_errors(
    saved: Results,
) -> None:
    """A new row has no figures until the next publication, which requires them all."""
    assert saved.record["problems"] == []
    assert saved.runs >= 3
    for name, group in GROUPS.items():
        is_published = any(saved.contenders(each.name) for each in group)
        assert is_published != (name in NEW_GROUPS), name


@pytest.mark.medium
def test_published_tables_match_the_saved_results(saved: Results) -> None:
    assert (DOCS / "figures.rst").read_text("utf-8") == as_rst(saved), HINT


def test_performance_summary_in_the_readme_matches_the_saved_results(
    saved: Results,
) -> None:
    assert headline(saved) in (ROOT / "README.rst").read_text("utf-8"), HINT
