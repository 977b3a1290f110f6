"""
What all nodes have reported, in the order in which it happened.

Each node reports through a pipe of its own, so reports arrive a little out of order.
They are held back for a moment, and then sorted by their time, which all processes of a
machine take from the same clock. The sender of a message and its receiver each report
their side of it; here these become one event.
"""

from __future__ import annotations

from bisect import insort
from collections import defaultdict, deque
from operator import itemgetter
from typing import Any, TypeAlias

from attrs import define, field

#: How long a report is held back, in milliseconds.
HELD_BACK = 80.0

#: How many moments are remembered of those after which something stays as it is then,
#: and of messages, disk writes and commits.
_REMEMBERED = 1_000

#: How many messages between two nodes may be under way.
_UNDER_WAY = 200

_at = itemgetter("at")

#: An event for the page, as JSON.
Moment: TypeAlias = dict[str, Any]


@define
class EventMerger:
    """The latest moments of a cluster."""

    _held: list[Moment] = field(factory=list)
    _lasting: deque[Moment] = field(factory=lambda: deque(maxlen=_REMEMBERED))
    _details: deque[Moment] = field(factory=lambda: deque(maxlen=_REMEMBERED))
    #: By sender and receiver: messages that have not arrived.
    _sent: dict[tuple[str, str], deque[Moment]] = field(
        factory=lambda: defaultdict(lambda: deque(maxlen=_UNDER_WAY))
    )

    def add(self, report: Moment) -> None:
        insort(self._held, report, key=_at)

    def take(self, now: float) -> list[Moment]:
        """
        Return what is old enough to be complete.

        :param now: in milliseconds, by the clock of the reports.
        """
        count = sum(one["at"] <= now - HELD_BACK for one in self._held)
        reports, self._held = self._held[:count], self._held[count:]
        moments = [found for one in reports if (found := self._seen(one)) is not None]
        for one in moments:
            is_lasting = one["kind"] in ("role", "process", "wires", "disk")
            (self._lasting if is_lasting else self._details).append(one)
        return moments

    def past(self) -> list[Moment]:
        """Return all that is remembered."""
        return sorted([*self._lasting, *self._details], key=_at)

    def _seen(self, report: Moment) -> Moment | None:
        """Return the event for a report, if that completes one."""
        match report["kind"]:
            case "sent":
                self._sent[report["from"], report["to"]].append(report)
                # In slow motion one sees it on its way.
                return report if report.get("takes") else None
            case "arrived":
                return {**self._as_sent(report), **report, "kind": "message"}
            case "lost":
                lost = {"kind": "message", "sent": report["at"], "lost": True}
                return {**report, **lost}
            case "wires" | "process" if report["state"] in ("cut", "down"):
                # What was on its way does not arrive any more.
                for ends, sent in self._sent.items():
                    is_affected = set(ends) & set(report.get("others", ends))
                    if report["node"] in ends and is_affected:
                        sent.clear()
                return report
            case _:
                return report

    def _as_sent(self, arrived: Moment) -> Moment:
        """Return what the sender told of a message that has arrived, and when."""
        sent = self._sent[arrived["from"], arrived["to"]]
        same = ("what", "term", "words")
        for position, one in enumerate(sent):
            if all(one[name] == arrived[name] for name in same):
                # Those before it are lost.
                for _ in range(position + 1):
                    sent.popleft()
                return {**one, "sent": one["at"]}
        # A heartbeat, whose sender does not report it.
        return {"sent": arrived["at"]}
