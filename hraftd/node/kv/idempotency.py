"""
The idempotency keys of applied writes, with the results of those writes.

A client that gets no response to a write retries it, perhaps on another node, although
the write may have been applied. If the write has an idempotency key, every node can
recognise the retry, because the table of these keys is part of the replicated
state. Only log entries change the table, and every snapshot includes it,
so it is the same on all nodes at the same index, even after a change of leader, a
restart or a restore.

*The table is bounded.* Idempotency keys are grouped in *chunks*, in log order. When the
table has too many keys or too many bytes, the oldest chunk is dropped. A command's
effect depends on whether its idempotency key is known, so the limits must be the same
on all nodes; they are not options. The table cannot tell a forgotten key from a new
one, so :mod:`hraftd.node.gateway.writes.attempts` keeps late retries out of the log.

*Every operation is fast*, and the garbage collector has little to visit, because the
table holds only small dictionaries of strings and bytes. Idempotency keys are looked up
in the same kind of map as the store's keys; the chunks only record their order. A full
chunk never changes, so a snapshot does not need to copy it. The keys of a dropped chunk
are removed from the map a few at a time. Until then, lookups recognise and ignore them,
because their indexes are lower than that of the oldest key still in the table. That
comparison is reliable because the keys of one log entry are never split between chunks.

The *record* of an idempotency key consists of the index of its log entry (8 bytes,
big-endian), a digest of the command (16 bytes), and the result, encoded by
:mod:`hraftd.common.encoding.values`.
"""

from __future__ import annotations

from collections import deque
from hashlib import blake2b
from math import inf
from typing import TYPE_CHECKING

import msgspec

