"""The saved figures of one or more runs, with their medians and ratios."""

from __future__ import annotations

import math
from collections import defaultdict
from statistics import median
from typing import TYPE_CHECKING, Any, Self

from attrs import frozen

from benchmarks.measurements import NEVER

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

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
    """
    The contents of results.json: one run, or several that were combined.

    One run is summarized over its rounds. Several are summarized over the median of
    each, because rounds that follow each other vary less than separate runs do.
    """

    record: dict[str, Any]

    @classmethod
    def combine(cls, runs: Sequence[Results]) -> Self:
        """
        Combine separate runs, and describe the machine as the first one found it.

        :raises ValueError: if they did not measure the same versions in the same way.
        """
        records = [run.record for run in runs]
        for name in ("versions", "rounds", "seconds"):
            if any(record[name] != records[0][name] for record in records):
                raise ValueError(f"the runs have different {name}")
        combined = {
            "date": ", ".join(sorted({record["date"] for record in records})),
            "problems": [line for record in records for line in record["problems"]],
            "turns": [
                {"run": number, **turn}
                for number, record in enumerate(records, 1)
                for turn in record["turns"]
            ],
        }
        return cls(records[0] | combined)

    @property
    def runs(self) -> int:
        """The number of separate runs."""
        return max((_run_of(turn) for turn in self.record["turns"]), default=1)

    @property
    def facts(self) -> dict[str, str]:
        """When and how the figures were measured, apart from :attr:`updates`."""
        record = self.record
        return {
            "date": record["date"],
            "runs": str(self.runs),
            "rounds": f"{record['rounds']}, with turns of {record['seconds']} s",
            **record["machine"],
            **record["versions"],
        }

    @property
    def updates(self) -> list[dict[str, Any]]:
        """The ``label``, ``measurements`` and differing ``facts`` of later rows."""
        updates: list[dict[str, Any]] = self.record.get("updates", [])
        return updates

    def facts_of(self, measurement: str) -> dict[str, str]:
        """Return when and how one row was measured."""
        later = (
            it["facts"] for it in self.updates if measurement in it["measurements"]
        )
        return self.facts | next(later, {})

    def contenders(self, measurement: str) -> list[str]:
        """Return the contenders that had a turn, in the order they first ran."""
        turns = self._turns(measurement)
        return list(dict.fromkeys(turn["contender"] for turn in turns))

    def summary(self, measurement: str, contender: str, figure: str) -> Summary | None:
        """Summarize a figure, flattening any lists of values."""
        by_run: dict[int, list[float]] = defaultdict(list)
        for (run, _), figures in self._rounds(measurement, contender).items():
            match figures.get(figure):
                case None:
                    pass
                case list(several):
                    by_run[run] += several
                case value:
                    by_run[run].append(math.inf if value == NEVER else value)
        return self._summarize(by_run.values())

    def ratio(
        self, measurement: str, contender: str, other: str, figure: str = "rate"
    ) -> Summary | None:
        """Summarize a contender's figure divided by another's in the same round."""
        ours = self._rounds(measurement, contender)
        theirs = self._rounds(measurement, other)
        by_run: dict[int, list[float]] = defaultdict(list)
        for run, number in ours.keys() & theirs.keys():
            if divisor := theirs[run, number][figure]:
                by_run[run].append(ours[run, number][figure] / divisor)
        return self._summarize(by_run.values())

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

    def _summarize(self, by_run: Iterable[Sequence[float]]) -> Summary | None:
        if self.runs == 1:
            return Summary.of([value for values in by_run for value in values])
        return Summary.of([median(values) for values in by_run])

    def _turns(self, measurement: str) -> list[dict[str, Any]]:
        turns = self.record["turns"]
        return [turn for turn in turns if turn["measurement"] == measurement]

    def _rounds(
        self, measurement: str, contender: str
    ) -> dict[tuple[int, int], Figures]:
        """Return a contender's figures by the numbers of the run and of the round."""
        return {
            (_run_of(turn), turn["round"]): turn["figures"]
            for turn in self._turns(measurement)
            if turn["contender"] == contender
        }


def _run_of(turn: dict[str, Any]) -> int:
    run: int = turn.get("run", 1)
    return run
