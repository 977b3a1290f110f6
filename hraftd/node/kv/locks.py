"""
Recognizes the keys of the Python client's locks, so that a restore can preserve them.

To the store they are ordinary keys, which a restore replaces on every release alike. So
the store also works out the *lock repairs*: ordinary transactions that put the live
locks back with their deadlines, and delete those that came with the backup. The leader
appends them before any other command (:mod:`hraftd.node.gateway.backups.lock_repair`).

The forms of the keys are those of :mod:`hraftd.client.locking`, in every release.

A lock with a named holder looks like a user's data in a backup. So it comes back until
its TTL ends, unless a client holds that lock.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import TYPE_CHECKING

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set, Timestamped, Transaction
from hraftd.node.kv.records import INDEX_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from hraftd.node.kv.state import StoreState

#: Begins the value of a lock, an election or a semaphore's slot.
_HOLDER = re.compile(r"[0-9a-f]{32} ")
_HOLDER_BYTES = 33
_AFTER_ID = slice(INDEX_BYTES + _HOLDER_BYTES - 1, INDEX_BYTES + _HOLDER_BYTES)
#: The whole value, unless the program has named the holder.
_UNNAMED_HOLDER = re.compile(rb"[0-9a-f]{32} (process [0-9]+ on .*)?")
#: Ends the key of a waiter, or of a queue's flag.
_QUEUE = re.compile(r"/waiting(/[0-9a-f]{8})?(/[0-9a-f]{16}-[0-9a-f]+|~)\Z")
#: Begins the value of the key that has a semaphore's name and limit, but no TTL.
LIMIT_VALUE = "hraftd semaphore "

#: A repair ends once it has this many bytes, so that it is quick to apply.
_REPAIR_BYTES = 32 << 10


def looks_like_lock(key: str, value: str) -> bool:
    """Return whether a key belongs to a holder or a waiter, if it expires."""
    is_holder = _HOLDER.match(value) is not None
    return is_holder or ("/waiting" in key and _QUEUE.search(key) is not None)


def is_lock(key: str, record: bytes) -> bool:
    """Return whether a key that has a TTL belongs to a holder or a waiter."""
    beginning = record[INDEX_BYTES : INDEX_BYTES + _HOLDER_BYTES]
    return looks_like_lock(key, beginning.decode("latin-1"))


def is_limit(record: bytes) -> bool:
    """Return whether a record holds the limit of a semaphore."""
    return record.startswith(LIMIT_VALUE.encode(), INDEX_BYTES)


def is_certainly_lock(key: str, record: bytes) -> bool:
    """Like :func:`is_lock`, but false if a program's own data could have this form."""
    return bool(_UNNAMED_HOLDER.fullmatch(record, INDEX_BYTES) or _QUEUE.search(key))


def find_locks(
    state: StoreState, matches: Callable[[str, bytes], bool] = is_lock
) -> Generator[None, None, dict[str, bytes]]:
    """Return the records of holders and waiters, and the limits that they use."""
    found = {}
    first = ""
    deadlines = state.ttl_table.deadlines
    while keys := [*islice(deadlines.keys("", first), state.tuning.step_keys)]:
        # Writes wait for this search, so a cheap test first rules out most keys.
        likely = [
            (key, record)
            for key, record in zip(keys, state.records.get_all(keys), strict=True)
            if record and (record[_AFTER_ID] == b" " or "/waiting" in key)
        ]
        for key, record in likely:
            if matches(key, record):
                found[key] = record
                name, is_slot, _ = key.rpartition("/slots/")
                if is_slot and is_limit(limit := state.records.get(name) or b""):
                    found[name] = limit
        if len(keys) < state.tuning.step_keys:
            break
        first = keys[-1] + "\0"
        yield
    return found


def plan_repairs(
    live: StoreState, restored: StoreState, now: int, *, is_foreign: bool
) -> Generator[None, None, list[bytes]]:
    """
    Return the encoded repairs for a restore that completes at the time ``now``.

    :param is_foreign: whether this is the first backup from some other cluster, as
        after a rebuild. The live state then does not show who still holds that
        cluster's locks, so they stay until their TTLs end.
    """
    held = yield from find_locks(live)
    # A stale lock only delays others until its TTL ends, so in doubt it stays.
    former = {} if is_foreign else (yield from find_locks(restored, is_certainly_lock))
    repairs = []
    operations: list[Set | Delete] = []
    size = 0
    records = dict.fromkeys(former, b"") | held
    for number, (key, record) in enumerate(records.items(), 1):
        if record:
            deadline = live.ttl_table.deadlines.get(key)
            ttl = None if deadline is None else max(int.from_bytes(deadline) - now, 1)
            operations.append(Set(((key, record[INDEX_BYTES:].decode()),), ttl))
        else:
            operations.append(Delete(key))
        size += len(key) + len(record)
        if size >= _REPAIR_BYTES or number == len(records):
            repair = Timestamped(now, Transaction((), tuple(operations)))
            repairs.append(encode_command(repair))
            operations.clear()
            size = 0
            yield
    return repairs