from hraftd.common.encoding.entries import CodecError
from hraftd.common.encoding.values import decode_value
from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.codec import decode_command, encode_command, kind_of
from hraftd.node.kv.commands import (
    DIGEST_BYTES,
    Idempotent,
    MarkedTransaction,
    is_idempotency_key,
)
from hraftd.node.kv.records import OrderedRecords
from hraftd.node.kv.results import (
    IdempotencyKeyReused,
    RecordedResult,
    TransactionResult,
    encode_result,
    write_result_of,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.common.encoding.values import PlainValue
    from hraftd.node.kv.records import Leaf


_INDEX = 8
#: Where the result begins in a record.
_RESULT = _INDEX + DIGEST_BYTES


class IdempotencyRecord(msgspec.Struct, frozen=True):
    """The index, command digest and result stored for an idempotency key."""

    #: The index of the entry that was applied.
    index: int
    #: The digest of the command (:func:`digest_of`).
    digest: bytes
    record: bytes

    @property
    def result(self) -> PlainValue:
        return decode_value(self.record[_RESULT:])


def scoped_idempotency_key(user: str, idempotency_key: str) -> str:
    """Add a user's name to an idempotency key, to avoid clashes between users."""
    return blake2b(f"{user} {idempotency_key}".encode(), digest_size=24).hexdigest()


def digest_of(command: bytes) -> bytes:
    """
    Return a digest that identifies an encoded command with an idempotency key.

    It ignores any mark, which the first attempt lacks if it came before an upgrade.
    """
    if kind_of(command) is MarkedTransaction:
        match decode_command(command):
            case Idempotent(key, MarkedTransaction() as marked):
                command = encode_command(Idempotent(key, marked.unmarked()))
    return blake2b(command, digest_size=DIGEST_BYTES).digest()


def transaction_in(record: bytes) -> TransactionResult | None:
    """Return the result in a record, if it is a transaction's."""
    result = write_result_of(decode_value(record[_RESULT:]))
    return result if isinstance(result, TransactionResult) else None


def with_result(record: bytes, result: TransactionResult) -> bytes:
    """Return a record with another result."""
    return record[:_RESULT] + encode_result(result)


def _index_in(record: bytes) -> int:
    return int.from_bytes(record[:_INDEX], "big")


class IdempotencyTable:
    """
    The idempotency keys of applied writes, in log order.

    :ivar forgotten_index: no key of a later entry has been forgotten. Like
        :meth:`remembered_seconds`, this may differ between nodes, so it never affects
        how a command is applied.
    """

    def __init__(self, tuning: Tuning = DEFAULT_TUNING) -> None:
        self._limits = tuning.shared
        self._nearly_empty = tuning.idempotency_nearly_empty
        #: The chunks, in log order. Tokens are added to the last one.
        self._chunks: deque[Leaf] = deque([{}])
        #: Bytes in each chunk.
        self._sizes: deque[int] = deque([0])
        self._bytes = 0
        self._count = 0
        self._records = OrderedRecords(tuning)
        #: A lower bound on the index of the oldest live token.
        self._oldest = 0
        self._last = 0
        #: Dropped chunks whose tokens are still in the map.
        self._dropped: list[Leaf] = []
        self.forgotten_index = 0
        self._seconds: Callable[[], float] = lambda: 0.0
        #: Times by which all keys were recorded: of each full chunk, and of all the
        #: chunks that have been dropped.
        self._full_at: deque[float] = deque()
        self._forgotten_at = -inf
        self._loaded_at = 0.0

    def __len__(self) -> int:
        return self._count

    def use_clock(self, seconds: Callable[[], float]) -> None:
        """
        Measure the ages of keys with a monotonic clock, starting now.

        A snapshot does not say whether its table had forgotten any keys. No chunk is
        large enough to leave the table nearly empty when it is dropped, so the table is
        assumed to have done so unless it is nearly empty.
        """
        self._seconds = seconds
        limits = self._limits
        now = seconds()
        self._full_at = deque(now for _ in self._full_at)
        self._loaded_at = now
        fullness = max(
            self._count / limits.idempotency_keys,
            self._bytes / limits.idempotency_bytes,
        )
        if fullness > self._nearly_empty:
            self.forgotten_index = _index_in(next(iter(self._chunks[0].values()))) - 1
            self._forgotten_at = now

    def remembered_seconds(self) -> float:
        """Return a lower bound on the age of every key that has been forgotten."""
        return self._seconds() - self._forgotten_at

    def seconds_in_use(self) -> float:
        """Return how long ago the node started, or this table replaced another."""
        return self._seconds() - self._loaded_at

    def find(self, idempotency_key: str) -> IdempotencyRecord | None:
        """Return the record of an idempotency key, or ``None`` if it is unknown."""
        record = self._records.get(idempotency_key)
        if record is None or (index := _index_in(record)) < self._oldest:
            return None
        return IdempotencyRecord(index, record[_INDEX:_RESULT], record)

    def replay(
        self, idempotency_key: str, digest: bytes
    ) -> RecordedResult | IdempotencyKeyReused | None:
        """Return the original result for a retried write, or ``None`` for a new one."""
        known = self.find(idempotency_key)
        if known is None:
            return None
        if known.digest != digest:
            return IdempotencyKeyReused(known.index)
        return RecordedResult(known.index, write_result_of(known.result))

    def remember(
        self, idempotency_key: str, index: int, digest: bytes, result: bytes
    ) -> None:
        """
        Record a new idempotency key and the result of its write.

        :param index: the index of its entry, not smaller than any earlier one.
        :param digest: the digest of its command (:func:`digest_of`).
        :param result: the encoded result
            (:func:`~hraftd.node.kv.results.encode_result`).
        """
        self._add(
            idempotency_key, index, index.to_bytes(_INDEX, "big") + digest + result
        )

    def _add(self, idempotency_key: str, index: int, record: bytes) -> None:
        limits = self._limits
        if self._dropped:
            self._evict_batch()
        if index != self._last and (
            len(self._chunks[-1]) >= limits.idempotency_chunk_keys
            or self._sizes[-1] >= limits.idempotency_chunk_bytes
        ):
            self._chunks.append({})
            self._sizes.append(0)
            self._full_at.append(self._seconds())
        self._chunks[-1][idempotency_key] = record
        self._records.put_all((idempotency_key,), (record,))
        self._last = index
        self._count += 1
        added = len(idempotency_key) + len(record)
        self._sizes[-1] += added
        self._bytes += added
        while (
            self._count > limits.idempotency_keys
            or self._bytes > limits.idempotency_bytes
        ):
            if len(self._chunks) == 1:
                # No entry has that many tokens, but a malformed snapshot may.
                break
            chunk = self._chunks.popleft()
            self._dropped.append(chunk)
            self.forgotten_index = _index_in(next(reversed(chunk.values())))
            self._forgotten_at = self._full_at.popleft()
            self._count -= len(chunk)
            self._bytes -= self._sizes.popleft()
            self._oldest = _index_in(next(iter(self._chunks[0].values())))

    def _evict_batch(self) -> None:
        """
        Remove a few evicted idempotency keys from the lookup map.

        Each call removes more keys than are added between calls, so evicted keys cannot
        pile up. The most recently evicted chunk is cleared first, so that a large chunk
        does not have to wait for many small ones.
        """
        cleared = 0
        while self._dropped and cleared < 2 * self._limits.idempotency_chunk_keys:
            chunk = self._dropped.pop()
            cleared += len(chunk)
            for idempotency_key, record in chunk.items():
                # The same token may have been added again since.
                if self._records.get(idempotency_key) is record:
                    self._records.remove(idempotency_key)

    # Snapshots.

    def view(self) -> list[Leaf]:
        """Return a point-in-time view of all idempotency keys, for a snapshot."""
        *full, filling = self._chunks
        return [*full, dict(filling)]

    def load(
        self, idempotency_key: bytes, record: bytes, *, may_share_index: bool
    ) -> str:
        """
        Add the next idempotency key from a snapshot, and return it as it is stored.

        :param may_share_index: whether the idempotency key may have the same index
            as the previous one.
        :raises CodecError: if the idempotency key is malformed, or is not in log order.
        """
        name = idempotency_key.decode("ascii", "replace")
        if not is_idempotency_key(name):
            raise CodecError(
                f"the snapshot contains an invalid idempotency key: {name[:99]!r}"
            )
        if len(record) <= _RESULT:
            raise CodecError(
                f"the snapshot's record for idempotency key {name[:99]!r} is truncated"
            )
        index = _index_in(record)
        least = max(self._last, 1) if may_share_index else self._last + 1
        if index < least:
            raise CodecError(
                f"the idempotency key {name[:99]!r} is out of order in the snapshot"
            )
        if self.find(name) is not None:
            raise CodecError(
                f"the idempotency key {name[:99]!r} appears twice in the snapshot"
            )
        # Decoded only to validate it.
        decode_value(record[_RESULT:])
        self._add(name, index, record)
        return name

    def release(self) -> list[Leaf]:
        """Empty the table, and return its data for the caller to free gradually."""
        return [*self._records.release(), *self._chunks, *self._dropped]
