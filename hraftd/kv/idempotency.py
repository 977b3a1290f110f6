"""
The tokens of writes that were applied, with the results of those writes.

A client that gets no answer to a write retries it, perhaps at another node, although
the write may have been applied. If the write has a token, every node can tell: this
table is part of the replicated state. Only entries of the log change it, and it is in
every snapshot; so it is the same on all nodes at the same index, also after a change of
leader, a restart or a restore.

*The table is bounded.* Tokens are in *chunks*, in the order of the log. When there are
too many tokens or too many bytes, the oldest chunk is dropped. Whether a token is known
decides what a command does; so the limits must be the same on all nodes, and are
constants, not options. A retry that comes after 130,000 other writes with tokens is
taken for a new write.

*No call takes long*, and the garbage collector has little to visit: there are only
dictionaries of text and bytes, none of them large. A token is looked up in a map like
that of the keys; the chunks keep the order. A full chunk never changes, so a snapshot
needs no copy of it. The tokens of a dropped chunk are removed from the map a few at a
time. Until then they are ignored there, because their indexes are smaller than that of
the oldest token that counts. That works because the tokens of one entry are always in
one chunk.

A token's *record* is the index of its entry, in 8 bytes and big-endian; a digest of the
command, in 16 bytes; and the result, in the form of :mod:`hraftd.encoding.values`.
"""

from __future__ import annotations

from collections import deque
from hashlib import blake2b
from typing import TYPE_CHECKING

import msgspec

from hraftd.encoding.entries import CodecError
from hraftd.encoding.values import decode_value
from hraftd.kv.commands import DIGEST_BYTES, is_token
from hraftd.kv.records import OrderedRecords
from hraftd.kv.results import RecordedResult, TokenReused, write_result_of

if TYPE_CHECKING:
    from hraftd.encoding.values import PlainValue
    from hraftd.kv.records import Leaf

#: Tokens in all chunks together. At ten thousand writes a second they last longer than
#: the timeout of a client's write.
MAX_TOKENS = 1 << 17

#: Bytes of tokens and records in all chunks together.
MAX_TOKEN_BYTES = 64 << 20

#: A chunk is full with this many tokens or bytes. That depends only on its content, so
#: chunks have the same boundaries in a state that was read from a snapshot.
CHUNK_TOKENS = 256
CHUNK_BYTES = 1 << 20

_INDEX = 8
#: Where the result begins in a record.
_RESULT = _INDEX + DIGEST_BYTES


class IdempotencyRecord(msgspec.Struct, frozen=True):
    """A known token's entry, and its command's digest and result."""

    #: Of the entry that was applied.
    index: int
    #: Of the command (:func:`digest_of`).
    digest: bytes
    record: bytes

    @property
    def result(self) -> PlainValue:
        return decode_value(self.record[_RESULT:])


def own_token(user: str, token: str) -> str:
    """Return what a user's token is in the log, so that no other user has the same."""
    return blake2b(f"{user} {token}".encode(), digest_size=24).hexdigest()


def digest_of(command: bytes) -> bytes:
    """Return a digest by which an encoded command is recognised."""
    return blake2b(command, digest_size=DIGEST_BYTES).digest()


def _index_in(record: bytes) -> int:
    return int.from_bytes(record[:_INDEX], "big")


