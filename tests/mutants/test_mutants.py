"""
The catalogue matches the code, and planting works.

Checking that every mutant is found takes minutes; run ``python -m tests.mutants``.
"""

import pytest

from tests.mutants.catalogue import MUTANTS, Mutant
from tests.mutants.found import read_found
from tests.mutants.planting import (
    ALL_MUTANTS,
    check_passes_without_bug,
    check_up_to_date,
    failing_test,
    hunt,
)

pytestmark = pytest.mark.release


@pytest.mark.parametrize("mutant", ALL_MUTANTS, ids=lambda mutant: mutant.name)
@pytest.mark.every_change
def test_mutated_text_occurs_exactly_once_in_the_source(mutant: Mutant) -> None:
    check_up_to_date(mutant)
    assert mutant.right != mutant.wrong


@pytest.mark.parametrize("mutant", MUTANTS[:3], ids=lambda mutant: mutant.name)
def test_simulator_finds_the_mutant_and_reports_the_seed(mutant: Mutant) -> None:
    # The seeds before the recorded one pass, and one of them is enough to count.
    [recorded] = (one.seed for one in read_found() if one.name == mutant.name)
    first = max(recorded - 1, 0)
    verdict = hunt(mutant, first, 60)
    assert verdict.seed is not None
    assert verdict.schedules == verdict.seed - first + 1
    assert verdict.sentence


@pytest.mark.parametrize(
    "mutant",
    [mutant for mutant in ALL_MUTANTS if mutant.caught_by],
    ids=lambda mutant: mutant.name,
)
def test_named_test_detects_the_mutant(mutant: Mutant) -> None:
    assert failing_test(mutant)


def test_simulation_that_catches_a_mutant_passes_on_the_unmodified_code() -> None:
    check_passes_without_bug(MUTANTS[0], hunt(MUTANTS[0], 0, 60).seed or 0)


def test_mutants_have_unique_names_and_are_all_recorded_as_detected() -> None:
    names = [mutant.name for mutant in MUTANTS]
    assert len(set(names)) == len(names)
    simulated = [mutant.name for mutant in MUTANTS if not mutant.caught_by]
    assert [one.name for one in read_found()] == simulated
