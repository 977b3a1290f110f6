"""The marker passes correct solutions, and leads from a mistake to its method."""

import sys

import pytest

from hraftd.course.marker import STEPS, Marker
from hraftd.course.program import Program
from hraftd.course.story import draw, tell
from tests.course.mistakes import (
    MISTAKES,
    OTHER,
    REMARKS,
    SOLUTION,
    edited,
    with_mistake,
)
from tests.course.steps import solution_of
from tests.project.pages import text_of


@pytest.fixture
def marker_of(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])

    def marker(source, step):
        (file := tmp_path / "raft.py").write_text(source, "utf-8")
        return Marker(Program(file), step)

    return marker


@pytest.mark.slow
@pytest.mark.parametrize("step", STEPS)
def test_solution_of_a_step_passes_it_and_fails_the_next(marker_of, step):
    marker = marker_of(solution_of(step), step)
    assert (marker.mark(150), marker.remarks) == (None, set())
    if step + 1 in STEPS:
        assert marker_of(solution_of(step), step + 1).mark()


@pytest.mark.slow
@pytest.mark.parametrize("step", STEPS)
def test_solution_in_another_style_passes(marker_of, step):
    assert marker_of(OTHER.read_text("utf-8"), step).mark(60) is None


@pytest.mark.slow
@pytest.mark.parametrize("name", MISTAKES)
def test_mistake_is_told_in_a_short_story(marker_of, name):
    step, rules, method, *_ = MISTAKES[name]
    run = marker_of(with_mistake(name), step).mark()
    assert run.broken.rule in rules.split("|"), tell(run)
    assert len(run.events) < 50
    if run.calm:
        assert method in tell(run).splitlines()[-1]


@pytest.mark.parametrize("words", REMARKS)
def test_safe_mistake_gets_its_remark(marker_of, words):
    marker = marker_of(edited(SOLUTION.read_text("utf-8"), *REMARKS[words]), 3)
    marker.mark(20)
    [remark] = marker.remarks
    assert words in remark


def test_story_has_the_students_output_and_is_the_one_in_the_manual(marker_of):
    source = with_mistake("counts late votes")
    story, _, what, *rest = tell(marker_of(source, 1).mark()).split("\n\n")
    assert all(
        line in text_of("docs/course.rst") for line in [*story.split("\n"), what]
    )
    assert "role='leader'" in rest[0]
    assert rest[-1].startswith("Look at on_vote_response")
    run = marker_of(edited(source, "on_timer", "if ", 'if print("<b>") or '), 1).mark()
    assert tell(run).count("| <b>") == story.count("timer fires")
    assert "| &lt;b&gt;" in draw(run)
