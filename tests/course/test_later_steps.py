"""The examiner's steps 7 and 8, for snapshots and membership."""

import ast
import re

import pytest

from hraftd.course.judging.rules import MissingMethods
from hraftd.course.marking.examiner import STEPS, Run
from hraftd.course.marking.scripts import Script
from hraftd.course.marking.story import draw, tell
from hraftd.course.program import Program
from tests.course.later_mistakes import (
    FULL_SOLUTION,
    MISTAKES,
    REMARKS,
    VARIANTS,
    with_edits,
)
from tests.course.mistakes import SOLUTION, with_mistake


@pytest.mark.release
@pytest.mark.parametrize("step", STEPS)
def test_full_solution_passes(examiner_of, step):
    examiner = examiner_of(with_edits([]), step)
    assert (examiner.mark(300 if step > 6 else 30), examiner.remarks) == (None, set())


@pytest.mark.medium
@pytest.mark.parametrize("step", [7, 8])
def test_full_solution_passes_its_first_calms(examiner_of, step):
    assert examiner_of(with_edits([]), step).mark(21) is None


@pytest.mark.release
@pytest.mark.parametrize("name", VARIANTS)
def test_correct_variant_passes(examiner_of, name):
    step, *edits = VARIANTS[name]
    run = examiner_of(with_edits(edits), step).mark(50)
    assert run is None, tell(run)


@pytest.mark.release
@pytest.mark.parametrize("name", MISTAKES)
def test_mistake_is_told_with_its_rule(examiner_of, name):
    step, words, *edits = MISTAKES[name]
    run = examiner_of(with_edits(edits), step).mark()
    story = " ".join(tell(run).split())
    assert any(phrase in story for phrase in words.split("|")), tell(run)
    assert len(run.events) < 40
    method, advice = edits[0][0], tell(run).splitlines()[-1]
    if method in ("on_install_snapshot", "on_snapshot_response"):
        assert advice.startswith(f"Look at {method}"), tell(run)


@pytest.mark.release
@pytest.mark.parametrize("words", REMARKS)
def test_safe_mistake_gets_its_remark(examiner_of, words):
    step, *edits = REMARKS[words]
    examiner = examiner_of(with_edits(edits), step)
    assert examiner.mark(50) is None
    assert any(words in remark for remark in examiner.remarks)


@pytest.mark.medium
def test_page_shows_snapshots_and_configurations(examiner_of):
    step, _, *edits = MISTAKES["snapshot has the latest configuration"]
    page = draw(examiner_of(with_edits(edits), step).mark())
    assert re.search(r"<i>snapshot through \dt\d</i> <span[^>]*>\dt\d{a,b", page)
    assert re.search(r"(?s)<h1>a saves a snapshot.*<th>Members.*<td>{a,b,c,d}", page)


@pytest.mark.release
def test_long_story_points_out_its_key_events(examiner_of):
    step, _, *edits = MISTAKES["votes only for members"]
    story = tell(examiner_of(with_edits(edits), step).mark())
    numbers = re.search(r"Key events: (.*)[.]", story)[1].split(", ")
    assert len(numbers) <= 5
    assert f"{numbers[-1]}  a is cut off" in story


@pytest.mark.release
@pytest.mark.parametrize(
    "name", ["Snapshot", "InstallSnapshot", "InstallSnapshotResponse", "Configuration"]
)
def test_wrong_import_is_explained(examiner_of, name):
    source = f"{with_edits([])}from hraftd.raft.messages import {name}"
    assert f"Import {name} from hraftd.course.host" in tell(
        examiner_of(source, 8).mark()
    )


def test_unused_namesake_is_not_blamed(examiner_of):
    source = f"{with_mistake('exception')}from hraftd.raft.messages import *"
    assert "hraftd.course.host" not in tell(examiner_of(source, 1).mark())


@pytest.mark.parametrize("step", [7, 8])
def test_assignment_has_the_methods_that_the_examiner_needs(examiner_of, step):
    text = SOLUTION.with_name(f"step{step}.txt").read_text("utf-8")
    methods = re.search(r"(?s)\n(    def .*\"\"\"\n)", text)[1]
    [pasted] = ast.parse(f"class Server:\n{methods}").body
    solution = ast.unparse(ast.parse(FULL_SOLUTION.read_text("utf-8")))
    for method in pasted.body:
        assert ast.unparse(method).splitlines()[0] in solution
    names = [method.name for method in pasted.body]
    without = re.sub(f"def ({'|'.join(names)})", r"def not_\1", with_edits([]))
    with pytest.raises(MissingMethods, match=f"lacks {', '.join(names)}[.]"):
        examiner_of(without, step).mark()


@pytest.mark.usefixtures("examiner_of")  # It restores sys.path.
def test_cluster_without_a_majority_is_not_blamed():
    def strand(director):
        director.play("remove", "a", subject="b")
        director.replicate("a", "c")
        director.play("leave", "c")

    run = Run(Program(FULL_SOLUTION), 8, seed=0, is_strict=True)
    assert not run.play(Script(8, False, strand, {}).play, has_calm=True).broken
