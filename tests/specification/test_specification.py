"""The specification and the simulator's traces agree, and a wrong trace is refused."""

import re

import pytest
from attrs import evolve

from hraftd.simulator.schedule import Schedule
from hraftd.simulator.specification.steps import Steps, run_as_tla
from hraftd.simulator.specification.tla import literal
from tests.mutants.catalogue import MUTANTS
from tests.specification.checking import ended, explain, record
from tests.specification.models import (
    FLOORS,
    MODELS,
    PARTS,
    VIOLATING_MODELS,
    Model,
    search,
)
from tests.specification.planted import hunt, read_refused
from tests.specification.tlc import SPEC, Unavailable, java_command
from tests.tools.seeds import SEED


def _what_is_missing() -> str:
    try:
        java_command()
    except Unavailable as missing:
        return str(missing)
    return ""


needs_tlc = pytest.mark.skipif(bool(_what_is_missing()), reason=_what_is_missing())


def test_python_values_are_written_as_tla_literals() -> None:
    value = {"a": (1, True, None), "b": frozenset(("s2", "s1")), "c": "x"}
    assert literal(value) == '[a |-> <<1, TRUE, None>>, b |-> {"s1", "s2"}, c |-> "x"]'


@pytest.mark.medium
def test_recorded_steps_are_named_as_in_the_specification() -> None:
    schedule = Schedule(3, seconds=3.0)
    steps = Steps(schedule)
    schedule.run()
    defined = re.findall(r"^(\w+)\(s\b.*==", (SPEC / "Raft.tla").read_text(), re.M)
    names = {event.step for event in steps.trace} - {"Lose"}
    assert {"Start", "Handle", "AppendEntries", "AdvanceCommitIndex"} <= names
    assert names <= set(defined)


@pytest.mark.medium
def test_exported_module_defines_values_before_using_them() -> None:
    text = run_as_tla(Schedule(3, seconds=1.0))
    assert text.startswith("---- MODULE Traces ----\nEXTENDS Raft\n")
    known: set[str] = set()
    for line in text.splitlines():
        assert set(re.findall(r"\bv\d+\b", line.partition(" == ")[2])) <= known
        known |= set(re.findall(r"^(v\d+) == ", line))
    assert len(known) > 20


#: Bugs that the specification detects quickly.
PLANTED = (
    "the term and the vote are not saved",
    "the vote is cleared whenever a server steps down",
    "entries from older terms are committed by counting replicas",
)


@needs_tlc
@pytest.mark.release
def test_random_simulator_traces_conform_to_the_specification() -> None:
    """Whatever the servers of ten schedules do, the specification allows it."""
    traces = [record(seed) for seed in range(SEED, SEED + 10)]
    for trace, refused in zip(traces, ended(traces), strict=True):
        assert refused is None, explain(trace, refused)


@needs_tlc
@pytest.mark.release
def test_invalid_trace_step_is_rejected_with_an_explanation() -> None:
    """The explanation names the wrong response, and what was allowed instead."""
    trace = record(1, seconds=2.0)
    number, vote = next(
        (number, event)
        for number, event in enumerate(trace.events)
        if event.step == "Handle" and event.arguments[2] is True
    )
    message, clock, _, offset = vote.arguments
    wrong = evolve(vote, arguments=(message, clock, False, offset))
    events = [*trace.events[:number], wrong, *trace.events[number + 1 :]]
    refused = evolve(trace, events=events)
    assert ended([trace, refused]) == [None, number]
    explanation = explain(refused, number)
    assert f"does not allow this step of {vote.server_id}" in explanation
    assert "--seed 1 --schedules 1 --seconds 2 --diagram FILE" in explanation


@needs_tlc
@pytest.mark.release
def test_specification_rejects_traces_with_injected_bugs() -> None:
    """Three bugs with short schedules, from the table in the documentation."""
    names = {mutant.name: mutant for mutant in MUTANTS}
    table = {one.name: one.seed for one in read_refused()}
    assert len(table) > 21
    assert set(table) <= set(names)
    refused = {one.name for one in hunt([names[one] for one in PLANTED], table, 40)}
    assert refused == set(PLANTED)


@needs_tlc
@pytest.mark.release
def test_model_checker_accepts_the_specification_and_rejects_a_broken_variant() -> None:
    """In the broken rules, a server votes for any candidate that asks."""
    small = MODELS[0]
    states, violated = search(small, seconds=280)
    assert states > 100
    assert violated is None
    right = r"IF w.votedFor \notin {None, m.from} \/ ~IsUpToDate(m, w.log)"
    _, violated = search(small, {right: "IF ~IsUpToDate(m, w.log)"}, seconds=280)
    assert violated == "ElectionSafety"


def test_every_part_of_the_floor_rule_has_a_model_that_lacks_it() -> None:
    tested = re.findall(r'"(\w+)" \\(?:not)?in Rule', (SPEC / "Floors.tla").read_text())
    (in_force,) = re.findall(r"Rule = (.*)", (SPEC / "MCFloors.cfg").read_text())
    assert set(tested) == set(re.findall(r"\w+", in_force)) == set(PARTS)
    assert {f"no-{part}" for part in PARTS} <= {one.name for one in VIOLATING_MODELS}


@needs_tlc
@pytest.mark.release
def test_floors_keep_an_old_directory_from_voting() -> None:
    states, violated = search(FLOORS, seconds=280)
    assert states > 1000
    assert violated is None


#: The models that TLC refutes in a few seconds. The command checks the others, too.
QUICKLY_REFUTED = {f"no-{part}" for part in PARTS if part != "wait"} | {"floors-reach"}


@needs_tlc
@pytest.mark.release
@pytest.mark.parametrize(
    "model",
    [one for one in VIOLATING_MODELS if one.name in QUICKLY_REFUTED],
    ids=lambda model: model.name,
)
def test_floor_model_violates_the_expected_property(model: Model) -> None:
    """Each part of the rule is needed, and the smallest model gets to an election."""
    _, violated = search(model, seconds=280)
    assert violated == model.violates
