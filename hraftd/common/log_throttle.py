"""
Limits how often mistakes of callers are logged.

Any program can connect to the Raft port, again and again. An operator should see its
mistakes in the log, but they must not fill the disk. So for each caller and each kind
of mistake, a *topic*, there are a few lines at first and then one a minute, which says
how many were left out. There are at most ``MAX_TOPICS`` topics; when more are needed at
a time, the rest share one.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

#: The usual pause between two lines about one topic, after its first few.
PAUSE_SECONDS = 60.0

#: How many topics have limits of their own.
MAX_TOPICS = 256


@define
class _Topic:
    """One kind of mistake of one caller."""

    #: How many lines may be logged now, and the time at which one was last added.
    lines: int
    since: float
    #: When the mistake was last made.
    latest: float
    #: Lines that were not logged since the last one that was.
    left_out: int = 0


@define(eq=False)
class LogThrottle:
    """Logs a bounded number of lines a minute, and counts the others."""

    _clock: IReactorTime
    #: Seconds between two lines about one topic, after its first few.
    _pause: float = PAUSE_SECONDS
    #: By caller and kind of mistake; the least recent one comes first.
    _topics: OrderedDict[tuple[str, str], _Topic] = field(factory=OrderedDict)

    def log(
        self, who: str, kind: str, write: Callable[[str], object], *, first: int = 5
    ) -> None:
        """
        Log a line, unless the limit of its topic is reached.

        :param who: the caller: its host, and its id if it was accepted.
        :param kind: the kind of mistake, in words that the caller cannot choose.
        :param write: logs the line. Its argument is to be added at the end: how many
            lines were left out before, or nothing.
        :param first: how many lines are logged at once before the limit of one in
            a pause applies.
        """
        topic = self._topic(who, kind, first)
        if topic.lines < 1:
            topic.left_out += 1
            return
        topic.lines -= 1
        left_out, topic.left_out = topic.left_out, 0
        write(f" ({left_out} more like it were not logged)" if left_out else "")

    def _topic(self, who: str, kind: str, first: int) -> _Topic:
        now = self._clock.seconds()
        if (who, kind) not in self._topics:
            self._forget(now)
            if len(self._topics) >= MAX_TOPICS:
                who, kind, first = "", "", 1
        topic = self._topics.setdefault((who, kind), _Topic(first, now, now))
        self._topics.move_to_end((who, kind))
        added = int((now - topic.since) / self._pause)
        topic.lines = min(first, topic.lines + added)
        topic.since += added * self._pause
        topic.latest = now
        return topic

    def _forget(self, now: float) -> None:
        """Make room: forget topics without a mistake for a whole pause."""
        while len(self._topics) >= MAX_TOPICS:
            oldest, topic = next(iter(self._topics.items()))
            if now - topic.latest < self._pause:
                return
            del self._topics[oldest]
