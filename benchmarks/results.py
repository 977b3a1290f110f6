"""The figures of a run, and what the middle of them is."""

from __future__ import annotations

import math
from statistics import median
from typing import TYPE_CHECKING, Any, Self

from attrs import frozen

from benchmarks.measurements import NEVER

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.measurements import Figures

__all__ = ["Middle", "Results"]


@frozen
class Middle:
    """A median, and how sure it is: by default, how far single rounds lie apart."""

    median: float
    least: float
    most: float

    @classmethod
    def of(cls, values: Sequence[float]) -> Self | None:
        """Return that of these; ``None`` if there are none."""
        return cls(median(values), min(values), max(values)) if values else None

    @classmethod
    def likely(cls, values: Sequence[float]) -> Self | None:
        """
        Return the median of many, and between which two of them the true one is likely.

        In 19 of 20 samples it is, whatever the distribution: how many of the values lie
        below it is binomial, which is taken as normal here.
        """
        if not values:
            return None
        count = len(values)
        outside = max(0, round((count - 1.96 * count**0.5) / 2) - 1)
        inner = sorted(values)[outside : count - outside]
        return cls(median(values), inner[0], inner[-1])


@frozen
class Results:
    """What a run has written down."""

    record: dict[str, Any]

    def figures(self, measurement: str, system: str) -> list[Figures]:
        """Return those of each round that did not fail."""
        return [
            turn["figures"]
            for turn in self.record["turns"]
            if (turn["measurement"], turn["system"]) == (measurement, system)
            and "figures" in turn
        ]

    def errors(self) -> Iterator[str]:
        """Go through the turns that failed."""
        for turn in self.record["turns"]:
            if "error" in turn:
                yield (
                    f"{turn['measurement']} with {turn['system']} in round "
                    f"{turn['round']}: {turn['error']}"
                )

    def systems(self, measurement: str) -> list[str]:
        """Return who had a turn at it, in the order of the turns."""
        found = [
            turn["system"]
            for turn in self.record["turns"]
            if turn["measurement"] == measurement
        ]
        return list(dict.fromkeys(found))

    def middle(self, measurement: str, system: str, name: str) -> Middle | None:
        """
        Return the median of a figure; ``None`` if no round has it.

        Where a round has several numbers, as of several nodes, the largest counts,
        except of failovers: all of these count.
        """
        values: list[float] = []
        for figures in self.figures(measurement, system):
            match figures.get(name):
                case None:
                    pass
                case list(several) if name == "failover_s":
                    values += several
                case list(several):
                    values.append(max(several))
                case value if value == NEVER:
                    values.append(math.inf)
                case value:
                    values.append(value)
        return Middle.of(values)

    def beside(self, measurement: str, system: str, name: str) -> Middle | None:
        """
        Return how hraftd's figure compares with that of who stood beside it.

        :param system: who stood there.
        """
        return Middle.likely(
            [
                ours / theirs
                for figures in self.figures(measurement, system)
                for ours, theirs in figures["pairs"][name]
                if theirs
            ]
        )

    def total(self, measurement: str, system: str, name: str) -> float | None:
        """Return the sum of a figure over all rounds; ``None`` if no round has it."""
        values = [
            figures[name]
            for figures in self.figures(measurement, system)
            if figures.get(name) is not None
        ]
        return sum(values) if values else None
