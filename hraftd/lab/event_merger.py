"""
Merges the reports of all nodes into chronological order.

Each node reports through its own pipe, so reports arrive slightly out of order. They
are buffered briefly and then sorted by timestamp; all processes on a machine share the
same clock. The sender and the receiver of a message each report their side of it, and
the two reports are combined into one event.
"""

from __future__ import annotations

from bisect import insort
from collections import defaultdict, deque
from operator import itemgetter
from typing import Any, TypeAlias

from attrs import define, field

#: How long a report is held back, in milliseconds.
HELD_BACK = 80.0

#: How many events are kept in each of two groups: lasting changes of state, and details
#: such as messages, disk writes and commits.
_REMEMBERED = 1_000

#: How many in-flight messages are tracked from one node to another.
_MAX_IN_FLIGHT = 200

_at = itemgetter("at")

#: An event for the page, as JSON.
Moment: TypeAlias = dict[str, Any]


@define
class EventMerger:
    """Sorts the nodes' reports by time, and keeps the most recent events."""

    _held: list[Moment] = field(factory=list)
    _lasting: deque[Moment] = field(factory=lambda: deque(maxlen=_REMEMBERED))
    _details: deque[Moment] = field(factory=lambda: deque(maxlen=_REMEMBERED))
    #: Messages that have not arrived yet, by sender and receiver.
    _sent: dict[tuple[str, str], deque[Moment]] = field(
        factory=lambda: defaultdict(lambda: deque(maxlen=_MAX_IN_FLIGHT))
    )

    def add(self, report: Moment) -> None:
        insort(self._held, report, key=_at)

    def take(self, now: float) -> list[Moment]:
        """
        Remove and return the events that have been buffered for long enough.

        :param now: the current time in milliseconds, on the same clock as the reports'
            timestamps.
        """
        count = sum(one["at"] <= now - HELD_BACK for one in self._held)
        reports, self._held = self._held[:count], self._held[count:]
        moments = [
            found for one in reports if (found := self._to_event(one)) is not None
        ]
        for one in moments:
            is_lasting = one["kind"] in ("role", "process", "wires", "disk")
            (self._lasting if is_lasting else self._details).append(one)
        return moments

    def past(self) -> list[Moment]:
        """Return all the events that are still kept, oldest first."""
        return sorted([*self._lasting, *self._details], key=_at)

    def _to_event(self, report: Moment) -> Moment | None:
        """
        Convert a report to an event; return ``None`` if the event is incomplete.

        A message's event is normally complete only once the receiver has reported it.
        """
        match report["kind"]:
            case "sent":
                self._sent[report["from"], report["to"]].append(report)
                # In slow motion the page shows the message in flight.
                return report if report.get("takes") else None
            case "arrived":
                return {**self._as_sent(report), **report, "kind": "message"}
            case "lost":
                lost = {"kind": "message", "sent": report["at"], "lost": True}
                return {**report, **lost}
            case "wires" | "process" if report["state"] in ("cut", "down"):
                # Messages that were in flight will never arrive.
                for ends, sent in self._sent.items():
                    is_affected = set(ends) & set(report.get("others", ends))
                    if report["node"] in ends and is_affected:
                        sent.clear()
                return report
            case _:
                return report

    def _as_sent(self, arrived: Moment) -> Moment:
        """
        Find the sender's report for a message that has arrived.

        The result includes the time at which the message was sent.
        """
        sent = self._sent[arrived["from"], arrived["to"]]
        same = ("what", "term", "words")
        for position, one in enumerate(sent):
            if all(one[name] == arrived[name] for name in same):
                # Any earlier messages were lost.
                for _ in range(position + 1):
                    sent.popleft()
                return {**one, "sent": one["at"]}
        # This is a heartbeat, which the sender does not report.
        return {"sent": arrived["at"]}
