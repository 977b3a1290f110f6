"""
The history of a run of ``hraftd dev``. Each open page and saved file is a copy of it.

Events are kept in three groups with separate limits, so that none displaces another:

- **Changes** of roles, processes, wires and disks, and the tour's progress. All are
  kept. Only beyond :data:`MAX_CHANGES` does the session lose its beginning.
- **Statuses**, which show the logs, votes and timers. Older ones are sampled evenly.
- **Traffic**: messages, and the steps of each write. Heartbeats are dropped first, and
  elections last.

Whenever events are dropped, a ``thinned`` event lists their ids. Pages drop the same
events, and tell the user.

Every tab therefore shows the same history and the same question, even after a reload.
An open page can still save the session after ``hraftd dev`` has stopped.
"""

from __future__ import annotations

import json
from heapq import merge
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING

from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.lab.event_merger import Event

#: How many changes are kept. A lesson has a few hundred.
MAX_CHANGES = 10_000

#: The size of the statuses and of the traffic that are kept, in bytes of JSON.
MAX_STATUS_BYTES = 12 << 20
MAX_TRAFFIC_BYTES = 6 << 20

#: For how many milliseconds after a change traffic shows its effects, at full speed.
_AFTERMATH = 2_000

_CHANGES = ("role", "process", "wires", "disk", "tour")
_ELECTION_MESSAGES = ("pre-vote", "vote", "voted")

#: The fields of a member's status that an election changes.
_ELECTION_FIELDS = ("role", "term", "vote", "yes")

#: The fields of a member's status that change even while nothing happens.
_CLOCKS = ("at", "timer")

#: The ranks of traffic. An idle status, which repeats the last one, has the lowest too.
_IDLE, _WRITE, _EFFECT, _ELECTION = range(4)

#: The rank of a status that shows a step of an election; above any that time gives.
_ELECTION_STATUS = 64

_encode_json = json.JSONEncoder(separators=(",", ":")).encode


def _encode(event: Event) -> bytes:
    """Encode an event as a server-sent event."""
    return f"data: {_encode_json(event)}\n\n".encode("ascii")


@define(eq=False)
class _Record:
    """An event in the session."""

    id: int
    at: float
    encoded: bytes
    #: Records of a lower rank are dropped first.
    rank: float = inf


@define(eq=False)
class _Track:
    """Records, oldest first, that are thinned when they exceed a size."""

    max_bytes: int
    records: list[_Record] = field(factory=list)
    _size: int = 0

    def add(self, record: _Record) -> list[_Record]:
        """
        Add a record, and return the records that were dropped to make room.

        The newest eighth stays complete. The rest shrinks by a quarter of the limit,
        and loses the oldest records of the lowest rank.
        """
        self.records.append(record)
        self._size += len(record.encoded)
        if self._size <= self.max_bytes:
            return []
        older = self.records[: -len(self.records) // 8]
        dropped = []
        for candidate in sorted(older, key=attrgetter("rank")):
            if self._size <= self.max_bytes * 3 // 4:
                break
            dropped.append(candidate)
            self._size -= len(candidate.encoded)
        gone = set(dropped)
        self.records = [kept for kept in self.records if kept not in gone]
        return dropped


@define(eq=False)
class Session:
    """Everything that the page shows of the past, in bounded memory."""

    #: The milliseconds to add to an event's times, to get the time of day.
    _offset: float
    _statuses: _Track = field(factory=lambda: _Track(MAX_STATUS_BYTES))
    _traffic: _Track = field(factory=lambda: _Track(MAX_TRAFFIC_BYTES))
    _changes: list[_Record] = field(factory=list)
    #: The last status that was not idle.
    _news: tuple[Event, _Record] | None = None
    _next_id: int = 0
    #: Changes before this time are missing, and details before that one; or else 0.
    _begin: float = 0
    _thinned_until: float = 0

    def add(self, event: Event) -> bytes:
        """Add an event, and return what open pages need to stay up to date."""
        times: Event = {
            name: round(event[name] + self._offset, 2)
            for name in ("at", "sent")
            if name in event
        }
        encoded = _encode({**event, **times, "id": self._next_id})
        record = _Record(self._next_id, times["at"], encoded)
        self._next_id += 1
        if event["kind"] in _CHANGES:
            dropped = self._add_change(record)
        elif event["kind"] == "status":
            self._rank_status(event, record)
            dropped = self._statuses.add(record)
        else:
            record.rank = self._traffic_rank(event, record.at)
            dropped = self._traffic.add(record)
        if not dropped:
            return encoded
        self._thinned_until = max(self._thinned_until, *(one.at for one in dropped))
        return encoded + self._thinned(dropped)

    def replay(self) -> bytes:
        """Return the whole session for a new page, ending with a ``ready`` event."""
        groups = self._changes, self._statuses.records, self._traffic.records
        encoded = [one.encoded for one in merge(*groups, key=attrgetter("id"))]
        return b"".join([*encoded, self._thinned([]), _encode({"kind": "ready"})])

    def _thinned(self, dropped: Iterable[_Record]) -> bytes:
        limits = {"begin": self._begin, "until": self._thinned_until}
        return _encode({"kind": "thinned", **limits, "ids": [it.id for it in dropped]})

    def _add_change(self, record: _Record) -> list[_Record]:
        """Add a change; past the limit, drop the oldest that are no longer in force."""
        self._changes.append(record)
        if len(self._changes) <= MAX_CHANGES:
            return []
        count = MAX_CHANGES // 4
        older = self._changes[:count]
        newer = self._changes[count:]
        needed = _in_force(older)
        self._changes = [one for one in older if one in needed] + newer
        self._begin = newer[0].at
        return [one for one in older if one not in needed]

    def _rank_status(self, status: Event, record: _Record) -> None:
        """
        Rank a status, and the one that it replaces.

        Time is divided into slots of 1, 2, 4, ... milliseconds. A status ranks by the
        longest slot at whose end it was still true. Dropping the lowest ranks thus
        leaves samples at even intervals, and the state in which each burst ended.
        """
        if self._news is None:
            self._news = status, record
            return
        previous, replaced = self._news
        if _without_clocks(status) == _without_clocks(previous):
            record.rank = _IDLE
            return
        is_first = replaced is self._statuses.records[0]
        if not is_first and replaced.rank != _ELECTION_STATUS:
            replaced.rank = (int(replaced.at) ^ int(record.at)).bit_length()
        if _election(status) != _election(previous):
            record.rank = _ELECTION_STATUS
        self._news = status, record

    def _traffic_rank(self, event: Event, at: float) -> int:
        if event.get("words") == "":
            return _IDLE
        if event.get("what") in _ELECTION_MESSAGES:
            return _ELECTION
        slowdown = self._news[0]["times"] if self._news else 1
        changed_at = self._changes[-1].at if self._changes else -inf
        return _EFFECT if at - changed_at < _AFTERMATH * slowdown else _WRITE


def _in_force(changes: list[_Record]) -> set[_Record]:
    """Return the last change of each role, process, wire and disk, and of the tour."""
    latest = {}
    for record in changes:
        event = json.loads(record.encoded.removeprefix(b"data: "))
        for other in event.get("others", [None]):
            latest[event["kind"], frozenset((event.get("node"), other))] = record
    return set(latest.values())


def _without_clocks(status: Event) -> object:
    return status["times"], [
        {name: value for name, value in member.items() if name not in _CLOCKS}
        for member in status["members"]
    ]


def _election(status: Event) -> object:
    return [list(map(member.get, _ELECTION_FIELDS)) for member in status["members"]]
