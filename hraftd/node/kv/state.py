"""
The store's replicated state, and the ways in which commands change it.

Commands change keys only through the methods of :class:`StoreState`. A long command
changes a :class:`Draft` instead, a few keys at a time. When the draft is complete, the
store's state adopts it in one quick step.

A transaction is a single log entry, so no other command comes between its conditions
and its operations. :func:`run` computes its result and its changes without applying
them. If the result is too large there are no changes, so a transaction is applied
completely or not at all.
"""

from __future__ import annotations

from itertools import groupby, islice
from operator import itemgetter
from typing import TYPE_CHECKING, assert_never

from hraftd.node.kv.commands import (
    FIRST_VERSION,
    Delete,
    DeletePrefix,
    Expire,
    Get,
    MarkedTransaction,
    Set,
    SetKeepingTTL,
    Transaction,
)
from hraftd.node.kv.conditions import holds
from hraftd.node.kv.etcd.layout import CREATED, MINIMUM, MINIMUM_NEEDED, TRACKS_ALL
from hraftd.node.kv.idempotency import IdempotencyTable
from hraftd.node.kv.journal import Journal
from hraftd.node.kv.lasting.table import LastingHistory
from hraftd.node.kv.records import (
    OrderedRecords,
    encode_index,
    extra_bytes_of,
    index_in,
    mark_of,
    marked_index,
    record_of,
    rewritten,
    versioned,
)
from hraftd.node.kv.results import (
    MAX_RESULT_BYTES,
    Removed,
    TooLarge,
    TransactionResult,
)
from hraftd.node.kv.ttl import TTLTable

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Sequence

    from hraftd.common.tuning import Tuning
    from hraftd.node.kv.accounts import Accounts
    from hraftd.node.kv.commands import Write
    from hraftd.node.kv.history import History
    from hraftd.node.kv.records import Leaf, Mark
    from hraftd.node.kv.results import OperationResult, WriteResult
    from hraftd.node.kv.users import StoredUsers

    #: A key, paired with its new record and its TTL in milliseconds (``None`` if it
    #: does not expire), or with ``None`` if the key is removed.
    type _Change = tuple[str, tuple[bytes, int | None] | None]
    #: Changes as a dictionary, by key.
    type Changes = dict[str, tuple[bytes, int | None] | None]

#: Sentinels in a change: keep the key's value, and keep its deadline. No real record is
#: empty, and no real TTL is 0.
_SAME_RECORD = b""
SAME_DEADLINE = 0

#: The memory that a key or a deadline needs beyond its own bytes.
ITEM_BYTES = 150

_TRACKS_ALL = TRACKS_ALL.encode()


class _Remarked(bytes):
    """A record in which only the mark has changed. Like a new TTL, that is no event."""


