"""
Finds what a command does to the kept keys, by comparing them before and after.

So it does not matter how the store applies the command, and the code that changes keys
pays nothing for the history.
"""

from __future__ import annotations

from itertools import batched, islice
from typing import TYPE_CHECKING, NamedTuple

from attrs import define, field

from hraftd.node.kv.codec import (
    decode_command,
    decode_long,
    may_have_parts,
    read_envelope,
)
from hraftd.node.kv.codec.authors import Author
from hraftd.node.kv.codec.sets import IncrementalSet
from hraftd.node.kv.commands import (
    Batch,
    Delete,
    DeletePrefix,
    Set,
    Transaction,
    unwrap,
)
from hraftd.node.kv.declarations import keys_of
from hraftd.node.kv.lasting.table import Change, Gap, Moment
from hraftd.node.kv.records import INDEX_BYTES, mark_of
from hraftd.node.kv.scopes import Scope

if TYPE_CHECKING:
    from collections.abc import Generator

    from hraftd.node.kv.codec.authors import Authors
    from hraftd.node.kv.state import StoreState

#: The changes of one entry may fill this fraction of the table.
_ENTRY_SHARE = 1 / 2


class _Held(NamedTuple):
    """What a key holds."""

    record: bytes | None
    deadline: bytes | None

    @property
    def value(self) -> bytes | None:
        return None if self.record is None else self.record[INDEX_BYTES:]

    @property
    def is_permanent(self) -> bool:
        return self.record is not None and not (self.deadline or mark_of(self.record))


@define
class _Write:
    """One client's write, before it is applied."""

    number: int
    author: Author
    #: The keys that it may change, in order. If they are too many, only the kept keys.
    before: dict[str, _Held]
    has_all_keys: bool


@define(eq=False)
class Recording:
    """Records one command: :meth:`prepare`, apply it, and then :meth:`finish`."""

    _state: StoreState
    _index: int
    #: ``None`` only if the command was proposed without a gateway.
    _authors: Authors | None
    _writes: list[_Write] = field(factory=list, init=False)
    #: The keys of the writes that are too long to record.
    _skipped: list[Scope] = field(factory=list, init=False)

    def prepare(self, command: bytes) -> Generator[None]:
        """Read the keys that an encoded command may change. This changes nothing."""
        tuning = self._state.tuning
        prefixes = self._state.lasting.prefixes
        most = tuning.shared.lasting_write_keys
        authors = self._authors.writes if self._authors else ()
        writes = yield from self._keys_by_write(command, authors)
        if len(authors) != len(writes):
            authors = (Author(),) * len(writes)
        for number, (keys, author) in enumerate(zip(writes, authors, strict=True), 1):
            kept: set[str] = set()
            for some in batched(keys, tuning.many_keys, strict=False):
                kept.update(key for key in some if key.startswith(prefixes))
                if len(keys) > tuning.many_keys:
                    yield
            if len(kept) > most:
                self._skipped.append(Scope.around([*kept]))
            elif kept:
                has_all_keys = len(keys) <= most
                before: dict[str, _Held] = {}
                names = sorted(keys if has_all_keys else kept)
                for some in batched(names, tuning.step_keys, strict=False):
                    before |= {key: self._held(key) for key in some}
                    yield
                shared_number = number if len(writes) > 1 else 0
                self._writes.append(_Write(shared_number, author, before, has_all_keys))

    def _keys_by_write(
        self, command: bytes, authors: tuple[Author, ...]
    ) -> Generator[None, None, list[list[str]]]:
        """Return the keys that each write in a command may change."""
        tuning = self._state.tuning
        write: object
        if may_have_parts(command, tuning.many_keys):
            *_, position = read_envelope(command)
            write = yield from decode_long(command, position, b"", tuning)
        else:
            write = unwrap(decode_command(command))
        keys: list[str] = []
        match write:
            case Batch():
                return [keys_of(each.write)[0] for each in write.writes]
            case DeletePrefix():
                return [self._keys_under(write.prefix)]
            case IncrementalSet():
                for some, _ in write.columns:
                    keys += some
                    yield
            case Set() | Delete() | Transaction():
                keys, _ = keys_of(write)
        if len(authors) <= 1:
            return [keys]
        merged = iter(keys)
        return [[*islice(merged, author.pairs)] for author in authors]

    def _keys_under(self, prefix: str) -> list[str]:
        """Return the keys of a prefix delete, without walking through millions."""
        state = self._state
        most = state.tuning.shared.lasting_write_keys
        scope = Scope(prefix)
        shared = [it for it in state.lasting.prefixes if scope.overlaps(Scope(it))]
        if not shared:
            return []
        keys = dict.fromkeys(islice(state.records.keys(prefix, prefix), most + 1))
        if len(keys) <= most:
            return [*keys]
        inside = {max(prefix, it, key=len) for it in shared}
        kept: dict[str, None] = {}
        for each in sorted(inside):
            kept |= dict.fromkeys(islice(state.records.keys(each, each), most + 1))
            if len(kept) > most:
                self._skipped.append(Scope.around([*inside]))
                return []
        return [*keys | kept]

    def _held(self, key: str) -> _Held:
        table = self._state.ttl_table
        deadline = table.deadlines.get(key) if table.count else None
        return _Held(self._state.records.get(key), deadline)

    def finish(self) -> None:
        """Add the changes to the history, in the step that has applied the command."""
        lasting = self._state.lasting
        now = Moment(self._index, self._authors.time if self._authors else 0)
        changes = [it for write in self._writes for it in self._changes_of(write, now)]
        room = self._state.tuning.shared.lasting_bytes * _ENTRY_SHARE
        if sum(change.size for change in changes) > room:
            self._skipped.append(Scope.around([change.key for change in changes]))
            changes = []
        for scope in self._skipped:
            lasting.add_gap(Gap(scope, now))
        for change in changes:
            lasting.add(change)

    def _changes_of(self, write: _Write, now: Moment) -> list[Change]:
        prefixes = self._state.lasting.prefixes
        found = []
        is_undoable = write.has_all_keys
        for key, old in write.before.items():
            if (new := self._held(key)) == old:
                continue
            is_recorded = key.startswith(prefixes) and (
                old.is_permanent or new.is_permanent
            )
            if is_recorded:
                found.append((key, old, new))
            # Undoing restores only permanent values, and absence.
            is_undoable &= is_recorded and (old.is_permanent or old.record is None)
        return [
            Change(
                self._index,
                write.number,
                now.time,
                write.author.user,
                write.author.address,
                len(found) if is_undoable else 0,
                key,
                old.value if old.is_permanent else None,
                new.value,
                is_temporary=new.record is not None and not new.is_permanent,
            )
            for key, old, new in found
        ]
