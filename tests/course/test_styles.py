"""The examiner finds each mistake, and blames no correct variant, in every style."""

import pytest

from hraftd.course.marking.examiner import STEPS
from hraftd.course.marking.story import tell
from tests.course import later_mistakes, mistakes
from tests.course.later_mistakes import VARIANTS, with_edits
from tests.course.steps import solution_of
from tests.course.styles import STYLES

pytestmark = [pytest.mark.release, pytest.mark.parametrize("style", STYLES)]


@pytest.fixture(autouse=True)
def _without_shrinking(monkeypatch):
    monkeypatch.setattr("hraftd.course.marking.examiner._SHRINK_TURNS", 0)


@pytest.mark.parametrize(
    "name", [name for name in mistakes.MISTAKES if not name.startswith("other")]
)
def test_mistake_breaks_its_rule(examiner_of, style, name):
    step, rules, *_ = mistakes.MISTAKES[name]
    run = examiner_of(STYLES[style](mistakes.with_mistake(name)), step).mark()
    assert run.broken.rule in rules.split("|"), run.broken.reason


@pytest.mark.parametrize("name", later_mistakes.MISTAKES)
def test_later_mistake_is_found_without_luck(examiner_of, style, name):
    step, words, *edits = later_mistakes.MISTAKES[name]
    run = examiner_of(STYLES[style](with_edits(edits)), step).mark(histories=0)
    story = " ".join(tell(run).split())
    assert any(phrase in story for phrase in words.split("|")), run.broken.reason


@pytest.mark.parametrize("step", STEPS)
def test_solution_passes(examiner_of, style, step):
    source = with_edits([]) if step > 6 else solution_of(6)
    examiner = examiner_of(STYLES[style](source), step, seed=step)
    assert (examiner.mark(50), examiner.remarks) == (None, set())


@pytest.mark.parametrize("name", VARIANTS)
def test_correct_variant_passes(examiner_of, style, name):
    step, *edits = VARIANTS[name]
    run = examiner_of(STYLES[style](with_edits(edits)), step, seed=1).mark(7)
    assert run is None, tell(run)
