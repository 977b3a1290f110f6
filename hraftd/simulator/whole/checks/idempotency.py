"""Checks that the cluster remembers idempotency keys for as long as it promises."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import Cause

if TYPE_CHECKING:
    from hraftd.common.tuning import SharedTuning
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.checks.timeline import Timeline


@frozen
class Evictions:
    """When idempotency keys were forgotten, so that a retry became a new write."""

    #: When each forgotten key was recorded, and when it was forgotten.
    _lifetimes: list[tuple[float, float]]

    @classmethod
    def of(cls, timeline: Timeline) -> Evictions:
        recorded: dict[str, float] = {}
        lifetimes = []
        for before, step in timeline.transitions():
            old = before.idempotency_keys
            new = step.state.idempotency_keys
            recorded |= dict.fromkeys(new.keys() - old.keys(), step.time)
            if step.cause is not Cause.RESTORE:
                forgotten = old.keys() - new.keys()
                lifetimes += [(recorded.get(key, 0.0), step.time) for key in forgotten]
        return cls(lifetimes)

    def any_between(self, start: float, end: float) -> bool:
        """Return whether a key was recorded and forgotten between two times."""
        return any(start <= first and last <= end for first, last in self._lifetimes)


def check_idempotency_table(
    timeline: Timeline, limits: SharedTuning, verdict: Verdict
) -> None:
    """Check that idempotency keys are forgotten only when there are too many."""
    for before, step in timeline.transitions():
        old = before.idempotency_keys
        new = step.state.idempotency_keys
        if step.cause is Cause.RESTORE or old.keys() <= new.keys():
            continue
        known = old.items() | new.items()
        size = sum(len(key) + len(record) for key, record in known)
        if len(known) <= limits.idempotency_keys and size <= limits.idempotency_bytes:
            details = f"at index {step.index}, idempotency keys were forgotten early"
            verdict.fail(Promise.WRITES, details)
