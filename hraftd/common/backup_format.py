"""
The backup file format: a header followed by the chunks of a snapshot.

The first line names the format, and the second is JSON that describes the state. The
chunks follow, each preceded by its length as an unsigned 32-bit big-endian integer. The
header gives their total size and digest, so a reader can detect a truncated or modified
file::

    hraftd backup 1
    {"cluster": "...", "index": 42, "term": 3, "size": 1234, "digest": "...", ...}
    (length  chunk) *

The format of the chunks is in :mod:`hraftd.node.kv.snapshot`.
The size and the digest (32-byte BLAKE2b, in hexadecimal) cover only the chunks, not
their length prefixes.
"""

from __future__ import annotations

import json
import re
from hashlib import blake2b
from struct import Struct

from attrs import asdict, frozen

#: The first bytes of a backup, which are followed by its version and a line break.
MAGIC = b"hraftd backup "

_FIRST_LINE = MAGIC + b"1\n"

_DIGEST_BYTES = 32

#: The size limit for the two header lines together. Real headers are far shorter.
_MAX_HEADER_BYTES = 4096

#: Enough of a backup for its own header, and for the header of its snapshot.
BEGINNING_BYTES = 2 * _MAX_HEADER_BYTES

#: The size limit for a chunk. Keys and values within their limits never reach it.
MAX_CHUNK_BYTES = 12 << 20

#: No cluster reaches this index or size, and a restore could not continue from it.
_MAX_INDEX = 10**17

_LENGTH = Struct(">I")

_ORIGIN = re.compile("[0-9a-f]{8}")

#: The fields of the header that older backups lack.
_OPTIONAL = {"data_bytes": 0, "quota_bytes": 0, "origins": [], "time": 0, "clock": 0}


class BackupDamaged(ValueError):
    """The data is not a backup, or is incomplete. The message is meant for users."""


@frozen
class BackupHeader:
    """Describes the state that a backup holds."""

    #: The cluster that it was taken from.
    cluster: str
    #: The index and term of the last entry that it includes.
    index: int
    term: int
    #: The total size of the chunks in bytes, and their digest.
    size: int
    digest: bytes
    #: The size of the data as the quota counts it, and the quota of the node that made
    #: the backup. Each is 0 if there is none, as in backups from 0.8.0 and earlier.
    data_bytes: int = 0
    quota_bytes: int = 0
    #: See :mod:`hraftd.node.gateway.backups.origin`.
    origins: tuple[str, ...] = ()
    #: When the backup was taken, in milliseconds: since the Unix epoch, and by the
    #: cluster's clock. Both are 0 in backups from 2.0.0 and earlier.
    time: int = 0
    clock: int = 0

    def encode(self) -> bytes:
        """Encode this header as the first two lines of a backup file."""
        content = asdict(self) | {"digest": self.digest.hex()}
        return _FIRST_LINE + json.dumps(content).encode() + b"\n"

    @classmethod
    def decode(cls, line: bytes) -> BackupHeader:
        """
        Return the header from the second line of a backup.

        :raises BackupDamaged: if the line is not a valid header.
        """
        try:
            match _OPTIONAL | json.loads(line):
                case {
                    "cluster": str(cluster),
                    "index": int(index),
                    "term": int(term),
                    "size": int(size),
                    "digest": str(digest),
                    "data_bytes": int(data_bytes),
                    "quota_bytes": int(quota_bytes),
                    "origins": list(origins),
                    "time": int(time),
                    "clock": int(clock),
                } if (
                    max(index, data_bytes) < _MAX_INDEX
                    and size > 0
                    and min(time, clock) >= 0
                    and len(digest) == 2 * _DIGEST_BYTES
                    and all(map(_ORIGIN.fullmatch, origins))
                ):
                    return cls(
                        cluster,
                        index,
                        term,
                        size,
                        bytes.fromhex(digest),
                        data_bytes,
                        quota_bytes,
                        tuple(origins),
                        time,
                        clock,
                    )
        except ValueError, TypeError, RecursionError:
            pass
        raise BackupDamaged("the backup header is corrupt")


def frame(chunk: bytes) -> bytes:
    """Return a snapshot chunk with its length prefix, as stored in a backup."""
    return _LENGTH.pack(len(chunk)) + chunk


def framed_length(chunk: bytes) -> int:
    """Return the length of a chunk together with its prefix."""
    return _LENGTH.size + len(chunk)


def first_chunk(beginning: bytes) -> bytes | None:
    """Return the start of a backup's first chunk; ``None`` for another format."""
    if not beginning.startswith(_FIRST_LINE):
        return None
    _, _, chunks = beginning.removeprefix(_FIRST_LINE).partition(b"\n")
    return chunks[_LENGTH.size :]


class BackupReader:
    """
    Incrementally parses a backup file into snapshot chunks.

    :ivar header: the backup's header; ``None`` until it has arrived.
    """

    def __init__(self) -> None:
        self.header: BackupHeader | None = None
        self._buffer = bytearray()
        self._size = 0
        self._digest = blake2b(digest_size=_DIGEST_BYTES)

    def feed(self, data: bytes) -> list[bytes]:
        """
        Add bytes, and return the chunks that they complete.

        The last chunk is returned only if the total size and the digest are correct.

        :raises BackupDamaged: as soon as it is certain that the backup is damaged.
        """
        self._buffer += data
        if self.header is None:
            self.header = self._read_header()
        chunks: list[bytes] = []
        while self.header is not None and (chunk := self._read_chunk()) is not None:
            self._size += len(chunk)
            self._digest.update(chunk)
            if self._size >= self.header.size:
                self._verify_digest(self.header)
            chunks.append(chunk)
        if self.is_complete and self._buffer:
            raise BackupDamaged("there is extra data after the end of the backup")
        return chunks

    @property
    def is_complete(self) -> bool:
        """Whether the whole backup has been parsed."""
        return self.header is not None and self._size == self.header.size

    def end(self) -> None:
        """
        Check that the backup is complete.

        :raises BackupDamaged: if bytes are missing.
        """
        if not self.is_complete:
            raise BackupDamaged("the backup is truncated")

    def _read_header(self) -> BackupHeader | None:
        buffer = self._buffer
        begins = buffer[: len(_FIRST_LINE)]
        if not _FIRST_LINE.startswith(begins):
            raise BackupDamaged(
                "not a backup, or its format is not supported by this version of hraftd"
            )
        end = buffer.find(b"\n", len(_FIRST_LINE))
        if end < 0:
            if len(buffer) > _MAX_HEADER_BYTES:
                raise BackupDamaged("the backup header is corrupt")
            return None
        header = BackupHeader.decode(bytes(buffer[len(_FIRST_LINE) : end]))
        del buffer[: end + 1]
        return header

    def _read_chunk(self) -> bytes | None:
        buffer = self._buffer
        if self.is_complete or len(buffer) < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(buffer)
        if not 0 < length <= MAX_CHUNK_BYTES:
            raise BackupDamaged("the backup is corrupt: invalid chunk length")
        end = _LENGTH.size + length
        if len(buffer) < end:
            return None
        chunk = bytes(buffer[_LENGTH.size : end])
        del buffer[:end]
        return chunk

    def _verify_digest(self, header: BackupHeader) -> None:
        if self._size > header.size or self._digest.digest() != header.digest:
            raise BackupDamaged("the backup is corrupt: its digest does not match")
