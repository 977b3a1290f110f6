"""
Judges what the users of a secure cluster could still do after they had lost a right.

It shares no code with the product. A password only ever loses rights, and every value
is written once, so two times decide: when the operator was told that a right was gone,
and when the first node applied a value. A write that precedes the removal in the log is
applied before the removal is acknowledged, so the judge needs no margin.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, NamedTuple

from hraftd.simulator.whole.checks.promises import Promise

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.checks.timeline import Timeline
    from hraftd.testing.testbed.clock import World


class Right(NamedTuple):
    """One password's right to ``"read"`` or to ``"write"`` one key."""

    password: str
    access: str
    key: str


class Removals:
    """The rights of one cluster over time."""

    def __init__(self, world: World, timeline: Timeline, verdict: Verdict) -> None:
        self._world = world
        self._timeline = timeline
        self._verdict = verdict
        #: When each right was known to be granted, was first in doubt, and was known to
        #: be gone.
        self._granted: dict[Right, float] = {}
        self._doubted: dict[Right, float] = {}
        self._lost: dict[Right, float] = {}
        #: The right that each value's write needs.
        self._writes: dict[str, Right] = {}
        #: The key of each applied value, and when the first node applied it.
        self._applied: dict[str, tuple[str, float]] = {}
        self._steps_seen = 0

    def begin_removal(self, rights: Iterable[Right]) -> None:
        """Record that the operator is about to ask for a removal."""
        self._doubted |= dict.fromkeys(rights, self._world.now)

    def end_change(self, granted: Iterable[Right], lost: Iterable[Right]) -> None:
        """Record that a change has been acknowledged."""
        self._granted |= dict.fromkeys(granted, self._world.now)
        self._lost |= dict.fromkeys(lost, self._world.now)

    def begin_write(self, right: Right, value: str) -> None:
        self._writes[value] = right

    def judge_writes(self) -> None:
        """Check the values that have been applied since the last call."""
        steps = self._timeline.steps[self._steps_seen :]
        self._steps_seen += len(steps)
        for step in steps:
            for key, found in step.state.keys.items():
                if found.value not in self._applied:
                    self._applied[found.value] = key, step.time
                    self._check(self._writes[found.value], found.value)

    def judge_read(self, password: str, value: str) -> None:
        """Check a value that a node has shown to a user."""
        self.judge_writes()
        key, _ = self._applied[value]
        self._check(Right(password, "read", key), value)

    def _check(self, right: Right, value: str) -> None:
        _, applied = self._applied[value]
        if applied > (lost := self._lost.get(right, inf)):
            self._verdict.fail(
                Promise.REMOVALS,
                f"{right} was lost at {lost:.4f}, but was used for {value}, which was "
                f"first applied at {applied:.4f}",
            )

    def judge_denial(self, right: Right, began: float, host: str) -> None:
        """Check that a right was not certain throughout a request that was denied."""
        if self._granted.get(right, inf) <= began and right not in self._doubted:
            details = f"{host} denied {right} to a request from {began:.4f}"
            self._verdict.fail(Promise.REMOVALS, details)
