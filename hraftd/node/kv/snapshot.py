"""
The encoding of the whole store: a snapshot, in chunks.

The first chunk begins with a format byte, the total numbers of keys, idempotency keys
and deadlines, and the clock (:mod:`hraftd.node.kv.ttl`). The rest of that chunk, and
every other chunk, consists of a kind, a count, and that many items. An item is a name
and a record, preceded by their lengths. Numbers are unsigned and big-endian, with 64
bits before the first kind and 32 bits elsewhere::

    first chunk   format  keys  tokens  deadlines  clock  | kind  count  (name length,
    other chunks                                          | record length, name, record)

=====  ==================================  =================================
Kind   Name                                Record
=====  ==================================  =================================
A      ``1``, the format of the accounts   see :mod:`hraftd.node.kv.accounts`
U      ``1``, the format of the users      see :mod:`hraftd.node.kv.users`
K      a key, in UTF-8                     see :mod:`hraftd.node.kv.records`
T      a token, in the order of the log    see :mod:`hraftd.node.kv.idempotency`
D      a key that expires                  its deadline
J      an item of the journal              see :mod:`hraftd.node.kv.journal`
H      ``1``, then empty for each change   see :mod:`hraftd.node.kv.lasting`
R      part of a backup that clients are   see :mod:`hraftd.node.kv.staged_backup`
       restoring at that moment
=====  ==================================  =================================

That is format 3. Format 4 adds a 32-bit number after the clock: the minimum wire
version that a server needs to load this state
(:mod:`hraftd.node.gateway.writes.version_gate`). It also allows several idempotency
keys to share a log index. A store keeps writing format 3, which every release can read,
until it has applied a command of wire version 4 or later. Format 5 adds a 64-bit count
of journal items, and is written only if there are any. Format 6 adds the 64-bit offset
of :mod:`hraftd.node.kv.etcd.batches`, unless that is 0. Format 7 adds the 64-bit bump
of an import that has not had a leader yet. Kind A needs wire version 6. Kinds U and H,
and a mark in a key's record, need wire version 8.

A chunk whose kind is a lowercase letter is optional: since 0.8.0, a reader that does
not know the kind skips it. None is written yet, because older releases would refuse it;
:mod:`hraftd.node.kv.etcd.extras` describes the optional items that they accept.

The kinds appear in the order of the table above. After the first chunk, chunks of kind
K may come in any order. Each chunk can be decoded independently.

Detecting corruption is left to the storage and the transport. The checks in this module
only ensure that an accepted snapshot describes a state that the store could have
reached.

:class:`SnapshotReader` reads the chunks into a new state for the store, whether they
come from a snapshot or from a backup. The store keeps its old state until the new one
is complete. A chunk whose keys are in order is appended to the map in one step, which
is much faster than inserting each key.
"""

from __future__ import annotations

import struct
from struct import Struct
from typing import TYPE_CHECKING

from attrs import define

from hraftd.common.encoding.entries import CodecError
from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.commands import (
    ACCOUNTS_VERSION,
    BATCH_VERSION,
    HISTORY_VERSION,
    USERS_VERSION,
)
from hraftd.node.kv.records import (
    INDEX_BYTES,
    encode_index,
    has_marks,
    mark_of,
    rewritten,
)
from hraftd.node.kv.snapshot_header import encode_header, read_header
from hraftd.node.kv.users import StoredUsers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from hraftd.node.kv.snapshot_header import Header
    from hraftd.node.kv.state import StoreState

#: The kinds of items.
ACCOUNTS = b"A"
USERS = b"U"
KEYS = b"K"
IDEMPOTENCY_KEYS = b"T"
DEADLINES = b"D"
JOURNAL = b"J"
LASTING = b"H"
BACKUP = b"R"


_COUNT = Struct(">I")
_LENGTHS = Struct(">II")

#: The bytes that an item needs in addition to its name and its record.
ITEM_HEADER_BYTES = _LENGTHS.size


