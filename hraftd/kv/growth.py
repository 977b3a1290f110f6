"""
Estimates how much data a command would add, and how urgently it is needed.

A leader that is short of memory or disk space decides by this estimate what it still
accepts (:mod:`hraftd.gateway.quota`). The estimate is made before the command is in the
log, on a state that may change in the meantime. So it does not evaluate conditions, and
a transaction counts as the worse of its branches.
"""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from hraftd.encoding.entries import CodecError
from hraftd.kv.codec import count_pairs, decode_command, needs_stamp
from hraftd.kv.commands import (
    BackupChunk,
    Delete,
    Expire,
    Idempotent,
    JournalEntry,
    Set,
    SetKeepingTTL,
    Transaction,
)
from hraftd.kv.declarations import DECLARATIONS, WhenFull
from hraftd.kv.etcd import requests as etcd
from hraftd.kv.etcd.layout import COMPACTED, LEASES, KeyValue, marker_of, name_of
from hraftd.kv.records import INDEX_BYTES
from hraftd.kv.staged_backup import CANCEL
from hraftd.kv.state import ITEM_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.kv.declarations import Part
    from hraftd.kv.store import KeyValueStore

#: No command adds more than this many bytes of data for each of its own bytes.
MAX_EXPANSION = 64

#: The largest key and value, together, that can be a lock or a member's status.
SMALL_BYTES = 2048

#: If a write sets more keys than this, all of them count as new. Looking them up would
#: delay heartbeats.
_MANY_PAIRS = 10_000


class Purpose(IntEnum):
    """What a write is for. When room is short, the later members are refused first."""

    #: Stores nothing: deletes, reads and the ticks of the clock.
    DELETE = 0
    #: Grants or renews a lease, or stores a small key that expires. If the key is new,
    #: the write must have a condition, as the acquisition of a lock does.
    LOCK = 1
    #: Replaces a value with one that is small, or no larger.
    OVERWRITE = 2
    INSERT = 3


class Growth(NamedTuple):
    """How many bytes a command would add to the data, and what it is for."""

    size: int = 0
    purpose: Purpose = Purpose.DELETE


def growth_of(store: KeyValueStore, command: bytes) -> Growth:
    """Estimate the effect of an encoded command on a store."""
    if (pairs := count_pairs(command)) > _MANY_PAIRS:
        size = len(command) + pairs * (ITEM_BYTES + INDEX_BYTES)
        # A deadline needs less than twice as much as its key.
        return Growth(3 * size if needs_stamp(command) else size, Purpose.INSERT)
    try:
        return _of_part(store, decode_command(command), is_conditional=False)
    except CodecError:
        # A newer server may have forwarded it.
        return Growth(len(command), Purpose.INSERT)


def _total(parts: Iterable[Growth]) -> Growth:
    size, purpose = 0, Purpose.DELETE
    for part in parts:
        size += part.size
        purpose = max(purpose, part.purpose)
    return Growth(size, purpose)


def _of_part(store: KeyValueStore, part: Part, *, is_conditional: bool) -> Growth:
    match part:
        case Set(pairs, ttl):
            expires = ttl is not None
            return _total(
                _of_value(store, key, value, expires, is_conditional)
                for key, value in pairs
            )
        case SetKeepingTTL(key, value):
            expires = store.ttl(key) is not None
            return _of_value(store, key, value, expires, is_conditional)
        case Expire(key, ttl):
            if ttl is None or store.record(key) is None:
                return Growth(0, Purpose.OVERWRITE)
            size = _of_deadline(store, key)
            return Growth(size, Purpose.OVERWRITE if size else Purpose.LOCK)
        case Transaction(conditions, then, otherwise):
            return _of_branches(store, then, otherwise, is_conditional=bool(conditions))
        case Idempotent(key) if store.knows_idempotency_key(key):
            # A retry must get the first attempt's outcome, rather than a refusal.
            return Growth(0, Purpose.LOCK)
        case etcd.Put():
            return _of_put(store, part, is_conditional)
        case etcd.Txn():
            return _of_branches(
                store,
                [each.request for each in part.success],
                [each.request for each in part.failure],
                is_conditional=is_conditional or bool(part.compare),
            )
        case etcd.Grant():
            key = f"{LEASES}{part.ID}"
            return _of_value(store, key, str(part.TTL), True, True)
        case etcd.KeepAlive():
            return Growth(0, Purpose.LOCK)
        case BackupChunk(chunk=chunk) if chunk == CANCEL:
            return Growth(0, Purpose.DELETE)
        case BackupChunk() | JournalEntry():
            # These take up the disk, but add no keys.
            return Growth(0, Purpose.INSERT)
    declaration = DECLARATIONS[type(part)]
    if declaration.when_full is WhenFull.MEASURE:
        return Growth(ITEM_BYTES + len(msgspec.msgpack.encode(part)), Purpose.INSERT)
    parts = declaration.parts(part) if declaration.parts else ()
    return _total(_of_part(store, it, is_conditional=is_conditional) for it in parts)


