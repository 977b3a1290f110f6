"""
The kept prefixes, their changes, and a record of every change that is missing.

Changes are lost in four ways, and each leaves the index up to which it has happened: a
key exceeds its number of changes, the table is full, the history is erased, or keys
change without being recorded, as in a restore. So :meth:`LastingHistory.complete_after`
can always say from where the table is complete.

The classes here are stored in snapshots as MessagePack. That is format 1 of the lasting
history, so no field may ever change its position or meaning.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import batched, chain
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.codec import kind_of
from hraftd.node.kv.codec.headers import KINDS
from hraftd.node.kv.commands import (
    Batch,
    Delete,
    DeletePrefix,
    EraseHistory,
    MarkedTransaction,
    Set,
    Transaction,
)
from hraftd.node.kv.records import OrderedRecords, extra_bytes_of
from hraftd.node.kv.scopes import Scope

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator, Sequence

    from hraftd.common.tuning import Tuning
    from hraftd.node.kv.commands import KeepHistory

#: The memory that a change needs beyond its texts, if it is the only one of its key.
_CHANGE_BYTES = 600

#: Searching more bytes than this for prefixes would delay heartbeats.
_SEARCHED_BYTES = 8 << 20

#: The commands that change keys which they name.
_WRITES = frozenset((Set, Delete, Transaction, MarkedTransaction, Batch))

#: The order in which changes are recorded.
_ORDER = attrgetter("index", "number", "key")


class Moment(NamedTuple):
    """A point in the history."""

    at: int
    #: Seconds since the Unix epoch; 0 if unknown. Only indexes decide the order.
    time: int = 0


class Change(msgspec.Struct, frozen=True, array_like=True, eq=False, gc=False):
    """What one write has done to one key."""

    index: int
    #: Counts from 1 among the writes that share the index; 0 if there is only one.
    number: int
    time: int
    user: str | None
    address: str | None
    #: How many changes of this write were recorded; 0 if they cannot undo it.
    total: int
    key: str
    #: The permanent value before the write, in UTF-8, if there was one.
    old: bytes | None
    #: The value after the write; ``None`` if the key was deleted.
    new: bytes | None
    #: Whether the new value has a TTL or is ephemeral.
    is_temporary: bool

    @property
    def text_bytes(self) -> int:
        """A lower bound on its size in a snapshot."""
        return len(self.key) + len(self.old or b"") + len(self.new or b"")

    @property
    def size(self) -> int:
        """An estimate of its memory, which is the same on every node."""
        author = (self.user or self.address or "").encode()
        wide = 0 if self.key.isascii() else extra_bytes_of((self.key,))
        return _CHANGE_BYTES + self.text_bytes + len(author) + wide


class Gap(msgspec.Struct, frozen=True, array_like=True):
    """Changes to some keys are missing, up to and including a moment."""

    scope: Scope
    end: Moment
    #: Whether their old values must not be shown from any other source either.
    is_erasure: bool = False


class _Head(msgspec.Struct, frozen=True, array_like=True):
    """All that a snapshot holds besides the changes."""

    kept: dict[str, Moment]
    overflows: dict[str, Moment]
    gaps: list[Gap]


_encode = msgspec.msgpack.Encoder().encode
_decode_change = msgspec.msgpack.Decoder(Change).decode


def may_concern(command: bytes, prefixes: Sequence[str]) -> bool:
    """
    Return whether an encoded command may change a key under one of some prefixes.

    Every encoding holds keys as UTF-8, so most commands are ruled out undecoded.
    """
    if not prefixes:
        return False
    # Most commands have no envelope, so their first letter is enough.
    if (
        KINDS.get(command[:1]) not in _WRITES
        and (kind := kind_of(command)) not in _WRITES
    ):
        return kind is DeletePrefix
    if len(command) * len(prefixes) > _SEARCHED_BYTES:
        return True
    # This runs for every entry, and a loop is faster than any().
    for prefix in prefixes:  # noqa: SIM110
        if command.find(prefix.encode()) >= 0:
            return True
    return False


class LastingHistory:
    """
    The table of changes.

    :ivar prefixes: the kept prefixes, in order.
    :ivar size: an estimate of the memory that the changes need.
    :ivar text_bytes: a lower bound on their size in a snapshot.
    :ivar last_erasure: the index of the latest erasure of any key, or 0.
    """

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._limits = tuning.shared
        self.prefixes: tuple[str, ...] = ()
        #: For each kept prefix: when it was chosen, or its latest evicted change.
        self._kept: dict[str, Moment] = {}
        #: For each key that has had too many changes: the latest that was dropped.
        self._overflows: dict[str, Moment] = {}
        #: The oldest comes first, here and in the next two.
        self._gaps: list[Gap] = []
        self._changes: OrderedDict[Change, None] = OrderedDict()
        self._by_key: dict[str, tuple[Change, ...]] = {}
        #: The keys of ``_by_key``, sorted.
        self._sorted = OrderedRecords(tuning)
        self.size = self.text_bytes = self.last_erasure = 0

    # Reading.

    def changes(self) -> list[Change]:
        """Return all changes, oldest first."""
        return [*self._changes]

    def changes_of(self, key: str) -> tuple[Change, ...]:
        """Return the changes of one key, oldest first."""
        return self._by_key.get(key, ())

    def keys(self, prefix: str, after: str) -> Iterator[str]:
        """Yield the keys that have changes and a prefix, in order after a key."""
        return (key for key, _ in self._sorted.items(prefix, after))

    def few_changes(self, scopes: Iterable[Scope], most: int) -> list[Change] | None:
        """Return the changes of some keys, oldest first; ``None`` if there are more."""
        keys = (self.keys(it.text, "") if it.is_prefix else (it.text,) for it in scopes)
        found: set[Change] = set()
        for key in chain.from_iterable(keys):
            found.update(self.changes_of(key))
            if len(found) > most:
                return None
        return sorted(found, key=_ORDER)

    def complete_after(self, scope: Scope) -> Moment | None:
        """Return when the last missing change happened; ``None`` if it is not kept."""
        kept = [end for it, end in self._kept.items() if scope.text.startswith(it)]
        if not kept:
            return None
        ends = [gap.end for gap in self._gaps if gap.scope.overlaps(scope)]
        keys = filter(scope.includes, self._overflows) if scope.is_prefix else ()
        ends += (self._overflows.get(key, Moment(0)) for key in (scope.text, *keys))
        return max(min(kept), *ends)

    def erased_after(self, scope: Scope, index: int) -> int:
        """Return when any of some keys was last erased, if after an index; else 0."""
        erasures = (
            it for it in reversed(self._gaps) if it.is_erasure and it.end.at > index
        )
        return next((it.end.at for it in erasures if it.scope.overlaps(scope)), 0)

    # Recording.

    def add(self, change: Change) -> None:
        """Append a change, and drop the changes that no longer fit."""
        key = change.key
        if len(earlier := self.changes_of(key)) == self._limits.lasting_changes:
            self._overflows[key] = Moment(earlier[0].index, earlier[0].time)
            self._remove(earlier[0])
        self._insert(change)
        while self.size > self._limits.lasting_bytes:
            oldest = next(iter(self._changes))
            self._remove(oldest)
            self._overflows.pop(oldest.key, None)
            lost = Moment(oldest.index, oldest.time)
            for prefix in filter(oldest.key.startswith, self.prefixes):
                self._kept[prefix] = max(self._kept[prefix], lost)

    def _insert(self, change: Change) -> None:
        if not (earlier := self.changes_of(change.key)):
            self._sorted.put_all((change.key,), (b"-",))
        self._by_key[change.key] = (*earlier, change)
        self._changes[change] = None
        self.size += change.size
        self.text_bytes += change.text_bytes

    def _remove(self, oldest: Change) -> None:
        """Remove the oldest change of a key."""
        if later := self._by_key[oldest.key][1:]:
            self._by_key[oldest.key] = later
        else:
            del self._by_key[oldest.key]
            self._sorted.remove(oldest.key)
        del self._changes[oldest]
        self.size -= oldest.size
        self.text_bytes -= oldest.text_bytes

    def add_gap(self, gap: Gap) -> None:
        """Record that changes are missing. The oldest gaps merge into a wider gap."""
        self._gaps.append(gap)
        if gap.is_erasure:
            self.last_erasure = gap.end.at
        if len(self._gaps) > self._limits.lasting_gaps:
            first, second = self._gaps[:2]
            scope = Scope.around((first.scope.text, second.scope.text))
            is_erasure = first.is_erasure or second.is_erasure
            self._gaps[:2] = [Gap(scope, second.end, is_erasure)]

    def interrupt(self, index: int) -> None:
        """Record that a restore or a recovery may have changed any key."""
        self._kept = dict.fromkeys(self._kept, Moment(index))

    # Commands.

    def after(
        self, index: int, command: KeepHistory | EraseHistory
    ) -> Generator[None, None, LastingHistory]:
        """Return the table that a command leaves. Until then, nothing changes."""
        now = Moment(index, command.time)
        if isinstance(command, EraseHistory):
            scopes = command.scopes
            erased = yield from self._without(
                scopes, lambda key: not any(it.includes(key) for it in scopes)
            )
            for scope in scopes:
                erased.add_gap(Gap(scope, now, is_erasure=True))
            return erased
        is_full = len(self._kept) >= self._limits.lasting_prefixes
        if command.is_kept == (command.prefix in self._kept):
            return self
        if not command.is_kept:
            kept = {it: end for it, end in self._kept.items() if it != command.prefix}
        elif is_full:
            return self
        else:
            # A wider prefix may have been recording these keys already.
            wider = [*filter(command.prefix.startswith, self.prefixes)]
            start = min(map(self._kept.__getitem__, wider), default=now)
            kept = self._kept | {command.prefix: start}
        prefixes = tuple(kept)
        dropped = () if command.is_kept else (Scope(command.prefix),)
        table = yield from self._without(dropped, lambda key: key.startswith(prefixes))
        table._keep(kept)
        return table

    def _without(
        self, scopes: Iterable[Scope], stays: Callable[[str], bool]
    ) -> Generator[None, None, LastingHistory]:
        """
        Return a table without the changes of some keys, which all lie in ``scopes``.

        That is this table if one step is enough, and otherwise a copy, so that readers
        never see a part of the removal.
        """
        if (few := self.few_changes(scopes, self._tuning.many_keys)) is not None:
            for change in few:
                if not stays(change.key):
                    self._remove(change)
                    self._overflows.pop(change.key, None)
            return self
        copy = LastingHistory(self._tuning)
        overflows = {key: end for key, end in self._overflows.items() if stays(key)}
        copy._load_head(_Head(self._kept, overflows, self._gaps))
        for some in batched(self.changes(), self._tuning.step_keys, strict=False):
            for change in some:
                if stays(change.key):
                    copy._insert(change)
            yield
        return copy

    def _keep(self, kept: dict[str, Moment]) -> None:
        self._kept = dict(sorted(kept.items()))
        self.prefixes = tuple(self._kept)

    # Snapshots.

    def items(self) -> Iterable[tuple[str, bytes]]:
        """Capture the table as the items of a snapshot; none if it was never used."""
        if not (self._kept or self._gaps):
            return ()
        overflows = dict(sorted(self._overflows.items()))
        head = _encode(_Head(self._kept, overflows, self._gaps))
        return chain([("1", head)], (("", _encode(it)) for it in self.changes()))

    def load(self, name: bytes, data: bytes) -> None:
        """Add the next item of a snapshot, or raise ``CodecError``."""
        if name not in (b"1", b""):
            raise CodecError("the snapshot's history has an unknown format")
        try:
            if name:
                self._load_head(msgspec.msgpack.decode(data, type=_Head))
            else:
                self._insert(_decode_change(data))
        except msgspec.DecodeError as error:
            raise CodecError("the snapshot's history is malformed") from error

    def _load_head(self, head: _Head) -> None:
        self._keep(head.kept)
        self._overflows = head.overflows
        for gap in head.gaps:
            self.add_gap(gap)
