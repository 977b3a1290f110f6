"""
Fixed samples of generated edits, which must reach each outcome.

The seeds do not follow ``tests.tools.seeds``, since another sample might miss a rare
outcome.
"""

from collections import Counter

import pytest

from tests.replicated.edits import editing
from tests.replicated.edits.seeds import check

COMMON = {
    "safe edit accepted",
    "blind edit accepted",
    "refused: data would change",
    "refused: a replay would change",
    "rolling: safe edit finished",
    "rolling: refused: data would change",
}
RARE = {
    "safe edit undone",
    "rolling: safe edit undone",
    "refused: a used call would change",
    "refused: edited code would be replayed",
    "switch: accepted",
    "switch: next edit refused",
    "switch: not enough",
    "rolling: refused: a used call would change",
    "rolling: blind edit finished",
    "rolling: finished with the switch",
    "rolling: old member outvoted after a change of behaviour",
}


# A blind edit may mix strings with numbers from ``auto()``.
@pytest.mark.filterwarnings("ignore:In 3.13 the default:DeprecationWarning")
@pytest.mark.parametrize(
    ("seeds", "expected"),
    [
        pytest.param(range(40, 60), COMMON, id="small", marks=pytest.mark.medium),
        pytest.param(
            range(30, 275),
            COMMON | RARE,
            id="large",
            marks=[pytest.mark.slow, pytest.mark.release],
        ),
    ],
)
def test_edit_is_refused_if_and_only_if_a_program_would_see_a_change(seeds, expected):
    outcomes = Counter(name for seed in seeds for name in check(seed))
    assert expected <= outcomes.keys(), outcomes


@pytest.mark.slow
def test_added_field_can_be_removed_again(monkeypatch):
    monkeypatch.setattr(editing, "SAFE", [editing.add_field])
    monkeypatch.setattr(editing, "SAFE_SHARE", 1)
    outcomes = {name for seed in range(12) for name in check(seed)}
    assert {"safe edit undone", "rolling: safe edit undone"} <= outcomes
