"""
A model of the lasting history, derived from nothing but the states of a timeline.

It never forgets a change, and knows nothing of the product's table or of its limits.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from hraftd.client import History
    from hraftd.simulator.whole.checks.states import State
    from hraftd.simulator.whole.checks.timeline import Timeline


class Difference(NamedTuple):
    """A change of a key from or to a permanent value."""

    at: int
    key: str
    old_value: str | None
    value: str | None
    temporary: bool


def permanent_values(state: State, prefix: str) -> dict[str, str]:
    """Return the values under a prefix that have neither a TTL nor a mark."""
    temporary = state.deadlines.keys() | state.marks.keys()
    return {key: it for key, it in state.values(prefix).items() if key not in temporary}


def differences(timeline: Timeline, prefix: str) -> set[Difference]:
    """Return every change under a prefix, including those of restores."""
    found = set()
    for before, step in timeline.transitions():
        old = permanent_values(before, prefix)
        new = permanent_values(step.state, prefix)
        for key in old.keys() | new.keys():
            after = step.state.keys.get(key)
            if key not in old or key not in new or after != before.keys[key]:
                value = None if after is None else after.value
                is_temporary = after is not None and key not in new
                found.add(
                    Difference(step.index, key, old.get(key), value, is_temporary)
                )
    return found


def history_mistake(
    found: History, timeline: Timeline, prefix: str, least: int
) -> str | None:
    """
    Describe what is wrong with the history of a prefix, if anything is.

    :param least: an index that the cluster had reached before the history was read.
    """
    true = differences(timeline, prefix)
    listed = [
        Difference(it.index, it.key, it.old_value, it.value, it.temporary)
        for it in found.changes
    ]
    # The timeline of a recovered cluster lacks what came before.
    start = timeline.steps[1].index if len(timeline.steps) > 1 else least + 1
    if invented := [it for it in listed if it not in true and it.at >= start]:
        return f"{invented[0]} has not happened"
    owed = {it for it in true if found.complete_after < it.at <= least}
    if missing := owed.difference(listed):
        return f"{missing.pop()} is missing after {found.complete_after}"
    indexes = [it.at for it in listed]
    if indexes != sorted(indexes) or len(set(listed)) < len(listed):
        return "the changes are repeated or out of order"
    if unsigned := [it for it in found.changes if not (it.address and it.time)]:
        return f"{unsigned[0]} has no author or no time"
    return None