def encode_chunks(
    header: Header,
    records: Iterable[tuple[str, bytes]],
    idempotency_keys: Iterable[tuple[str, bytes]],
    deadlines: Iterable[tuple[str, bytes]],
    backup: Iterable[tuple[str, bytes]] = (),
    tuning: Tuning = DEFAULT_TUNING,
    journal: Iterable[tuple[str, bytes]] = (),
    accounts: Accounts | None = None,
    users: StoredUsers | None = None,
    lasting: Iterable[tuple[str, bytes]] = (),
) -> Iterator[bytes]:
    """
    Encode the state as one or more non-empty snapshot chunks.

    :param header: holds the counts of records, idempotency keys, deadlines and
        journal items.
    :param records: each key, exactly once, paired with its record. This iterable is
        consumed lazily, as are ``idempotency_keys`` and ``deadlines``.
    :param backup: the parts of a backup that is being restored.
    :param tuning: limits the size of a chunk.
    """
    beginning = encode_header(header)
    for kind, items in (
        (ACCOUNTS, [] if accounts is None else [("1", accounts.encode())]),
        (USERS, [] if users is None else [("1", users.encode())]),
        (KEYS, records),
        (IDEMPOTENCY_KEYS, idempotency_keys),
        (DEADLINES, deadlines),
        (JOURNAL, journal),
        (LASTING, lasting),
        (BACKUP, backup),
    ):
        for chunk in _chunks_of(kind, items, tuning, len(beginning)):
            yield beginning + chunk
            beginning = b""
    if beginning:
        yield beginning + KEYS + _COUNT.pack(0)


def _chunks_of(
    kind: bytes, items: Iterable[tuple[str, bytes]], tuning: Tuning, reserved: int
) -> Iterator[bytes]:
    """
    Yield the snapshot chunks for one kind of item; none if there are no items.

    :param reserved: bytes to leave free in the first chunk, for the header.
    """
    chunk_bytes = tuning.chunk_bytes
    chunk_keys = tuning.chunk_keys
    limit = chunk_bytes - reserved
    pack = _LENGTHS.pack
    parts: list[bytes] = []
    count = size = 0
    for text, record in items:
        name = text.encode()
        added = _LENGTHS.size + len(name) + len(record)
        if count and (count == chunk_keys or size + added > limit):
            yield b"".join((kind, _COUNT.pack(count), *parts))
            parts.clear()
            count = size = 0
            limit = chunk_bytes
        parts += (pack(len(name), len(record)), name, record)
        count += 1
        size += added
    if count:
        yield b"".join((kind, _COUNT.pack(count), *parts))


def encode_items(kind: bytes, items: Sequence[tuple[bytes, bytes]]) -> bytes:
    """Encode names and records as one chunk, whatever its size."""
    parts = [kind, _COUNT.pack(len(items))]
    for name, record in items:
        parts += (_LENGTHS.pack(len(name), len(record)), name, record)
    return b"".join(parts)


