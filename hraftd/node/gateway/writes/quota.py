"""
Decides what a leader still accepts when its memory or its disk runs out.

The rule is the same for both: *refuse growth, and keep serving everything else*. Writes
are refused in the order of their :class:`~hraftd.node.kv.growth.Purpose`, so that
deletes always work, and locks and leases work for as long as possible.

- In *memory*, only a write that makes the data larger needs room. Inserts stop at the
  quota. Overwrites may use half of a margin beyond it, and locks all of that margin.
- On a full *disk*, every write needs room in the log. Inserts stop at once. Overwrites,
  calls and locks may use a share of the remaining space, and the rest is kept for the
  writes that free more than they log.

Only the leader checks, before it appends a command. Applying a command never depends on
the quota, so members may have different quotas, or none.
"""

from __future__ import annotations

from collections import Counter
from math import inf
from typing import TYPE_CHECKING, Protocol

from attrs import define, field

from hraftd.common.causes import Cause
from hraftd.common.parsing import format_size
from hraftd.errors import Overloaded
from hraftd.node.kv.codec import kind_of
from hraftd.node.kv.commands import JournalEntry
from hraftd.node.kv.growth import MAX_EXPANSION, Forecast, Growth, Purpose
from hraftd.server.snapshots.lifecycle import ENTRY_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.gateway.application import ApplicationSlot
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

#: The size of the margin, as a fraction of the quota.
MARGIN = 0.05

#: The fraction of the margin that writes of each purpose may use.
_MARGIN_SHARES = {Purpose.LOCK: 1, Purpose.OVERWRITE: 1 / 2, Purpose.INSERT: 0}

#: The fraction of a full disk's remaining space that writes of each purpose may use.
_DISK_SHARES = {Purpose.LOCK: 1 / 2, Purpose.OVERWRITE: 1 / 8, Purpose.INSERT: 0}

#: The same for the calls of a replicated class.
_CALLS_SHARE = 1 / 4
#: The same for the calls of each command. Nobody knows which command frees room, so the
#: one that filled the disk must leave some.
_COMMAND_SHARE = 1 / 16


class QuotaSource(Protocol):
    """Says how large a node's data may be."""

    def limit(self) -> float:
        """Return the quota in bytes, which is infinite while none is enforced."""

    def exempt_bytes(self) -> int:
        """Return how many bytes of the data do not count towards the quota yet."""


