"""The saved figures of a run, with their medians and ratios."""

from __future__ import annotations

import math
from statistics import median
from typing import TYPE_CHECKING, Any, Self

from attrs import frozen

from benchmarks.measurements import NEVER

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.measurements import Figures

__all__ = ["Results", "Summary"]


@frozen
class Summary:
    """The median and the range of some values."""

    median: float
    lowest: float
    highest: float

    @classmethod
    def of(cls, values: Sequence[float]) -> Self | None:
        """Summarize ``values``, or return ``None`` if there are none."""
        return cls(median(values), min(values), max(values)) if values else None


@frozen
class Results:
    """The contents of results.json."""

    record: dict[str, Any]

    def contenders(self, measurement: str) -> list[str]:
        """Return the contenders that had a turn, in the order they first ran."""
        turns = self._turns(measurement)
        return list(dict.fromkeys(turn["contender"] for turn in turns))

    def summary(self, measurement: str, contender: str, figure: str) -> Summary | None:
        """Summarize a figure over all rounds, flattening any lists of values."""
        values: list[float] = []
        for figures in self._rounds(measurement, contender).values():
            match figures.get(figure):
                case None:
                    pass
                case list(several):
                    values += several
                case value:
                    values.append(math.inf if value == NEVER else value)
        return Summary.of(values)

    def ratio(
        self, measurement: str, contender: str, other: str, figure: str = "rate"
    ) -> Summary | None:
        """Summarize a contender's figure divided by another's in the same round."""
        ours = self._rounds(measurement, contender)
        theirs = self._rounds(measurement, other)
        return Summary.of(
            [
                ours[number][figure] / theirs[number][figure]
                for number in ours.keys() & theirs.keys()
                if theirs[number][figure]
            ]
        )

    def total(self, measurement: str, contender: str, figure: str) -> int:
        """Add up a count over all rounds."""
        rounds = self._rounds(measurement, contender).values()
        return sum(figures.get(figure, 0) for figures in rounds)

    def without(self, contender: str) -> Results:
        """Return these results without a contender's figures and version."""
        turns = [it for it in self.record["turns"] if it["contender"] != contender]
        versions = dict(self.record["versions"])
        versions.pop(contender, None)
        return Results(self.record | {"turns": turns, "versions": versions})

    def _turns(self, measurement: str) -> list[dict[str, Any]]:
        turns = self.record["turns"]
        return [turn for turn in turns if turn["measurement"] == measurement]

    def _rounds(self, measurement: str, contender: str) -> dict[int, Figures]:
        return {
            turn["round"]: turn["figures"]
            for turn in self._turns(measurement)
            if turn["contender"] == contender
        }
