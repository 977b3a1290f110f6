"""
Rate-limits log messages about misbehaving clients and peers.

Any program can connect to the Raft port and cause the same error repeatedly. The
operator should see such errors in the log, but they must not fill the disk. Messages
are therefore grouped into *topics*, one for each remote peer and error category. A
topic may log a few lines at first, and then one line per minute, which reports how many
were suppressed. At most ``MAX_TOPICS`` topics are tracked at a time; all further
messages share a single topic.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

#: The default interval between lines about one topic, after its first few.
LOG_INTERVAL_SECONDS = 60.0

#: How many topics have limits of their own.
MAX_TOPICS = 256


@define
class _Topic:
    """The rate-limit state for one error category from one remote peer."""

    #: How many lines may be logged now, and when that allowance last increased.
    lines: int
    since: float
    #: When the mistake was last made.
    latest: float
    #: The number of lines suppressed since the last one that was logged.
    suppressed: int = 0


@define(eq=False)
class LogThrottle:
    """Logs a limited number of lines per minute, and counts the suppressed ones."""

    _clock: IReactorTime
    #: Seconds between two lines about one topic, after its first few.
    _pause: float = LOG_INTERVAL_SECONDS
    #: By caller and kind of mistake; the least recent one comes first.
    _topics: OrderedDict[tuple[str, str], _Topic] = field(factory=OrderedDict)

    def log(
        self, who: str, kind: str, write: Callable[[str], object], *, first: int = 5
    ) -> None:
        """
        Log a line, unless this peer has reached its limit for this error category.

        :param who: identifies the remote peer by its host and, if its connection was
            accepted, by its id as well.
        :param kind: the error category. It must not be controlled by the peer, which
            could otherwise evade the limit by varying it.
        :param write: a function that logs the line. It is passed a suffix to append,
            which says how many lines were suppressed, or is empty if none were.
        :param first: how many lines may be logged in a burst before the limit of one
            per interval applies.
        """
        topic = self._topic(who, kind, first)
        if topic.lines < 1:
            topic.suppressed += 1
            return
        topic.lines -= 1
        suppressed, topic.suppressed = topic.suppressed, 0
        write(f" ({suppressed} similar messages suppressed)" if suppressed else "")

    def _topic(self, who: str, kind: str, first: int) -> _Topic:
        now = self._clock.seconds()
        if (who, kind) not in self._topics:
            self._forget(now)
            if len(self._topics) >= MAX_TOPICS:
                who = ""
                kind = ""
                first = 1
        topic = self._topics.setdefault((who, kind), _Topic(first, now, now))
        self._topics.move_to_end((who, kind))
        added = int((now - topic.since) / self._pause)
        topic.lines = min(first, topic.lines + added)
        topic.since += added * self._pause
        topic.latest = now
        return topic

    def _forget(self, now: float) -> None:
        """Free space in a full table by dropping peers with no recent errors."""
        while len(self._topics) >= MAX_TOPICS:
            oldest, topic = next(iter(self._topics.items()))
            if now - topic.latest < self._pause:
                return
            del self._topics[oldest]
