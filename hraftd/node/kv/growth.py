"""
Forecasts how much data a command will add, and how urgently it is needed.

A leader that is short of memory or disk space decides by this forecast what it still
accepts (:mod:`hraftd.node.gateway.writes.quota`). It evaluates the command as the store
will, after the entries that precede it in the log, and compares each key before and
after. So only a write's net effect counts, whichever API it came from.

A clock entry or a prefix delete may remove any number of keys, so it frees no room
until it is applied. But later commands do not see those keys, which may send a
transaction down its other branch. An expiry can be late, after an outage or if many
keys are due, so such a command is evaluated with the keys too, and the larger growth
counts.
"""

from __future__ import annotations

import struct
from collections import deque
from contextlib import suppress
from enum import IntEnum
from heapq import merge
from itertools import groupby, islice
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from hraftd.common.encoding.entries import CodecError
from hraftd.common.steps import run_to_completion
from hraftd.node.kv.codec import (
    count_pairs,
    decode_command,
    needs_stamp,
    read_envelope,
    without_authors,
)
from hraftd.node.kv.codec.sets import read_long_set
from hraftd.node.kv.commands import (
    BackupChunk,
    Batch,
    Delete,
    DeletePrefix,
    Idempotent,
    JournalEntry,
    RenewLeases,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.declarations import DECLARATIONS, WhenFull
from hraftd.node.kv.etcd import checks
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand, evaluate
from hraftd.node.kv.etcd.layout import (
    COMPACTED,
    KEYS,
    LEASED,
    LEASES,
    MEMBERS,
    KeyValue,
)
from hraftd.node.kv.etcd.requests import Compare, Put, Txn
from hraftd.node.kv.etcd.state import stored_in
from hraftd.node.kv.etcd.view import MAX_EXAMINED_BY_WRITE, View
from hraftd.node.kv.records import INDEX_BYTES, extra_bytes_of, record_of
from hraftd.node.kv.staged_backup import CANCEL
from hraftd.node.kv.state import ITEM_BYTES, SAME_DEADLINE, run

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hraftd.common.tuning import Tuning
    from hraftd.node.kv.declarations import Part
    from hraftd.node.kv.etcd.layout import Stored
    from hraftd.node.kv.state import Changes
    from hraftd.node.kv.store import KeyValueStore

#: No command adds more than this many bytes of data for each of its own bytes.
MAX_EXPANSION = 64

#: The largest key and value, together, that can be a lock or a member's status.
MAX_LOCK_ITEM_BYTES = 2048

#: The longest TTL of a new lock or lease that gets priority, in milliseconds. If such
#: keys use up the room for locks, it is free again this long after their last renewal.
BRIEF_TTL = 5 * 60 * 1000

#: Giving a brief key at least this TTL is not taken for the late renewal of a lock.
_LONG_TTL = 60 * 60 * 1000

#: The line before an etcd value ends within this many bytes of a record.
_LINE_END = 80

#: The keys that are written on the way out of a full quota, and that are free while
#: their records are smaller than this. etcd's procedure begins with a compaction, and
#: another way is to replace the members with larger machines.
_EXEMPT_BYTES = {COMPACTED: _LINE_END, MEMBERS: 1 << 16}

#: A key's record, and the milliseconds until it expires, if it does.
type _Item = tuple[bytes, int | None]


class Purpose(IntEnum):
    """What a write is for. When room is short, the later members are refused first."""

    #: Cannot store anything: deletes, reads and the ticks of the clock.
    DELETE = 0
    #: Takes, renews or fails to get a lock or a lease. A lock is a small key that
    #: expires. If it is new, the write must have a condition, and its TTL be brief.
    LOCK = 1
    #: Replaces a value with one that is small or no larger, or takes a lock for long.
    OVERWRITE = 2
    INSERT = 3


class Growth(NamedTuple):
    """How many bytes a command adds to the data, and what it is for."""

    #: Negative if the command frees room.
    size: int = 0
    purpose: Purpose = Purpose.DELETE
    #: The size of the small keys that it keeps for long, instead of letting them expire
    #: soon. They may have been accepted as locks, whose room they must not occupy.
    prolonged: int = 0


class Forecast:
    """
    The keys of a store as they will be once some log entries have been applied.

    :ivar size: how many bytes those entries add.
    :ivar last_index: the last of them, or 0.
    :ivar batch_offset: what they add to the store's index offset.
    :ivar clock: the latest of their timestamps.
    :ivar restore_index: the last of them that ends a restore, or 0. The backup decides
        what later entries do, so each counts with the most that it could add.
    """

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        self.size = self.last_index = self.batch_offset = self.clock = 0
        self.restore_index = 0
        #: Each entry's index, growth and batch offset, and the keys that it changes.
        self._entries: deque[tuple[int, int, int, list[str]]] = deque()
        #: The latest change to each of those keys, with the index of its entry.
        self._changed: dict[str, tuple[int, _Item | None]] = {}
        #: The prefixes that those entries delete, by index.
        self._prefixes: dict[int, str] = {}
        #: The deadlines of the changed keys.
        self._deadlines: dict[str, int | None] = {}
        #: The index and time of the last of those entries that removes expired keys.
        self._expiry = 0, 0
        #: The index at which each expired lease is granted again, without its old keys.
        self._regranted: dict[str, int] = {}

    def growth_of(self, index: int, command: bytes) -> Growth:
        """Return the effect of a command, if it became the next entry."""
        growth, _ = self._evaluate(index, command)
        return growth

    def append(self, index: int, command: bytes) -> None:
        """Add the next log entry."""
        (size, _, _), evaluation = self._evaluate(index, command)
        self.clock = evaluation.now
        if evaluation.expires_keys:
            self._expiry = index, self.clock
        if evaluation.ends_restore:
            self._expect_restore(index)
        if evaluation.deleted_prefix is not None:
            self._prefixes[index] = evaluation.deleted_prefix
        for key, item in evaluation.changes.items():
            old_lease = key.startswith(LEASES) and self.item(key)
            if old_lease and self.is_removed(key, old_lease):
                self._regranted[key] = index
            self._changed[key] = index, item
            self._deadlines[key] = evaluation.deadlines[key]
        self._entries.append(
            (index, size, evaluation.batch_offset, [*evaluation.changes])
        )
        self.batch_offset += evaluation.batch_offset
        self.size += size
        self.last_index = index

    def _expect_restore(self, index: int) -> None:
        """Stop counting on what earlier entries free, since a restore undoes that."""
        self.restore_index = index
        self._entries = deque(
            (at, max(size, 0), offset, keys) for at, size, offset, keys in self._entries
        )
        self.size = sum(size for _, size, _, _ in self._entries)

    def _evaluate(self, index: int, command: bytes) -> tuple[Growth, _Evaluation]:
        command = without_authors(command)
        expected = _Evaluation(self, self._store, index, hides_removed=True)
        growth = expected.measure(command)
        if expected.has_seen_removed:
            if_late = _Evaluation(self, self._store, index, hides_removed=False)
            growth = max(growth, if_late.measure(command))
        if self.restore_index and expected.depends_on_keys:
            may_store = growth.purpose is not Purpose.DELETE
            size = MAX_EXPANSION * len(command) if may_store else 0
            growth = growth._replace(size=size)
        return growth, expected

    def forget_applied(self, applied: int) -> None:
        """Drop the entries up to an index, which the store now reflects."""
        while self._entries and self._entries[0][0] <= applied:
            index, size, batch_offset, keys = self._entries.popleft()
            self.batch_offset -= batch_offset
            self.size -= size
            self._prefixes.pop(index, None)
            if self.restore_index == index:
                self.restore_index = 0
            if self._expiry[0] == index:
                self._expiry = 0, 0
            for key in keys:
                if self._regranted.get(key) == index:
                    del self._regranted[key]
                if self._changed[key][0] == index:
                    del self._changed[key], self._deadlines[key]

    def item(self, key: str) -> _Item | None:
        """Return what a key will hold, or ``None`` if it will not exist."""
        if key in self._changed:
            return self._changed[key][1]
        if (record := self._store.record(key)) is None:
            return None
        seconds = self._store.ttl(key)
        return record, None if seconds is None else round(seconds * 1000)

    def deadline(self, key: str) -> int | None:
        """Return when a key will expire, by the cluster's clock."""
        if key in self._deadlines:
            return self._deadlines[key]
        return self._store.etcd_state.deadline(key)

    def is_removed(self, key: str, item: _Item) -> bool:
        """Return whether a prefix delete or an expiry follows a key's last change."""
        changed_at, _ = self._changed.get(key, (0, None))
        for index, prefix in self._prefixes.items():
            if index > changed_at and key.startswith(prefix):
                return True
        index, now = self._expiry
        if index <= changed_at:
            return False
        lease = _lease_of(key, item)
        if lease and self._regranted.get(lease, 0) > changed_at:
            return True
        deadline = self.deadline(lease or key)
        return deadline is not None and deadline <= now

    def lifetime(self, key: str, item: _Item) -> int | None:
        """Return the milliseconds until a key or its lease expires, if either does."""
        _, ttl = item
        if lease := _lease_of(key, item):
            _, ttl = self.item(lease) or (b"", None)
        return ttl

    def names(self, prefix: str, first: str) -> Iterator[str]:
        """Yield the keys that will exist and have a prefix, in order from ``first``."""
        changed = self._changed
        new = [key for key in changed if key >= first and key.startswith(prefix)]
        stored = self._store.etcd_state.names(prefix, first)
        for key, _ in groupby(merge(sorted(new), stored)):
            if key not in changed or changed[key][1] is not None:
                yield key


class _Evaluation:
    """
    Evaluates one command on a forecast. It is also etcd's view of the state.

    :ivar changes: what the command leaves in each key that it changes.
    :ivar deleted_prefix: set if the command deletes a prefix, which is not evaluated.
    :ivar deadlines: when the keys in ``changes`` expire.
    :ivar now: the cluster's clock after the command.
    :ivar expires_keys: whether it is a clock entry, which is not evaluated either.
    :ivar ends_restore: whether it is the last chunk of a backup.
    :ivar depends_on_keys: whether keys or idempotency keys can change its effect.
    :ivar has_seen_removed: whether it has read a key that such an entry removes first.
    """

    def __init__(
        self,
        before: Forecast,
        store: KeyValueStore,
        index: int,
        *,
        hides_removed: bool,
    ) -> None:
        self._hides_removed = hides_removed
        self.has_seen_removed = self.expires_keys = False
        self.depends_on_keys = self.ends_restore = False
        self.now = max(before.clock, store.clock)
        self.deleted_prefix: str | None = None
        self._before = before
        self._store = store
        self._index = store.client_index(index) + before.batch_offset
        self.batch_offset = 0
        #: Looking at more keys than this would delay heartbeats.
        self._keys_left = store.tuning.forecast_keys
        self.changes: dict[str, _Item | None] = {}
        self.deadlines: dict[str, int | None] = {}

    def measure(self, command: bytes) -> Growth:
        if (pairs := count_pairs(command)) > self._keys_left:
            size = _size_if_all_new(command, pairs, self._store.tuning)
            return Growth(size, Purpose.INSERT)
        try:
            return self._of_part(decode_command(command))
        except CodecError:
            # A newer server may have forwarded it.
            return Growth(len(command), Purpose.INSERT)

    def _of_part(self, part: Part) -> Growth:
        if isinstance(part, Timestamped):
            self.now = max(self.now, part.now)
            self.expires_keys = part.command is None
        match part:
            case Idempotent(key) if self._store.knows_idempotency_key(key):
                # A retry must get the first attempt's outcome, rather than a refusal.
                self.depends_on_keys = True
                return Growth(0, Purpose.LOCK)
            case Set() | Delete():
                changes = self._run(Transaction((), (part,)))
                is_conditional = False
            case DeletePrefix(prefix):
                self.deleted_prefix = prefix
                return Growth()
            case Transaction():
                changes = self._run(part)
                is_conditional = bool(part.conditions)
            case EtcdCommand():
                changes = self._run_etcd(part)
                if part.txn and (size := self._size_if_undecided(part.txn)):
                    return Growth(size, Purpose.INSERT)
                is_conditional = bool(part.grant or (part.txn and part.txn.compare))
            case RenewLeases():
                return Growth(0, Purpose.LOCK)
            case Batch():
                # One client's delete must not make room for another's insert.
                return _total(_added(self._of_part(it)) for it in _parts_of(part))
            case EtcdBatch(commands):
                return self._of_etcd_batch(commands)
            case BackupChunk(chunk=chunk) if chunk == CANCEL:
                return Growth(0, Purpose.DELETE)
            case BackupChunk(chunk=b""):
                # The restore has checked that the backup itself fits.
                self.ends_restore = True
                return Growth(0, Purpose.INSERT)
            case BackupChunk() | JournalEntry():
                # These take up the disk, but add no keys.
                return Growth(0, Purpose.INSERT)
            case _ if DECLARATIONS[type(part)].when_full is WhenFull.MEASURE:
                size = ITEM_BYTES + len(msgspec.msgpack.encode(part))
                return Growth(size, Purpose.INSERT)
            case _:
                return _total(map(self._of_part, _parts_of(part)))
        # Even a write that changes nothing needs room in the log.
        least = Growth(0, Purpose.LOCK if _may_store(part) else Purpose.DELETE)
        growths = [self._change(*each, is_conditional) for each in changes.items()]
        return _total([least, *growths])

    def _of_etcd_batch(self, commands: Sequence[EtcdCommand]) -> Growth:
        """Count only what the commands add, since one that frees may be skipped."""
        self.batch_offset = len(commands) - 1
        growths = []
        for command in commands:
            growths.append(_added(self._of_part(command)))
            self._index += 1
        return _total(growths)

    def _size_if_undecided(self, txn: Txn) -> int:
        """Estimate the puts of all branches if too many keys are compared; else 0."""
        if self._keys_left > 0:
            return 0
        # A large delete may have used up the budget, so try the comparisons alone.
        parts = [*checks.parts_of(txn)]
        self._keys_left = self._store.tuning.forecast_keys
        for part in parts:
            if isinstance(part, Compare) and part.range_end and self._keys_left > 0:
                self._run_etcd(EtcdCommand.of(Txn([part])))
        if self._keys_left > 0:
            return 0
        puts = [it for it in parts if isinstance(it, Put)]
        return sum(ITEM_BYTES + len(it.key) + len(it.value) for it in puts)

    def _run(self, transaction: Transaction) -> Changes:
        self.depends_on_keys = True
        _, changes = run(transaction, self._index, self._record)
        return dict(changes)

    def _run_etcd(self, command: EtcdCommand) -> Changes:
        self.depends_on_keys = True
        index = self._index
        step = self._store.tuning.etcd_step_keys
        view = View(self, index - 1, index, MAX_EXAMINED_BY_WRITE, step)
        run_to_completion(evaluate(view, command.request, command.writable))
        return {
            name: None if change is None else (record_of(index, change[0]), change[1])
            for name, change in view.changes.items()
        }

    def _change(self, key: str, new: _Item | None, is_conditional: bool) -> Growth:
        """Record a change to one key, and return its effect."""
        old = self._item(key)
        if new is None:
            self.changes[key] = self.deadlines[key] = None
            return Growth(-_size_of(key, old))
        old_record, old_ttl = old or (b"", None)
        record = new[0] or old_record
        if (ttl := new[1]) != SAME_DEADLINE:
            self.deadlines[key] = None if ttl is None else self.now + ttl
        elif self._record(key) is None:
            ttl = self.deadlines[key] = None
        else:
            ttl = old_ttl
            self.deadlines.setdefault(key, self._before.deadline(key))
        self.changes[key] = record, ttl
        size = _size_of(key, (record, ttl)) - _size_of(key, old)
        if old is not None:
            size -= _bookkeeping_bytes(key, record) - _bookkeeping_bytes(
                key, old_record
            )
        if key.startswith(LEASED):
            # An attachment key belongs to the key that it attaches to a lease.
            return Growth(size)
        if len(record) < _EXEMPT_BYTES.get(key, 0):
            return Growth(0, Purpose.LOCK)
        length = len(key) + len(record) - INDEX_BYTES - _bookkeeping_bytes(key, record)
        is_small = length <= MAX_LOCK_ITEM_BYTES or not new[0]
        if is_small and (is_conditional or old is not None):
            return self._of_possible_lock(key, old, (record, ttl), size)
        return Growth(size, Purpose.OVERWRITE if size <= 0 else Purpose.INSERT)

    def _of_possible_lock(
        self, key: str, old: _Item | None, new: _Item, size: int
    ) -> Growth:
        """Return the effect of a change to a small key, which its lifetime decides."""
        lifetime = self._before.lifetime(key, new)
        if old is not None and self._is_prolonged(key, old, lifetime):
            return Growth(size, Purpose.OVERWRITE, _size_of(key, old))
        if lifetime is None:
            return Growth(size, Purpose.INSERT if old is None else Purpose.OVERWRITE)
        is_lock = size <= 0 or lifetime <= BRIEF_TTL
        return Growth(size, Purpose.LOCK if is_lock else Purpose.OVERWRITE)

    def _is_prolonged(self, key: str, old: _Item, lifetime: int | None) -> bool:
        """Return whether a key that would soon have expired gets a long lifetime."""
        # A lease is always renewed with the TTL that it was granted.
        if key.startswith(LEASES) or (lifetime is not None and lifetime < _LONG_TTL):
            return False
        remaining = self._before.lifetime(key, old)
        return remaining is not None and remaining <= BRIEF_TTL

    def _item(self, key: str) -> _Item | None:
        return self.changes[key] if key in self.changes else self._before.item(key)

    def _record(self, key: str) -> bytes | None:
        item = self._item(key)
        if item is None:
            return None
        if key not in self.changes and self._before.is_removed(key, item):
            self.has_seen_removed = True
            if self._hides_removed:
                return None
        return item[0]

    # hraftd.node.kv.etcd.view.State. No write depends on the time at which a key
    # expires.

    clock = 0

    def deadline(self, name: str) -> int | None:
        return None

    def get(self, name: str) -> Stored | None:
        return stored_in(self._record(name))

    def names(self, prefix: str, first: str) -> Iterator[str]:
        """Yield some of the keys, so that a large delete frees more than forecast."""
        for name in islice(self._before.names(prefix, first), self._keys_left):
            self._keys_left -= 1
            if self._record(name) is not None:
                yield name


def _lease_of(key: str, item: _Item) -> str | None:
    """Return the name of the lease that decides when a key expires, if one does."""
    record, ttl = item
    if ttl is not None or not key.startswith(KEYS):
        return None
    lease = KeyValue.read(key, (0, record[INDEX_BYTES:_LINE_END])).lease
    return f"{LEASES}{lease}" if lease else None


def _parts_of(part: Part) -> Iterable[Part]:
    parts = DECLARATIONS[type(part)].parts
    return () if parts is None else parts(part)


def _may_store(part: Part) -> bool:
    is_measured = DECLARATIONS[type(part)].when_full is WhenFull.MEASURE
    return is_measured or any(map(_may_store, _parts_of(part)))


def _added(growth: Growth) -> Growth:
    return growth._replace(size=max(growth.size, 0))


def _total(parts: Iterable[Growth]) -> Growth:
    size = 0
    purpose = Purpose.DELETE
    prolonged = 0
    for part in parts:
        size += part.size
        purpose = max(purpose, part.purpose)
        prolonged += part.prolonged
    return Growth(size, purpose, prolonged)


def _size_of(key: str, item: _Item | None) -> int:
    """Return a key's share of :attr:`hraftd.node.kv.state.StoreState.data_bytes`."""
    if item is None:
        return 0
    record, ttl = item
    key_bytes = len(key) if key.isascii() else len(key) + extra_bytes_of((key,))
    deadline = 0 if ttl is None else ITEM_BYTES + 2 * (key_bytes + INDEX_BYTES)
    return ITEM_BYTES + key_bytes + len(record) + deadline


def _size_if_all_new(command: bytes, pairs: int, tuning: Tuning) -> int:
    """Estimate what a ``Set`` adds if none of its keys exists."""
    size = len(command) + pairs * (ITEM_BYTES + INDEX_BYTES)
    # Decoding all keys would delay heartbeats, so the first ones stand for the rest.
    with suppress(ValueError, struct.error, StopIteration):
        *_, position = read_envelope(command)
        keys, _ = next(read_long_set(command, position, b"", tuning).columns)
        size += extra_bytes_of(keys) * pairs // len(keys)
    # A deadline needs less than twice as much as its key.
    return 3 * size if needs_stamp(command) else size


def _bookkeeping_bytes(key: str, record: bytes) -> int:
    """
    Return the length of the numbers that etcd's API stores in a record.

    They gain a digit now and then, which must not stop an overwrite or a renewal.
    """
    if key.startswith(LEASES):
        return len(record) - INDEX_BYTES
    if key.startswith(KEYS):
        return max(0, record.find(b"\n", INDEX_BYTES, _LINE_END) - INDEX_BYTES)
    return 0
