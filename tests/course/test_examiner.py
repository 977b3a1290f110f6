"""The examiner passes correct solutions, and leads from a mistake to its method."""

import gc
from itertools import chain, repeat

import pytest

from hraftd.course.judging.rules import READ_STEP
from hraftd.course.marking.story import draw, tell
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

STEPS = range(1, READ_STEP + 1)


@pytest.mark.release
@pytest.mark.parametrize("step", STEPS)
def test_solution_of_a_step_passes_it_and_fails_the_next(examiner_of, step):
    examiner = examiner_of(solution_of(step), step)
    assert (examiner.mark(150), examiner.remarks) == (None, set())
    if step + 1 in STEPS:
        assert examiner_of(solution_of(step), step + 1).mark()


@pytest.mark.release
@pytest.mark.parametrize("step", STEPS)
def test_solution_in_another_style_passes(examiner_of, step):
    assert examiner_of(OTHER.read_text("utf-8"), step).mark(60) is None


@pytest.mark.release
@pytest.mark.parametrize("name", MISTAKES)
def test_mistake_is_told_in_a_short_story(examiner_of, name):
    step, rules, method, *_ = MISTAKES[name]
    run = examiner_of(with_mistake(name), step).mark()
    assert run.broken.rule in rules.split("|"), tell(run)
    assert len(run.events) < 50
    if run.calm_start:
        assert method in tell(run).splitlines()[-1]


@pytest.mark.medium
@pytest.mark.parametrize("words", REMARKS)
def test_safe_mistake_gets_its_remark(examiner_of, words):
    examiner = examiner_of(edited(SOLUTION.read_text("utf-8"), *REMARKS[words]), 3)
    examiner.mark(20)
    [remark] = examiner.remarks
    assert words in remark


def test_remark_names_only_a_method_that_exists(examiner_of):
    source = edited(SOLUTION.read_text("utf-8"), *REMARKS["keeps its heartbeat timer"])
    for name, ending in ("observe_term", " (observe_term)"), ("step_down", ""):
        examiner = examiner_of(source.replace("observe_term", name), 3)
        examiner.mark(1)
        assert examiner.remarks == {
            f"a deposed leader keeps its heartbeat timer{ending}"
        }


@pytest.mark.medium
def test_seed_chooses_the_histories(examiner_of):
    source = with_mistake("vote not saved")
    stories = [tell(examiner_of(source, 1, seed).mark()) for seed in (1, 2, 3, 1)]
    assert stories[0] == stories[-1]
    assert len(set(stories)) > 1


@pytest.mark.medium
def test_story_has_the_students_output_and_is_the_one_in_the_manual(examiner_of):
    source = with_mistake("counts late votes")
    story, _, what, *rest = tell(examiner_of(source, 1).mark()).split("\n\n")
    assert all(
        line in text_of("docs/learning/course.rst")
        for line in [*story.split("\n"), what]
    )
    assert "role='leader'" in rest[0]
    assert rest[-1].startswith("Look at on_vote_response")
    run = examiner_of(
        edited(source, "on_timer", "if ", 'if print("<b>") or '), 1
    ).mark()
    assert tell(run).count("| <b>") == story.count("timer fires")
    assert "| &lt;b&gt;" in draw(run)


def test_story_shows_a_set_in_a_fixed_order(examiner_of):
    names = [*"abcdefgh"]
    source = edited(
        with_mistake("counts late votes"),
        "on_timer",
        "if ",
        f"if setattr(self, 'names', set({names})) or ",
    )
    story = " ".join(tell(examiner_of(source, 1).mark()).split())
    assert f"names={{{', '.join(map(repr, names))}}}" in story


#: The examiner's seventh history is the first that ends without faults.
UNTIL_FIRST_CALM = 7

DATACLASS = """
from __future__ import annotations
import pickle, typing
from dataclasses import KW_ONLY, InitVar, dataclass

@dataclass
class Progress:
    BATCH: typing.ClassVar[int] = 8
    last: InitVar[int]
    _: KW_ONLY
    previous: Progress | None = None
"""