def read_items(chunk: bytes, position: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the names and records of a chunk, whose count is at ``position``."""
    end = len(chunk)
    unpack = _LENGTHS.unpack_from
    try:
        (count,) = _COUNT.unpack_from(chunk, position)
        position += _COUNT.size
        for _ in range(count):
            name_length, record_length = unpack(chunk, position)
            start = position + ITEM_HEADER_BYTES
            middle = start + name_length
            position = middle + record_length
            if position > end:
                raise CodecError("a record in the snapshot is truncated")
            yield chunk[start:middle], chunk[middle:position]
    except struct.error as error:
        raise CodecError("a chunk of the snapshot is truncated") from error
    if position < end:
        raise CodecError(
            f"{end - position} unexpected bytes at the end of a snapshot chunk"
        )


def accounts_in(first_chunk: bytes) -> Accounts | None:
    """Return the accounts of a snapshot, given its first chunk."""
    header, position = read_header(first_chunk)
    if first_chunk[position : position + 1] != ACCOUNTS:
        return None
    match [*read_items(first_chunk, position + 1)]:
        case [(b"1", data)] if header.version >= ACCOUNTS_VERSION:
            return Accounts.decode(data)
    raise CodecError("the snapshot's users and roles have an unknown format")


def read_users(items: Iterable[tuple[bytes, bytes]]) -> StoredUsers:
    """Return the users in the items of a chunk of kind U, or raise ``CodecError``."""
    match [*items]:
        case [(b"1", data)]:
            return StoredUsers.decode(data)
    raise CodecError("the snapshot's users have an unknown format")


def users_in(chunk: bytes, *, is_first: bool) -> StoredUsers | None:
    """Return the users in a chunk, if it has them; may raise ``CodecError``."""
    position = read_header(chunk)[1] if is_first else 0
    if chunk[position : position + 1] != USERS:
        return None
    return read_users(read_items(chunk, position + 1))


def without_token_key(first_chunk: bytes) -> bytes:
    """Return a snapshot's first chunk without the secret of the users' tokens."""
    accounts = accounts_in(first_chunk)
    if accounts is None or not accounts.token_key:
        return first_chunk
    accounts.token_key = b""
    _, position = read_header(first_chunk)
    return first_chunk[:position] + encode_items(ACCOUNTS, [(b"1", accounts.encode())])


@define(eq=False)
class SharedChunk:
    """
    A chunk that has been read, and whose records it shares with the resulting state.

    It takes little memory of its own, and ``bytes()`` returns the original chunk.
    """

    _kind: bytes
    _size: int
    _names: Sequence[str]
    _records: Sequence[bytes]
    #: The records' original indexes, concatenated. A restore replaces those of keys.
    _indexes: bytes

    def __len__(self) -> int:
        return self._size

    def __bytes__(self) -> bytes:
        parts = [self._kind, _COUNT.pack(len(self._names))]
        starts = range(0, len(self._indexes), INDEX_BYTES)
        for text, record, start in zip(self._names, self._records, starts, strict=True):
            name = text.encode()
            index = self._indexes[start : start + INDEX_BYTES]
            lengths = _LENGTHS.pack(len(name), len(record))
            parts += (lengths, name, index, record[INDEX_BYTES:])
        return b"".join(parts)


def _indexes_of(records: Iterable[bytes]) -> bytes:
    return b"".join([record[:INDEX_BYTES] for record in records])


@define(eq=False)
class SnapshotReader:
    """Builds a new store state from a snapshot's chunks. It can be used only once."""

    #: The state that the chunks fill; initially empty.
    contents: StoreState
    #: Called before each chunk, to free memory for it.
    _free_batch: Callable[[], None]
    #: Called with the complete contents.
    _replace: Callable[[StoreState], None]
    #: Called with each part of a staged backup that the snapshot contains; ``None`` to
    #: ignore them, while a backup is read.
    _load_backup: Callable[[bytes, bytes], None] | None
    #: When restoring a backup: the index that replaces every key's own index, and the
    #: store's clock. Deadlines are shifted as if the backup had been made now.
    _begun: tuple[int, int] | None = None
    #: Frees the contents of a restore that will not be finished.
    abandon: Callable[[], None] = lambda: None
    #: ``None`` before the first chunk, and after one that was refused.
    _header: Header | None = None
    _is_finished: bool = False
    #: Whether the state is complete, but has not been handed over yet.
    _is_verified: bool = False
    #: The names, records and indexes of a backup's latest chunk, if they can be shared.
    _added: tuple[Sequence[str], Sequence[bytes], bytes] | None = None

    def stage(self, chunk: bytes) -> SharedChunk | bytes:
        """Add a chunk of a backup, and return the smallest form in which to keep it."""
        has_header = self._header is None
        self._added = None
        self.add(chunk)
        if has_header or self._added is None:
            return chunk
        return SharedChunk(chunk[:1], len(chunk), *self._added)

    def add(self, chunk: bytes) -> None:
        """
        See :meth:`hraftd.interfaces.Restoration.add`.

        :raises CodecError: if the chunk is malformed. No further chunk can then be
            added.
        """
        if self._is_finished:
            # The state now belongs to the store.
            raise CodecError("unexpected chunk after the end of the snapshot")
        self._free_batch()
        header, self._header = self._header, None
        position = 0
        if header is None:
            header, position = read_header(chunk)
            self.contents.accounts = accounts_in(chunk)
        kind = chunk[position : position + 1]
        items = read_items(chunk, position + 1)
        self.contents.ttl_table.clock = header.clock
        self.contents.version = header.version
        self.contents.batch_offset = header.batch_offset
        self.contents.bump = header.bump
        try:
            if kind == KEYS:
                if not self._append_keys(read_items(chunk, position + 1)):
                    self._add_keys(items)
            elif kind == IDEMPOTENCY_KEYS:
                self._add_idempotency_keys(items, header)
            elif kind == DEADLINES:
                self._add_deadlines(items, header)
            elif kind == JOURNAL:
                for name, data in items:
                    self.contents.journal.load(name, data)
            elif kind == BACKUP:
                for name, part in items:
                    if self._load_backup is not None:
                        self._load_backup(name, part)
            elif kind == USERS and header.version >= USERS_VERSION:
                self.contents.users = read_users(items)
            elif kind == LASTING and header.version >= HISTORY_VERSION:
                for name, data in items:
                    self.contents.lasting.load(name, data)
            elif kind == ACCOUNTS and position:
                # They have been read along with the header.
                pass
            elif not kind.islower():
                raise CodecError(f"unknown snapshot chunk type {kind!r}")
        except UnicodeDecodeError as error:
            raise CodecError(
                "a key or value in the snapshot is not valid UTF-8"
            ) from error
        self._header = header

    def _append_keys(self, items: Iterator[tuple[bytes, bytes]]) -> bool:
        """
        Add a chunk's keys in bulk, unless it is damaged, empty or out of order.

        Such a chunk is left to :meth:`_add_keys`, which names the first fault. For a
        backup, that message is a command's result, so all releases must agree on it.
        """
        try:
            names, records = zip(*items, strict=True)
            keys = [*map(bytes.decode, names)]
            values = [record[INDEX_BYTES:] for record in records]
            # The separator keeps the halves of a character from completing each other.
            b"\n".join(values).decode()
        except ValueError:
            return False
        if min(map(len, records)) < INDEX_BYTES:
            return False
        if self._begun is None:
            return self.contents.records.append_all(keys, records)
        index = self._begun[0]
        if has_marks(records):
            restored = tuple(rewritten(it, index, mark_of(it)) for it in records)
        else:
            prefix = encode_index(index)
            restored = tuple(prefix + value for value in values)
        if is_added := self.contents.records.append_all(keys, restored):
            self._added = keys, restored, _indexes_of(records)
        return is_added

    def _add_idempotency_keys(
        self, items: Iterator[tuple[bytes, bytes]], header: Header
    ) -> None:
        table = self.contents.idempotency_keys
        may_share = header.version >= BATCH_VERSION
        names = []
        records = []
        for name, record in items:
            names.append(table.load(name, record, may_share_index=may_share))
            records.append(record)
        if self._begun is not None:
            self._added = names, records, _indexes_of(records)

    def _add_keys(self, items: Iterator[tuple[bytes, bytes]]) -> None:
        records = self.contents.records
        for key, record in items:
            name = key.decode()
            if records.get(name) is not None:
                raise CodecError(f"the key {name[:99]!r} appears twice in the snapshot")
            if len(record) < INDEX_BYTES:
                raise CodecError(f"the record for key {name[:99]!r} is truncated")
            # Decoded only to validate it.
            record[INDEX_BYTES:].decode()
            if self._begun is not None:
                record = rewritten(record, self._begun[0], mark_of(record))
            records.put_all((name,), (record,))

    def _add_deadlines(
        self, items: Iterator[tuple[bytes, bytes]], header: Header
    ) -> None:
        later = 0 if self._begun is None else self._begun[1] - header.clock
        for key, deadline in items:
            name = key.decode()
            if self.contents.records.get(name) is None:
                raise CodecError(
                    f"the snapshot has an expiry time for key {name[:99]!r}, but does "
                    "not contain that key"
                )
            self.contents.ttl_table.load(name, deadline, later)

    def finish(self) -> None:
        """See :meth:`hraftd.interfaces.Restoration.finish`, and :meth:`verify`."""
        if not self._is_verified:
            self.verify()
        self._is_verified = False
        self._replace(self.contents)

    def verify(self) -> None:
        """
        Check that the whole snapshot has been read.

        After this, the caller may modify the new state before finishing the restore.

        :raises CodecError: if no chunk was added, if a chunk was rejected, or if the
            item counts do not match the header.
        """
        header = self._header
        contents = self.contents
        if header is None:
            raise CodecError("the snapshot is empty or contains an invalid chunk")
        for what, found, expected in (
            ("keys", len(contents.records), header.keys),
            ("tokens", len(contents.idempotency_keys), header.idempotency_keys),
            ("deadlines", contents.ttl_table.count, header.deadlines),
            ("journal items", contents.journal.item_count, header.journal_items),
        ):
            if found != expected:
                raise CodecError(
                    f"the snapshot has {found} {what}, but its header specifies "
                    f"{expected}"
                )
        self._header = None
        self._is_finished = True
        self._is_verified = True
