"""
Decides whether a snapshot fits on the disk, and whether it is needed to free space.

*Work that can wait never stops a node.* A write that fails is fatal, so no snapshot may
use the space that the log needs. :class:`SnapshotRoom` refuses a snapshot that does not
fit, whether this server takes it or receives it. It checks before and while it writes,
counts the free pages in the database, and leaves up to 29 MiB for the log.

*Deleting data is enough to get its space back.* The usual thresholds count only what is
written, and a delete writes little. :class:`Waste` notices when the stored snapshot and
log hold much that a new snapshot would drop.

*Garbage is freed while that is still possible.* Only a snapshot frees the log, and it
needs room itself. So it is taken before the log has used up that room, and trailing
entries, which need no snapshot to be freed, are discarded whenever room is short.

None of this is in the paper; dissertation 5.1.2 gives the usual thresholds.

While a snapshot does not fit, the log keeps growing, ``POST /snapshot`` and backups get
a 503, and a follower declines the leader's snapshot. If even the deletes that would
make room do not fit into the log, the disk has to be enlarged.
"""

from __future__ import annotations

from contextlib import closing
from math import inf
from typing import TYPE_CHECKING

from attrs import define, field
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hraftd.errors import DiskStalled, SnapshotImpossible

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.common.tuning import Tuning
    from hraftd.interfaces import IStateMachine
    from hraftd.server.capabilities import StorageCapabilities

_log = Logger()

#: On a full disk, a snapshot is worthwhile once it frees this share of the remaining
#: space. That is before a leader stops accepting overwrites. On a disk that is only
#: short of room, it must free this share of its own size.
_GAIN_SHARE = 1 / 16

#: The share of the last space that a snapshot can fill, given its overhead on disk.
_USABLE_SHARE = 7 / 8


@define(eq=False)
class Waste:
    """Compares the size of the data with what the snapshot and the log hold."""

    #: Returns a lower bound on the size of a snapshot of the current state.
    size: Callable[[], int]
    _tuning: Tuning
    #: That size at the latest snapshot, and the largest that it has been since. A start
    #: passes through all of these states, so it needs memory for the largest.
    _base: int = field(init=False)
    _peak: int = field(init=False)
    _unsampled_bytes: int = field(default=0, init=False)

    def __attrs_post_init__(self) -> None:
        self.reset(self.size())

    def reset(self, size: int) -> None:
        """Record a new snapshot, which began when the data had the given size."""
        self._base = self._peak = size
        self.sample()

    def applied(self, entry_bytes: int) -> None:
        """Count an applied entry, which may have made the data larger."""
        self._unsampled_bytes += entry_bytes
        if self._unsampled_bytes >= self._tuning.unmeasured_bytes:
            self.sample()

    def sample(self) -> None:
        """Record the current size of the data."""
        self._unsampled_bytes = 0
        if (size := self.size()) > self._peak:
            self._peak = size

    @property
    def has_halved(self) -> bool:
        """Whether a start would load at least twice as much data as is left."""
        size = self.size()
        return self._peak - size >= max(size, self._tuning.least_shrinkage_bytes)

    def is_worth_freeing(self, log_bytes: int, free_bytes: int) -> bool:
        """Return whether a snapshot would free enough of a full disk."""
        size = self.size()
        gain = self._base + log_bytes - size
        # A snapshot that frees more than it writes is always worthwhile.
        enough = min(free_bytes * _GAIN_SHARE, size)
        return gain >= max(enough, self._tuning.least_gain_bytes)

    def is_crowding(self, log_bytes: int, room: float) -> bool:
        """
        Return whether to take a snapshot now, while the disk still has room for one.

        That is the case once the obsolete data in the stored snapshot and the log is
        as large as the space that would stay free while a new snapshot is written. A
        snapshot that would free very little is not worth taking.

        :param room: the bytes that are available for a snapshot.
        """
        size = self.size()
        gain = self._base + log_bytes - size
        least = max(size * _GAIN_SHARE, self._tuning.least_gain_bytes)
        return gain >= max(room - size, least)


