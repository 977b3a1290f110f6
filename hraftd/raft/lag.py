"""
How far a replica is behind, measured in time.

A member that answers heartbeats is alive, but not necessarily up to date: its disk may
be hung, or its link may be too slow to carry the entries. A count of missing entries
says little, since a busy cluster appends thousands in a moment. Instead, a :class:`Lag`
measures time: a replica is five ticks behind if it has all the entries that existed
five ticks ago, but lacks later ones. The paper has no such measure.
"""

from __future__ import annotations

from collections import deque

from attrs import Factory, define

#: The maximum number of marks. Beyond it, a shrinking lag is overestimated.
MAX_MARKS = 1024


@define
class Lag:
    """The lag of one replica: a follower's log, or a server's state machine."""

    #: The latest tick at which the source had nothing that the replica lacks now;
    #: ``None`` if no such tick is known.
    _current_at: int | None = None
    #: The indexes that the replica has not reached yet, each with the last tick at
    #: which it was the source's last index.
    _marks: deque[tuple[int, int]] = Factory(deque)

    def expect(self, index: int, tick: int) -> None:
        """Record the index that a fully up-to-date replica would have at this tick."""
        marks = self._marks
        if marks and (marks[-1][0] == index or len(marks) == MAX_MARKS):
            marks.pop()
        marks.append((index, tick))

    def ticks(self, index: int, now: int) -> int | None:
        """
        Return the lag, in ticks, of a replica that has reached this index.

        :return: ``None`` if it has never been up to date.
        """
        marks = self._marks
        while marks and marks[0][0] <= index:
            _, self._current_at = marks.popleft()
        return None if self._current_at is None else now - self._current_at