class StoreState:
    """
    The store's state: keys, TTLs, histories, idempotency keys, journal and users.

    :ivar version: the minimum wire version that a server needs to apply all the
        commands that produced this state.
    :ivar batch_offset: see :mod:`hraftd.node.kv.etcd.batches`.
    :ivar bump: an import's ``--bump-revision`` until the indexes have jumped, or 0.
    :ivar history_start: see :attr:`hraftd.node.kv.store.KeyValueStore.history_start`.
    """

    def __init__(self, history: History, tuning: Tuning) -> None:
        self.tuning = tuning
        self.records = OrderedRecords(tuning)
        self.ttl_table = TTLTable(tuning)
        self.idempotency_keys = IdempotencyTable(tuning)
        self.journal = Journal()
        self.accounts: Accounts | None = None
        self.users: StoredUsers | None = None
        self.history = history
        self.lasting = LastingHistory(tuning)
        self.version = FIRST_VERSION
        self.batch_offset = self.bump = 0
        self.history_start: int | None = 0

    @property
    def data_bytes(self) -> int:
        """An estimate of the memory that the keys, values and deadlines need."""
        records = self.records
        deadlines = self.ttl_table.deadlines
        items = len(records) + len(deadlines)
        # Each deadline is stored twice.
        return records.size + 2 * deadlines.size + ITEM_BYTES * items + self.extra_bytes

    @property
    def extra_bytes(self) -> int:
        """The part of :attr:`data_bytes` that is due to keys that are not ASCII."""
        return self.records.extra_bytes + 2 * self.ttl_table.deadlines.extra_bytes

    def bytes_of(self, key: str) -> int:
        """Return one key's share of :attr:`data_bytes`; 0 if it does not exist."""
        size = 0
        key_bytes = len(key) + extra_bytes_of((key,))
        if record := self.records.get(key):
            size += key_bytes + len(record) + ITEM_BYTES
        if deadline := self.ttl_table.deadlines.get(key):
            size += 2 * (key_bytes + len(deadline)) + ITEM_BYTES
        return size

    def put(
        self,
        index: int,
        keys: Sequence[str],
        records: Sequence[bytes],
        ttl: int | None,
        command: bytes | None = None,
    ) -> None:
        """
        Store a record (an encoded index and value) for each key.

        :param ttl: milliseconds until the keys expire; ``None`` if they never expire.
        :param command: the encoded command, if the records were decoded from it by
            :func:`~hraftd.node.kv.codec.decode_pairs`.
        """
        self.history.record(index, keys, records, command)
        self._set(index, keys, records, ttl)

    def _set(
        self, index: int, keys: Sequence[str], records: Sequence[bytes], ttl: int | None
    ) -> None:
        replaced = self.records.put_all(keys, records)
        # etcd's watchers also need to know that a change has replaced nothing.
        must_save = replaced or self.history.revisions.last == index
        if ttl is not None or self.ttl_table.count:
            if must_save:
                self._save(index, replaced)
            self._set_ttl(keys, ttl)
        elif must_save:
            self.history.on_replace(index, replaced, {})

    def _save(self, index: int, replaced: Leaf) -> None:
        """Pass records to the undo log, while their keys still have their deadlines."""
        table = self.ttl_table
        deadlines = table.deadlines.find_all([*replaced]) if table.count else {}
        self.history.on_replace(index, replaced, deadlines)

    def _set_ttl(self, keys: Sequence[str], ttl: int | None) -> None:
        if ttl is None:
            self.ttl_table.clear_ttl(keys)
        elif ttl != SAME_DEADLINE:
            self.ttl_table.set_ttl(keys, ttl)

    def remove(self, index: int, key: str, *, expired: bool = False) -> bool:
        """
        Remove a key, and return whether it existed.

        :param expired: whether it is removed because its deadline has passed.
        """
        if record := self.records.get(key):
            self._save(index, {key: record})
        if self.ttl_table.count:
            self.ttl_table.clear_ttl((key,))
        was_there = self.records.remove(key)
        if was_there:
            self.history.record(index, (key,), (None,), is_expiry=expired)
        if key == MINIMUM:
            self.history.complete_after(index - 1)
            self.history.revisions.set_minimum(index)
        elif key == MINIMUM_NEEDED:
            self.history.revisions.announce(index)
        return was_there

    def remove_all(self, index: int, keys: list[str], *, expired: bool) -> None:
        """Remove distinct keys, if they exist."""
        if removed := self.records.find_all(keys):
            self._save(index, removed)
        self.ttl_table.clear_ttl(keys)
        keys = self.records.remove_all(keys)
        self.history.record(index, keys, [None] * len(keys), is_expiry=expired)

    def write(self, index: int, command: Write | DeletePrefix) -> WriteResult:
        """Apply the write in the log entry at ``index``, and return its result."""
        match command:
            case Set(pairs, ttl):
                keys = [key for key, _ in pairs]
                self.put(index, keys, [record_of(index, v) for _, v in pairs], ttl)
                return None
            case Delete(key):
                return self.remove(index, key)
            case Transaction():
                result, changes = run(command, index, self.records.get)
                self.change(index, changes)
                return result
            case DeletePrefix(prefix):
                keys = [key for key, _ in self.records.items(prefix, None)]
                for key in keys:
                    self.remove(index, key)
                return Removed(len(keys))
            case _:
                assert_never(command)

    def change(
        self, index: int, changes: Iterable[_Change], *, expired: bool = False
    ) -> None:
        """
        Apply a group of changes, at most one per key.

        :param expired: whether the removed keys are removed because they expired.
        """
        # There may be ten thousand changes, so those with the same TTL are applied
        # together.
        for (kind, ttl), group in groupby(changes, _kind_and_ttl):
            if kind is None:
                self.remove_all(index, [key for key, _ in group], expired=expired)
                continue
            put = {key: change[0] for key, change in group if change}
            if kind is _Remarked:
                self.records.put_all([*put], [*map(bytes, put.values())])
                self._set_ttl([*put], ttl)
                continue
            if not all(put.values()):
                self._set_ttl([key for key in put if put[key] == _SAME_RECORD], ttl)
                put = {key: put[key] for key in put if put[key] != _SAME_RECORD}
            self.put(index, [*put], [*put.values()], ttl)

    def assign(self, index: int, records: dict[str, bytes | None]) -> None:
        """Give keys records without a TTL, in order; ``None`` removes a key."""
        present = [*filter(None, records.values())]
        if len(present) == len(records):
            self.put(index, [*records], present, None)
            return
        for key, record in records.items():
            if record is None:
                self.remove(index, key)
            else:
                self.put(index, [key], [record], None)

    def put_etcd(
        self,
        index: int,
        names: Sequence[str],
        records: Sequence[bytes],
        *,
        are_absent: bool = False,
    ) -> None:
        """Store distinct etcd keys that have no lease, and rewrite ``CREATED``."""
        created = encode_index(index) + _TRACKS_ALL
        all_keys = (*names, CREATED)
        all_records = (*records, created)
        self.history.record_etcd_puts(index, all_keys, all_records)
        if are_absent:
            self.records.insert_all(names, records)
            self._set(index, (CREATED,), (created,), None)
        else:
            self._set(index, all_keys, all_records, None)

    def adopt_keys(self, other: StoreState, records: Leaf) -> None:
        """Copy some records of another state with their deadlines, without an event."""
        self.records.update(records)
        self.ttl_table.clear_ttl([*records])
        for key, deadline in other.ttl_table.deadlines.find_all([*records]).items():
            self.ttl_table.load(key, deadline)

    def adopt(self, draft: Draft) -> list[Leaf]:
        """
        Replace this state's keys and TTLs with those of a working copy.

        The working copy's history is not merged.

        :return: the replaced data, for the caller to free incrementally.
        """
        replaced = self.records.adopt(draft.records)
        return replaced + self.ttl_table.adopt(draft.ttl_table)

    def release(self) -> list[Leaf]:
        """Clear the state, and return the old data to be freed incrementally."""
        return [
            *self.records.release(),
            *self.idempotency_keys.release(),
            *self.ttl_table.release(),
        ]


