"""Totals over many simulation runs, formatted as a table."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from hraftd.simulator.runs import Result

#: Outcomes of client requests are named after classes, so they begin with a capital
#: letter. The exception is a request that the client abandoned.
_ABANDONED = "abandoned"


def duration(seconds: float) -> str:
    """Return a duration as text, as in "3 min 20 s"."""
    if seconds < 60:
        return f"{seconds:.0f} s"
    minutes, seconds = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes} min {seconds} s"
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes} min"


@define
class Summary:
    #: The kinds of fault that the schedules may have.
    faults: Collection[str]
    #: The names of the rare situations that they may get into.
    situations: Collection[str] = ()
    schedules: int = 0
    #: Virtual seconds.
    seconds: float = 0.0
    events: int = 0
    requests: int = 0
    seen: Counter[str] = field(factory=Counter)

    def add(self, result: Result) -> None:
        self.schedules += 1
        self.seconds += result.seconds
        self.events += result.events
        self.requests += result.requests
        self.seen += result.seen

    def lines(self, took: float) -> Iterator[str]:
        """Yield the lines of the table. ``took`` is the wall-clock time in seconds."""
        rate = f"{self.schedules / took:.1f} a second" if took else "at once"
        for number, what in (
            (f"{self.schedules}", f"schedules in {duration(took)}, {rate}"),
            (duration(self.seconds), "of virtual time"),
            (f"{self.events}", "events"),
            (f"{self.requests}", "client requests"),
        ):
            yield f"{number:>12} {what}"
        groups: dict[str, dict[str, int]] = {
            # Show zeros too: they mean that something was not tested.
            "faults": dict.fromkeys(self.faults, 0),
            "rare situations": dict.fromkeys(self.situations, 0),
            "server events": {},
            "final cluster sizes": {},
            "client requests": {},
            "client outcomes": {},
            "operator outcomes": {},
        }
        for kind, count in self.seen.items():
            declared = (counts for counts in groups.values() if kind in counts)
            next(declared, groups[_group_of(kind)])[kind] = count
        for heading, counts in groups.items():
            if counts:
                yield f"{heading}:"
            for kind, count in sorted(counts.items()):
                yield f"{count:12} {kind}"


def _group_of(kind: str) -> str:
    if kind.startswith("of "):
        return "final cluster sizes"
    if kind.startswith("to "):
        return "client requests"
    if ": " in kind:
        return "operator outcomes"
    if kind[0].isupper() or kind == _ABANDONED:
        return "client outcomes"
    return "server events"