def _of_branches(
    store: KeyValueStore, *branches: Iterable[Part], is_conditional: bool
) -> Growth:
    sizes, purposes = [], []
    for branch in branches:
        size, purpose = _total(
            _of_part(store, each, is_conditional=is_conditional) for each in branch
        )
        if purpose is Purpose.LOCK:
            # A waiter gives up its entry in the queue as it acquires the lock.
            deleted = {each.key for each in branch if isinstance(each, Delete)}
            size = max(0, size - sum(_of_queue_entry(store, key) for key in deleted))
        sizes.append(size)
        purposes.append(purpose)
    return Growth(max(sizes), max(purposes))


def _of_queue_entry(store: KeyValueStore, key: str) -> int:
    """Return the size of a key if it is small and expires, and otherwise 0."""
    record = store.record(key)
    if record is None or len(record) > SMALL_BYTES or store.ttl(key) is None:
        return 0
    return ITEM_BYTES + len(key) + len(record) + _deadline_bytes(key)


def _deadline_bytes(key: str) -> int:
    return ITEM_BYTES + 2 * (len(key) + INDEX_BYTES)


def _of_deadline(store: KeyValueStore, key: str) -> int:
    return _deadline_bytes(key) if store.ttl(key) is None else 0


def _of_value(
    store: KeyValueStore, key: str, value: str, expires: bool, is_conditional: bool
) -> Growth:
    length = len(value) if value.isascii() else len(value.encode())
    old = store.record(key)
    size = INDEX_BYTES + length
    size += ITEM_BYTES + len(key) if old is None else -len(old)
    size = max(0, size) + (_of_deadline(store, key) if expires else 0)
    is_lock = expires and (is_conditional or old is not None)
    # etcd's procedure for a full quota begins with a compaction.
    is_new = old is None and key != COMPACTED
    return _classify(size, len(key) + length, is_new=is_new, is_lock=is_lock)


def _of_put(store: KeyValueStore, put: etcd.Put, is_conditional: bool) -> Growth:
    name = name_of(put.key)
    stored = store.stored(name)
    old = (
        KeyValue(put.key, b"", 0, 0) if stored is None else KeyValue.read(name, stored)
    )
    value = old.value if put.ignore_value else put.value
    lease = old.lease if put.ignore_lease else put.lease
    size = len(KeyValue(put.key, value, 0, 0, lease=lease).written().encode())
    if stored is None:
        size += ITEM_BYTES + len(name) + INDEX_BYTES
    else:
        # Disregard the line before the value, whose numbers gain only a few digits.
        before = KeyValue(put.key, old.value, 0, 0, lease=lease).written()
        size = max(0, size - len(before.encode()))
    if lease and not old.lease:
        size += ITEM_BYTES + len(marker_of(lease, name)) + INDEX_BYTES
    is_lock = bool(lease) and (is_conditional or stored is not None)
    length = len(put.key) + len(value)
    return _classify(size, length, is_new=stored is None, is_lock=is_lock)


def _classify(size: int, length: int, *, is_new: bool, is_lock: bool) -> Growth:
    """Return the growth for one key, whose name and value have the given length."""
    is_small = length <= SMALL_BYTES
    if is_small and is_lock:
        return Growth(size, Purpose.LOCK)
    if not size or (is_small and not is_new):
        return Growth(size, Purpose.OVERWRITE)
    return Growth(size, Purpose.INSERT)
