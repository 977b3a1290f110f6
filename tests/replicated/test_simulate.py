"""``simulate`` on a correct program, and on each kind of mistake that it finds."""

import itertools
import re

import pytest

from hraftd.replicated import Failed, OutcomeUnknown
from hraftd.replicated.journal.batches import Ledger
from hraftd.replicated.testing import simulate
from tests.project.pages import blocks, text_of
from tests.replicated.bank import Bank


def exactly_once(seeds):
    failed, numbers = set(), itertools.count()

    async def program(member):
        tag = str(next(numbers))
        try:
            count = await member.call(Bank.note, [tag])
        except Failed:
            failed.add(tag)
            raise
        tags = await member.read(lambda bank: [words[0] for words in bank.notes])
        assert len(set(tags)) == len(tags), "a call ran twice"
        assert tags[count - 1] == tag
        assert not failed.intersection(tags)
        await member.wait(lambda bank: bank.notes)

    return simulate(Bank, program, seeds=seeds)


@pytest.mark.medium
def test_same_seed_produces_the_same_history():
    assert exactly_once([1]) == exactly_once([1])


@pytest.mark.slow
def test_each_call_runs_exactly_once_despite_faults():
    events = exactly_once(range(30))
    assert all(events[kind] for kind in ("restored", "truncated", "unknown", "power"))


@pytest.mark.slow
def test_simulation_detects_broken_batch_deduplication(monkeypatch):
    monkeypatch.setattr(Ledger, "latest_number", lambda *_: 0)
    with pytest.raises(AssertionError, match="ran twice"):
        exactly_once(range(30))


@pytest.mark.medium
@pytest.mark.parametrize(
    ("calls", "reason"),
    [
        ([(Bank.note_time,)], "depends on the time"),
        ([(Bank.note_one_list_twice,), (Bank.extend_last_note,)], "in two places"),
        ([(Bank.move_unchecked, "a", "x", 1)], "changed the object and then raised"),
        ([(Bank.move_unchecked, "a", "b", 60)], "the check returned False"),
        ([(Bank.move, "b", "a", 1)], "InsufficientFunds"),
        ([(Bank.break_annotation,)], "does not match its annotation"),
        ([], "no command ran"),
    ],
)
def test_simulation_detects_each_kind_of_application_bug(calls, reason):
    async def program(member):
        for call in calls:
            await member.call(*call)

    with pytest.raises(AssertionError, match=reason):
        simulate(Bank, program, check=lambda bank: bank.accounts["a"] >= 0, seeds=[0])


@pytest.mark.release
@pytest.mark.slow
def test_printed_seed_reproduces_a_failure_caused_by_an_unsafe_retry():
    async def program(member):
        words = [str(member.random.random())]
        try:
            await member.call(Bank.note, words)
        except OutcomeUnknown:
            await member.call(Bank.note, words)

    def check(bank):
        assert bank.notes[-1] not in bank.notes[:-1], "twice"

    with pytest.raises(AssertionError, match="twice") as first:
        simulate(Bank, program, check=check, seeds=range(60))
    [seed] = re.findall(r"seeds=\[(\d+)\]", str(first.value))
    with pytest.raises(AssertionError) as second:
        simulate(Bank, program, check=check, seeds=[int(seed)])
    assert str(first.value) == str(second.value)


@pytest.mark.release
@pytest.mark.slow
def test_simulation_example_in_the_docs_passes():
    jobs, simulation, *_ = blocks(text_of("docs/classes/embedding.rst"), "python")
    namespace = {"__name__": __name__}
    exec(jobs.partition("with Member")[0] + simulation, namespace)
    namespace["test_queue"]()