class Draft(StoreState):
    """A working copy of the state, hidden from readers while a long command runs."""

    def __init__(self, contents: StoreState, history: History) -> None:
        super().__init__(history, contents.tuning)
        self._keys_at_once = contents.tuning.keys_at_once
        self.records = contents.records.draft()
        self.ttl_table = contents.ttl_table.draft()
        #: The effort so far, excluding what ``records`` and ``ttl_table`` count, and
        #: the total effort at the last yield.
        self._done = self._paused_at = 0

    def put_in_steps(
        self,
        index: int,
        columns: Iterable[tuple[Sequence[str], Sequence[bytes]]],
        ttl: int | None,
    ) -> Generator[None]:
        """
        Store records like :meth:`put`, yielding between short steps.

        :param columns: the records in batches; each batch is a ``(keys, records)``
            pair.
        """
        for keys, records in columns:
            self.history.record(index, keys, records)
            # Sorted, because neighbouring keys share a leaf. The sort is stable, so a
            # key's last record still wins.
            in_order = sorted(zip(keys, records, strict=True), key=itemgetter(0))
            while in_order:
                some_keys, some = zip(*in_order[: self._keys_at_once], strict=True)
                del in_order[: self._keys_at_once]
                self._set(index, some_keys, some, ttl)
                if self._should_yield(len(some)):
                    yield

    def transact_in_steps(
        self, index: int, command: Transaction
    ) -> Generator[None, None, TransactionResult | TooLarge]:
        """Apply a transaction, yielding between short steps."""
        result, changes = run(command, index, self.records.get)
        yield
        yield from self.change_in_steps(index, changes)
        return result

    def change_in_steps(
        self, index: int, changes: Iterable[_Change], *, expired: bool = False
    ) -> Generator[None]:
        """Apply changes like :meth:`change`, yielding between short steps."""
        left = iter(changes)
        while some := [*islice(left, self.tuning.step_keys)]:
            if not any(map(itemgetter(1), some)):
                # Removals are much faster in bulk.
                self.remove_all(index, [key for key, _ in some], expired=expired)
                yield
                continue
            for start in range(0, len(some), self._keys_at_once):
                few = some[start : start + self._keys_at_once]
                self.change(index, few, expired=expired)
                if self._should_yield(len(few)):
                    yield

    def remove_prefix_in_steps(
        self, index: int, prefix: str
    ) -> Generator[None, None, Removed]:
        """Remove all keys with a prefix, yielding between short steps."""
        count = 0
        while removed := self.records.remove_batch(prefix):
            keys = [*removed]
            self._save(index, removed)
            self.history.record(index, keys, (None,) * len(keys))
            count += len(keys)
            yield
        while self.ttl_table.clear_batch(prefix):
            yield
        return Removed(count)

    def _should_yield(self, changed: int) -> bool:
        """Add to the count of changed keys, and return whether it is time to yield."""
        self._done += changed * (3 if self.ttl_table.count else 1)
        effort = self._done + self.records.effort + self.ttl_table.effort
        if effort - self._paused_at < self.tuning.step_keys:
            return False
        self._paused_at = effort
        return True