#: Makes the model solution count ticks of 0.01 s, instead of setting long timers.
TICKS = """
class Server(Server):
    def reset_election_timer(self):
        self.ticks = self.host.random.uniform(*ELECTION_TIMEOUT) * 100
        self.host.set_timer(0.01)

    def on_timer(self):
        self.ticks -= 1
        if self.role == "leader" or self.ticks <= 0:
            super().on_timer()
        else:
            self.host.set_timer(0.01)
"""


def with_timing(heartbeat, election_timeout):
    timing = f"HEARTBEAT, ELECTION_TIMEOUT = {heartbeat}, {election_timeout}\n"
    return SOLUTION.read_text("utf-8") + timing


def words_of(run):
    return " ".join(tell(run).split())


def test_each_server_has_a_module_that_python_can_look_up(examiner_of):
    uses = "pickle.dumps(Progress(1)), typing.get_type_hints(Progress)\n        if "
    source = edited(SOLUTION.read_text("utf-8"), "on_timer", "if ", uses)
    assert examiner_of(DATACLASS + source, 1).mark(1) is None


@pytest.mark.release
@pytest.mark.parametrize(
    ("timeout", "style"), [((5, 10), ""), ((15, 20), TICKS)], ids=["timers", "ticks"]
)
@pytest.mark.parametrize("heartbeat", [0.01, 1])
def test_correct_solution_passes_with_any_timing(
    examiner_of, heartbeat, timeout, style
):
    source = with_timing(heartbeat, timeout) + style
    assert examiner_of(source, 6).mark(3 * UNTIL_FIRST_CALM) is None


@pytest.mark.release
def test_messages_that_multiply_are_a_mistake(examiner_of):
    record = "self.count_replicas()"
    source = SOLUTION.read_text("utf-8")
    source = edited(source, "on_append_response", record, "self.broadcast()")
    run = examiner_of(source, 1).mark()
    assert "messages keep causing more messages" in run.broken.reason


def test_timer_out_of_range_is_called_a_limit_of_the_examiner(examiner_of):
    words = words_of(examiner_of(with_timing(1, (20, 40)), 1).mark())
    assert "Use timers of 0.01 to 10 seconds" in words
    assert words.endswith("a limit of the examiner, and not a rule of Raft.")


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("method", ["on_timer", "on_request_vote", "save"])
def test_async_def_is_named_as_a_cause(examiner_of, method):
    source = SOLUTION.read_text("utf-8")
    source = source.replace(f"def {method}(", f"async def {method}(")
    words = words_of(examiner_of(source, 1).mark())
    assert f"defines {method} with async def" in words
    # A traceback may hold a coroutine, which must not warn during another test.
    gc.collect()


@pytest.mark.parametrize(
    ("statement", "clock"),
    [
        ("import time as clock", "clock.time_ns()"),
        ("from datetime import datetime", "datetime.now().timestamp() * 1e9"),
    ],
)
def test_real_clock_is_named_as_a_cause_but_may_be_printed(
    examiner_of, statement, clock
):
    source = f"{statement}\n{SOLUTION.read_text('utf-8')}"
    prints = edited(source, "on_timer", "if ", f"if print({clock}) or ")
    assert examiner_of(prints, 1).mark(1) is None
    waits = edited(source, "on_timer", "if ", f"if {clock} < 1e30: return\n        if ")
    assert "raft.py, line 1, imports" in words_of(examiner_of(waits, 1).mark())


@pytest.mark.release
def test_server_that_polls_a_real_clock_does_not_pass(examiner_of, monkeypatch):
    polls = TICKS.replace("self.ticks -= 1", "self.ticks -= time.process_time()")
    # This clock first advances during the calm, and never in the same way again.
    readings = chain(repeat(0, 10_000), repeat(1, 1000), repeat(0))
    monkeypatch.setattr("time.process_time", readings.__next__)
    source = f"import time\n{SOLUTION.read_text('utf-8')}{polls}"
    run = examiner_of(source, 1).mark(UNTIL_FIRST_CALM)
    assert run.broken.rule == "repeat"
    assert "imports time" in words_of(run)
    assert len(tell(run).splitlines()) < 50
