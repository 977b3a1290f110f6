"""
Merges the reports of all nodes into chronological order.

Each node reports through its own pipe, so reports arrive slightly out of order. They
are buffered briefly and then sorted by timestamp; all processes on a machine share the
same clock. The sender and the receiver of a message each report their side of it, and
the two reports are combined into one event.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections import defaultdict, deque
from operator import itemgetter
from typing import Any

from attrs import define, field

from hraftd.lab.states import ProcessState, WireState

#: How long a report is buffered, so that earlier ones can arrive, in milliseconds.
REORDER_DELAY = 80.0

#: How many in-flight messages are tracked from one node to another.
_MAX_IN_FLIGHT = 200

_timestamp = itemgetter("at")

#: An event for the page, as JSON.
type Event = dict[str, Any]


@define
class EventMerger:
    """Sorts the nodes' reports by time."""

    _buffer: list[Event] = field(factory=list)
    #: Messages that have not arrived yet, by sender and receiver.
    _in_flight: dict[tuple[str, str], deque[Event]] = field(
        factory=lambda: defaultdict(lambda: deque(maxlen=_MAX_IN_FLIGHT))
    )

    def add(self, report: Event) -> None:
        """Buffer a report, in order of its timestamp."""
        insort(self._buffer, report, key=_timestamp)

    def pop_ready(self, now: float) -> list[Event]:
        """
        Remove and return the events that have been buffered for long enough.

        :param now: the current time in milliseconds, on the same clock as the reports'
            timestamps.
        """
        count = bisect_right(self._buffer, now - REORDER_DELAY, key=_timestamp)
        reports = self._buffer[:count]
        self._buffer = self._buffer[count:]
        return [event for event in map(self._to_event, reports) if event is not None]

    def _to_event(self, report: Event) -> Event | None:
        """
        Convert a report to an event; return ``None`` if the event is incomplete.

        A message's event is normally complete only once the receiver has reported it.
        """
        match report["kind"]:
            case "sent":
                self._in_flight[report["from"], report["to"]].append(report)
                # In slow motion the page shows the message in flight.
                return report if report.get("takes") else None
            case "arrived":
                return {**self._find_sent(report), **report, "kind": "message"}
            case "lost":
                lost = {"kind": "message", "sent": report["at"], "lost": True}
                return {**report, **lost}
            case "wires" if report["state"] == WireState.CUT:
                self._drop_in_flight(report["node"], report["others"])
            case "process" if report["state"] == ProcessState.STOPPED:
                self._drop_in_flight(report["node"])
        return report

    def _drop_in_flight(self, node: str, peers: list[str] | None = None) -> None:
        """Forget the messages between a node and ``peers``, or all its peers."""
        for ends, messages in self._in_flight.items():
            if node in ends and (peers is None or any(peer in ends for peer in peers)):
                messages.clear()

    def _find_sent(self, arrived: Event) -> Event:
        """
        Find the sender's report for a message that has arrived.

        The result includes the time at which the message was sent.
        """
        in_flight = self._in_flight[arrived["from"], arrived["to"]]
        identity = itemgetter("what", "term", "words")
        for position, sent in enumerate(in_flight):
            if identity(sent) == identity(arrived):
                # Any earlier messages were lost.
                for _ in range(position + 1):
                    in_flight.popleft()
                return {**sent, "sent": sent["at"]}
        # This is a heartbeat, which the sender does not report.
        return {"sent": arrived["at"]}