@define(eq=False)
class SnapshotRoom:
    """Refuses the snapshots that do not fit on the disk, and logs each cause once."""

    _storage: StorageCapabilities
    _state_machine: IStateMachine
    _clock: IReactorTime
    #: A snapshot up to this size may use the margin that a node leaves for its log.
    _most_small_bytes: int
    #: Discards the trailing entries.
    _trim_log: Callable[[], object]
    #: The latest measurement for a snapshot from the leader; whether one is running.
    _room_to_receive: float = inf
    _is_measuring: bool = False
    #: Whether a refusal has been logged since the latest snapshot.
    _has_refused_own: bool = False
    _has_refused_received: bool = False
    _log_room: float = inf
    _advice: str | None = None

    def record_disk(self, log_room: float, advice: str | None) -> None:
        """
        Record all the space that is left, which is infinite unless the disk is full.

        :param advice: what to do, if deleting keys would not be enough.
        """
        self._log_room = log_room
        self._advice = advice

    @property
    def _small_bytes(self) -> float:
        """The size up to which a snapshot is accepted without measuring the room."""
        return min(self._most_small_bytes, self._log_room * _USABLE_SHARE)

    @property
    def can_measure(self) -> bool:
        """Whether the storage checks its free space while a snapshot is written."""
        return self._storage.room_to_take is not None

    async def room_for(self, size: int) -> float:
        """Return the room for this much new data; infinite if it need not be known."""
        measure = self._storage.room_to_take
        if measure is None or size <= self._small_bytes:
            return inf
        return await measure(size)

    async def check_own(self, least: int, most: int, free_bytes: int | None) -> None:
        """
        Check that a snapshot of the current state would fit, without writing it.

        :param least: a lower bound on its size.
        :param most: a size that it is unlikely to exceed.
        :param free_bytes: the room to assume if the storage cannot measure it.
        :raises SnapshotImpossible: if it would not fit.
        """
        measure = self._storage.room_to_take
        room = free_bytes
        if measure is not None and most > self._small_bytes:
            room = await measure(most)
            if room < most:
                self._trim_log()
                room = await measure(most)
        if room is None or most <= (limit := max(room, self._small_bytes)):
            return
        size = least if least > limit else await self._exact_size()
        if size > limit:
            raise self.refuse_own(self._too_large(size, room))

    async def _exact_size(self) -> int:
        size = 0
        with closing(self._state_machine.snapshot()) as chunks:
            for data in chunks:
                size += len(data)
                await deferLater(self._clock, 0)
        return size

    def refuse_own(self, reason: str) -> SnapshotImpossible:
        """Return the error for a snapshot that this server has no room to take."""
        if not self._has_refused_own:
            self._has_refused_own = True
            _log.warn("cannot take a snapshot: {reason}", reason=reason)
        return SnapshotImpossible(reason)

    def check_received(self, size: int) -> None:
        """
        Check that there is room for a snapshot from the leader, before each chunk.

        This uses the previous measurement and starts the next, so that chunks stay in
        order. The first chunk may therefore be accepted although the rest is not.

        :raises DiskStalled: if the snapshot does not fit. The leader then sends the
            chunk again later.
        """
        measure = self._storage.room_to_receive
        if measure is None or size <= self._small_bytes:
            return
        if not self._is_measuring:
            self._is_measuring = True
            # If the storage has failed, the next save will report it.
            measure(size).addCallbacks(self._measured, lambda _: None)
        if size > self._room_to_receive:
            self._trim_log()
            reason = self._too_large(size, self._room_to_receive)
            if not self._has_refused_received:
                self._has_refused_received = True
                _log.warn("cannot receive a snapshot: {reason}", reason=reason)
            raise DiskStalled(reason)

    def _measured(self, room: int) -> None:
        self._room_to_receive = room
        self._is_measuring = False

    def taken(self) -> None:
        """Record that this server has taken a snapshot."""
        self._has_refused_own = False

    def received(self) -> None:
        """Record that this server has stored a snapshot from the leader."""
        self._has_refused_received = False
        self._room_to_receive = inf

    def _too_large(self, size: int, room: float) -> str:
        advice = self._advice or "delete more keys, or enlarge the disk"
        return (
            f"the snapshot needs {size / 1e6:.1f} MB, but the disk has only "
            f"{room / 1e6:.1f} MB free; {advice}"
        )
