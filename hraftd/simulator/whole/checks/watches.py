"""Checks what watches, mirrors and listings have shown against the timelines."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from attrs import define, field, frozen

from hraftd.simulator.whole.checks.states import VERSION_4
from hraftd.simulator.whole.checks.timeline import Cause

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from hraftd.simulator.whole.checks.timeline import Timeline

#: The manual's bound on how far a watch or a mirror is behind, in seconds.
CURRENT_SECONDS = 5.0


@frozen
class Change:
    index: int
    key: str
    #: ``None`` if the key was removed.
    value: str | None
    #: Whether the key has expired; never true in etcd's API, which does not say.
    is_expiry: bool = False


@define(eq=False)
class Watched:
    """The changes that one watch has yielded, through all its connections."""

    who: str
    timeline: Timeline
    prefix: str
    #: The index after which the watch began.
    after: int
    changes: list[Change] = field(factory=list)
    #: Whether the watch is still meant to receive changes.
    is_open: bool = True
    #: Since when its user has been waiting for them without a break. It stays infinite
    #: for a watch of etcd's API, which has no heartbeats and so no bound on its lag.
    resumed_at: float = inf

    def _expected(self, time: float = inf) -> tuple[list[Change], bool]:
        """
        Return the changes that the watch must yield up to a time.

        :return: the changes, and whether a restore has cut them short.
        """
        expected: list[Change] = []
        for before, step in self.timeline.transitions():
            if step.index <= self.after or step.time > time:
                continue
            if step.cause is Cause.RESTORE:
                return expected, True
            values = step.state.values(self.prefix)
            expected += (
                Change(step.index, key, values.get(key), step.cause is Cause.EXPIRY)
                for key in step.state.changed_since(before)
                if key.startswith(self.prefix)
            )
        return expected, False

    def mistake(self) -> str | None:
        """Return the first change that was missed, repeated or made up, if any."""
        # The changes of one entry may come in any order.
        remaining, _ = self._expected()
        for change in self.changes:
            if change not in remaining:
                return f"{self.who} yielded {change!r:.200}, which is wrong or repeated"
            if change.index != remaining[0].index:
                return f"{self.who} missed {remaining[0]!r:.200}"
            remaining.remove(change)
        return None

    def may_have_missed(self, kept_from: float, *, forgets_deletions: bool) -> bool:
        """
        Return whether a node has one of the manual's reasons to cancel an etcd watch.

        :param kept_from: the index from which it has each change and previous value.
        :param forgets_deletions: whether a few deletions exceed the node's limit.
        """
        start = self.timeline.at(self.after).state
        if start.version < VERSION_4:
            # Writes through older commands keep no previous value.
            kept_from = inf
        expected, is_restored = self._expected()
        unsent = expected[len(self.changes) :]
        if is_restored or any(change.index < kept_from for change in unsent):
            return True
        if self.prefix in start.keys and not expected:
            return False
        return forgets_deletions or not start.values("etcd/key/")

    def lag(self, current: Timeline, time: float) -> str | None:
        """Return what an open watch has yet to report of the changes up to a time."""
        if not self.is_open or self.resumed_at > time:
            return None
        expected, is_restored = self._expected(time)
        if is_restored or self.timeline is not current:
            return f"{self.who} has not noticed that writes were undone"
        if len(self.changes) < len(expected):
            return f"{self.who} has not yielded {expected[len(self.changes)]!r:.200}"
        return None


def has_existed(
    contents: Mapping[str, str],
    prefix: str,
    timelines: Iterable[Timeline],
    since: float = -inf,
) -> bool:
    """Return whether the keys with a prefix have had these values since a time."""
    return any(
        step.state.values(prefix) == contents
        for timeline in timelines
        for step in reversed(timeline.since(since))
    )
