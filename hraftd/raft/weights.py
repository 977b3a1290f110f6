"""
How much work it is to apply a range of the log.

One entry may carry a single write or a thousand, so a count of entries says little
about work. Each entry therefore has a *weight*, which is 1 for a simple command. The
state machine chooses the weights, and servers need not agree on them. The paper has no
such measure.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right

from attrs import define, field


@define
class Weights:
    """The weights of consecutive entries."""

    #: The index before the first entry.
    _base: int
    #: The running total at ``_base`` and at each entry, so that the weight of any range
    #: takes one subtraction.
    _totals: array[int] = field(factory=lambda: array("q", [0]))

    def append(self, weight: int) -> None:
        self._totals.append(self._totals[-1] + weight)

    def truncate(self, index: int) -> None:
        """Delete the entry at that index and all later ones."""
        del self._totals[index - self._base :]

    def begin_after(self, index: int) -> None:
        """Discard the entries up to ``index``."""
        del self._totals[: index - self._base]
        self._base = index

    def between(self, after: int, last: int) -> int:
        """Return the weight of the entries after one index and up to another."""
        return self._total(last) - self._total(after)

    def last_within(self, after: int, limit: int) -> int:
        """Return the highest index up to which the entries after ``after`` fit."""
        return self._base + bisect_right(self._totals, self._total(after) + limit) - 1

    def count_within(self, last: int, limit: int) -> int:
        """Return how many entries fit into a limit, counting back from ``last``."""
        return last - self._base - bisect_left(self._totals, self._total(last) - limit)

    def _total(self, index: int) -> int:
        """Return the running total; entries that were discarded weigh nothing."""
        return self._totals[index - self._base if index > self._base else 0]