def run(
    transaction: Transaction,
    index: int,
    look_up: Callable[[str], bytes | None],
    limit: int = MAX_RESULT_BYTES,
) -> tuple[TransactionResult | TooLarge, Iterable[_Change]]:
    """
    Evaluate a transaction without applying it; return its result and its changes.

    Each operation sees the effects of earlier operations. At most one change is
    returned per key.

    :param look_up: returns a key's record as it was before the transaction.
    :param limit: the maximum number of bytes that the transaction may read.
    """
    succeeded = True
    for condition in transaction.conditions:
        if not holds(condition, look_up(condition.key)):
            succeeded = False
            break
    changes: Changes = {}
    results: list[OperationResult] = []
    size = 0
    record: bytes | None
    mark = transaction.mark if type(transaction) is MarkedTransaction else None

    for operation in transaction.then if succeeded else transaction.otherwise:
        match operation:
            # The pattern does not capture fields, because that is slow.
            case Set():
                for key, value in operation.pairs:
                    record = record_of(marked_index(index, mark), value)
                    changes[key] = record, operation.ttl
                results.append(None)
            case Expire():
                record = _latest(key := operation.key, changes, look_up)
                if record is not None:
                    earlier = changes.get(key)
                    ttl = operation.ttl
                    kept = earlier[0] if earlier else _SAME_RECORD
                    if mark or ttl is None:
                        kept = _remarked(record, index, mark) or kept
                    changes[key] = kept, ttl
                results.append(record is not None)
            case Delete(key):
                results.append(_latest(key, changes, look_up) is not None)
                changes[key] = None
            case Get(key):
                record = _latest(key, changes, look_up)
                if record is None:
                    results.append(None)
                    continue
                size += len(record)
                if size > limit:
                    return TooLarge(limit), ()
                results.append(versioned(record))
            case SetKeepingTTL(key, value):
                record = _latest(key, changes, look_up)
                kept_mark = mark or (mark_of(record) if record else None)
                record = record_of(marked_index(index, kept_mark), value)
                changes[key] = record, _remaining_ttl(key, changes)
                results.append(None)
            case _:
                assert_never(operation)
    return TransactionResult(succeeded, tuple(results)), changes.items()


def _remarked(record: bytes, index: int, mark: Mark | None) -> bytes | None:
    """Return a record as the entry at ``index`` marks it; ``None`` if it stays so."""
    if mark_of(record) is mark:
        return None
    changed_at = index_in(record)
    record = rewritten(record, changed_at, mark)
    return record if changed_at == index else _Remarked(record)


def _kind_and_ttl(change: _Change) -> tuple[type[bytes] | None, int | None]:
    """Return the class of a change's record, and its TTL; ``None`` for a removal."""
    _, record_and_ttl = change
    if record_and_ttl is None:
        return None, None
    return type(record_and_ttl[0]), record_and_ttl[1]


def _latest(
    key: str, changes: Changes, look_up: Callable[[str], bytes | None]
) -> bytes | None:
    """Return a key's record, taking the transaction's earlier changes into account."""
    if key not in changes:
        return look_up(key)
    change = changes[key]
    if change is None:
        return None
    return look_up(key) if change[0] == _SAME_RECORD else change[0]


def _remaining_ttl(key: str, changes: Changes) -> int | None:
    """
    Return the TTL to use when a transaction sets a key but keeps its expiry time.

    If an earlier operation in the transaction changed the key, this is the TTL that it
    left. Otherwise it is the sentinel ``SAME_DEADLINE``.
    """
    if key not in changes:
        return SAME_DEADLINE
    change = changes[key]
    return None if change is None else change[1]