@define(eq=False)
class Quota:
    """The leader's account of the stored data, and of the commands in flight."""

    _server: RaftServer
    _store: KeyValueStore
    #: Returns the quota in bytes, which is infinite while none is enforced.
    limit: Callable[[], float]
    #: Returns how many bytes of the data do not count towards the quota yet.
    exempt_bytes: Callable[[], int]
    _application: ApplicationSlot
    #: The size of the largest value that this node accepts.
    _max_value_bytes: int
    #: The room that is certainly left in the given term, even if every command since
    #: the last measurement has added as much as it could.
    _credit: float = field(default=0, init=False)
    _term: int = field(default=0, init=False)
    #: The unapplied entries that have been measured in that term.
    _forecast: Forecast = field(init=False)
    #: The size of the data and of those entries together, when they were measured.
    _projected_bytes: int = field(default=0, init=False)
    #: The smallest size that the data has had at a measurement in this term, since it
    #: was last restored or within the quota. Each restore begins a new epoch.
    _low_water: float = field(default=inf, init=False)
    _epoch: int = field(default=0, init=False)
    #: The log space that was used on a full disk since the snapshot at this index.
    _logged_bytes: int = field(default=0, init=False)
    _logged_by_command: Counter[str] = field(factory=Counter, init=False)
    _snapshot_index: int = field(default=0, init=False)

    def __attrs_post_init__(self) -> None:
        self._forecast = Forecast(self._store)
        # The next measurement may be far off, and the forecast holds copies of values.
        self._server.on_change(
            lambda: self._forecast.forget_applied(self._server.last_applied)
        )

    @property
    def how_to_raise(self) -> str:
        """The advice by which old followers recognize a refusal (see ``causes``)."""
        return f"restart the nodes with {self._server.spelling.larger_quota}"

    @property
    def is_full(self) -> bool:
        """Whether this node, as the leader, would refuse to add a large value."""
        limit = self.limit()
        large = min(self._max_value_bytes, limit * MARGIN)
        return self._store.data_bytes + large > limit + self.exempt_bytes()

    def check(self, command: bytes) -> None:
        """Raise ``Overloaded`` if a command adds data for which there is no room."""
        self._credit -= MAX_EXPANSION * len(command)
        is_restoring = self._store.is_restoring
        term = self._server.consensus.current_term
        if self._credit >= 0 and term == self._term and not is_restoring:
            return
        self._credit = 0
        if (limit := self.limit()) == inf:
            return
        exempt = self.exempt_bytes()
        used = self._store.data_bytes - exempt + self._measure_in_flight()
        self._low_water = min(self._low_water, used) if used > limit else inf
        size = MAX_EXPANSION * len(command)
        if used + size > limit:
            size, purpose, prolonged = self._growth_of(command)
            needed = size + prolonged
            if needed > 0 and used + size > self._ceiling(limit, purpose):
                is_settled = self._server.is_established_leader
                if not is_settled or self._forecast.restore_index:
                    # A restore, or the entries of earlier terms, may yet delete data.
                    raise Overloaded("the leader is still applying its log; try again")
                raise Overloaded(
                    f"the quota of the leader, {self._server.server_id}, is full: the "
                    f"data takes {format_size(used)} of {format_size(limit)}, and this "
                    f"write would add {format_size(needed)}; delete keys, or "
                    f"{self.how_to_raise}",
                    Cause.QUOTA_EXCEEDED,
                )
        if not is_restoring:
            # The exemption may end before the next measurement.
            self._credit = limit - used - exempt - size

    def _ceiling(self, limit: float, purpose: Purpose) -> float:
        """Return the size that the data may reach through a write of some purpose."""
        share = _MARGIN_SHARES[purpose]
        margin = limit * MARGIN
        if share and limit + margin < self._low_water < inf:
            least = self._store.tuning.least_margin_bytes
            return self._low_water + share * min(margin, least)
        return limit + share * margin

    def _growth_of(self, command: bytes) -> Growth:
        """Return the effect of a command, once the entries in flight are measured."""
        index = self._server.consensus.log.last_index + 1
        return self._forecast.growth_of(index, command)

    def _measure_in_flight(self) -> int:
        """Return how much the entries that are not applied yet will add."""
        core = self._server.consensus
        applied = self._server.last_applied
        self._forecast.forget_applied(applied)
        stored = self._store.data_bytes
        epoch = self._store.history.epoch
        if core.current_term != self._term or epoch != self._epoch:
            self._term = core.current_term
            self._epoch = epoch
            self._low_water = inf
            self._credit = 0
            self._forecast = Forecast(self._store)
        elif stored + self._forecast.size < self._projected_bytes:
            # An entry that was measured as an overwrite may have lost its key since.
            self._forecast = Forecast(self._store)
        first = max(self._forecast.last_index, applied, core.log.memory_index) + 1
        for entry in core.log.between(first, core.log.last_index):
            if isinstance(entry.payload, bytes):
                self._forecast.append(entry.index, entry.payload)
        self._projected_bytes = stored + self._forecast.size
        if self._forecast.restore_index:
            return self._forecast.size + max(self._store.staged_bytes - stored, 0)
        return self._forecast.size

    @property
    def _free_disk_bytes(self) -> int:
        """The space left on the fullest disk that a commit needs, if any is full."""
        health = self._server.health
        _, of_follower = health.full_follower or ("", None)
        spaces = health.free_log_bytes, of_follower
        return min((space for space in spaces if space is not None), default=0)

    def fits_on_full_disk(self, command: bytes) -> bool:
        """Return whether a command is accepted although a disk is full."""
        self._measure_in_flight()
        size, purpose, _ = self._growth_of(command)
        cost = len(command) + ENTRY_BYTES
        if purpose is Purpose.DELETE or size + cost < 0:
            return True
        if size <= 0:
            # It frees no space until the next snapshot, but may be the way out.
            purpose = min(purpose, Purpose.LOCK if size else Purpose.OVERWRITE)
        snapshot_index = self._server.consensus.log.snapshot_index
        if snapshot_index != self._snapshot_index:
            self._snapshot_index = snapshot_index
            self._logged_bytes = 0
            self._logged_by_command.clear()
        room = self._logged_bytes + self._free_disk_bytes
        share = _DISK_SHARES[purpose]
        names = set[str]()
        if kind_of(command) is JournalEntry:
            # An entry without calls, such as a request for a checkpoint, has no name.
            share = _CALLS_SHARE
            names = self._application.commands_in(command) or {""}
        by_command = max(
            (self._logged_by_command[name] for name in names), default=-inf
        )
        if (
            self._logged_bytes + cost > room * share
            or by_command + cost > room * _COMMAND_SHARE
        ):
            return False
        self._logged_bytes += cost
        self._logged_by_command.update(dict.fromkeys(names, cost))
        return True