class IdempotencyTable:
    """The known tokens. They are added in the order of their indexes."""

    def __init__(self) -> None:
        #: In the order of the log. Tokens are added to the last one.
        self._chunks: deque[Leaf] = deque([{}])
        #: Bytes in each chunk.
        self._sizes: deque[int] = deque([0])
        self._bytes = 0
        self._count = 0
        self._records = OrderedRecords()
        #: The index of the oldest token that counts, or a smaller one.
        self._oldest = 0
        self._last = 0
        #: Dropped chunks whose tokens are still in the map.
        self._dropped: list[Leaf] = []

    def __len__(self) -> int:
        return self._count

    def find(self, token: str) -> IdempotencyRecord | None:
        """Return the entry of a token; ``None`` if it is not known, or not any more."""
        record = self._records.get(token)
        if record is None or (index := _index_in(record)) < self._oldest:
            return None
        return IdempotencyRecord(index, record[_INDEX:_RESULT], record)

    def replay(self, token: str, digest: bytes) -> RecordedResult | TokenReused | None:
        """Return the result for a command's token and digest; ``None`` if it is new."""
        known = self.find(token)
        if known is None:
            return None
        if known.digest != digest:
            return TokenReused(known.index)
        return RecordedResult(known.index, write_result_of(known.result))

    def remember(self, token: str, index: int, digest: bytes, result: bytes) -> None:
        """
        Add a token that is not known.

        :param index: of its entry, not smaller than any before.
        :param digest: of its command (:func:`digest_of`).
        :param result: that of the command (:func:`~hraftd.kv.results.encode_result`).
        """
        self._add(token, index, index.to_bytes(_INDEX, "big") + digest + result)

    def _add(self, token: str, index: int, record: bytes) -> None:
        if self._dropped:
            self._clear_some()
        if index != self._last and (
            len(self._chunks[-1]) >= CHUNK_TOKENS or self._sizes[-1] >= CHUNK_BYTES
        ):
            self._chunks.append({})
            self._sizes.append(0)
        self._chunks[-1][token] = record
        self._records.put_all((token,), (record,))
        self._last = index
        self._count += 1
        added = len(token) + len(record)
        self._sizes[-1] += added
        self._bytes += added
        while self._count > MAX_TOKENS or self._bytes > MAX_TOKEN_BYTES:
            if len(self._chunks) == 1:
                # No entry has that many tokens, but a malformed snapshot may.
                break
            chunk = self._chunks.popleft()
            self._dropped.append(chunk)
            self._count -= len(chunk)
            self._bytes -= self._sizes.popleft()
            self._oldest = _index_in(next(iter(self._chunks[0].values())))

    def _clear_some(self) -> None:
        """
        Remove some tokens of dropped chunks from the map.

        This removes more tokens than are added, so the dropped chunks cannot grow. The
        latest one is cleared first, so that one with many bytes does not have to wait
        for many small ones.
        """
        cleared = 0
        while self._dropped and cleared < 2 * CHUNK_TOKENS:
            chunk = self._dropped.pop()
            cleared += len(chunk)
            for token, record in chunk.items():
                # The same token may have been added again since.
                if self._records.get(token) is record:
                    self._records.remove(token)

    # Snapshots.

    def view(self) -> list[Leaf]:
        """Return the current chunks, for a snapshot. They do not change any more."""
        *full, filling = self._chunks
        return [*full, dict(filling)]

    def load(self, token: bytes, record: bytes, *, may_share_index: bool) -> None:
        """
        Add the next token from a snapshot.

        :param may_share_index: whether it may have the index of the token before.
        :raises CodecError: if it is malformed, or not in the order of the log.
        """
        name = token.decode("ascii", "replace")
        if not is_token(name):
            raise CodecError(f"no token of a snapshot can be {name[:99]!r}")
        if len(record) <= _RESULT:
            raise CodecError(f"the record of the token {name[:99]!r} is too short")
        index = _index_in(record)
        least = max(self._last, 1) if may_share_index else self._last + 1
        if index < least:
            raise CodecError(f"the token {name[:99]!r} is not in the order of the log")
        if self.find(name) is not None:
            raise CodecError(f"the token {name[:99]!r} comes twice")
        # Decoded only to make sure that it can be.
        decode_value(record[_RESULT:])
        self._add(name, index, record)

    def release(self) -> list[Leaf]:
        """Return all dictionaries with tokens, for the caller to free one by one."""
        return [*self._records.release(), *self._chunks, *self._dropped]
