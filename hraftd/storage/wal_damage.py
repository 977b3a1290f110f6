"""
Finds damage in the write-ahead log that SQLite would mistake for the log's end.

SQLite reads the ``-wal`` file up to the first frame whose checksum is wrong and ignores
the rest. That is right for a *torn tail*, the partly written transaction that a power
cut leaves at the end. It is wrong for damage in the middle: all later transactions,
which were synced and acknowledged, would be lost without an error (a bug seen in
unistore, issue 567). So hraftd reads the file itself before SQLite opens the database,
and :func:`describe_damage` tells the two cases apart.

The layout is that of "Database File Format", section 4, "The Write-Ahead Log"
(https://www.sqlite.org/fileformat2.html#walformat). A header of 32 bytes::

    magic, version, page size, checkpoint number, salt 1, salt 2, checksum (2 words)

Then come the frames. Each is a header of 24 bytes and one page::

    page number, database size or 0, salt 1, salt 2, checksum (2 words)

The size is the database's size after the transaction, in pages; it is nonzero only in
the last frame of a transaction. A frame's checksum continues from the previous frame's,
over the first 8 bytes of its header and over its page. Once SQLite has copied all pages
into the database, it *resets* the log: it overwrites the file from the start, with new
salts. Frames with old salts do not count, and neither do the zeros that hraftd appends
for SQLite to overwrite.

*What a crash can leave.* With ``synchronous=FULL`` each transaction is synced before
any frame of the next one is written. So only the last transaction can be torn, and no
frame with the current salts follows its last frame. That holds under two conditions:
hraftd writes nothing more after a failed transaction, and after each start it empties
the file before it writes, so that nothing is ever written over a torn tail.

*What the write-ahead log alone cannot reveal.* Damage in the last transaction looks
like a torn tail, and a file that was truncated or deleted looks as if the missing
frames had never been written. Also, if the second-to-last transaction has a single
frame that is damaged beyond recognition, the last two transactions look like one torn
transaction. To detect these cases, :mod:`hraftd.storage.wal_mark` records how many
frames were synced (:class:`Synced`). A bad frame among those must be damage, because a
synced frame cannot be torn.
"""

from __future__ import annotations

from contextlib import suppress
from struct import Struct, iter_unpack, unpack
from typing import TYPE_CHECKING, BinaryIO

import msgspec

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

type _Checksum = tuple[int, int]
type _Salts = tuple[int, int]

HEADER = Struct(">8I")
FRAME_HEADER = Struct(">6I")

#: The format of two checksum words, by magic number: its last bit is the byte order.
_WORD_PAIRS = {0x377F0682: "<II", 0x377F0683: ">II"}

_VERSION = 3007000

_PAGE_SIZES = frozenset(1 << power for power in range(9, 17))

_DATABASE_HEADER_BYTES = 100


class _Frame(msgspec.Struct, frozen=True):
    """A raw frame from the write-ahead log, which may be invalid."""

    number: int
    #: The part of its header that the checksum covers.
    head: bytes
    #: Shorter than a page if the file ends within the frame.
    page: bytes
    #: Whether its header says that it is the last frame of its transaction.
    is_last: bool
    salts: _Salts
    #: The checksum that is stored in its header, over this frame and all before it.
    checksum: _Checksum


class Synced(msgspec.Struct, frozen=True):
    """A record of the frames synced since the write-ahead log was last reset."""

    salts: _Salts
    frames: int
    page_size: int
    #: The number of a page that these frames have changed, and its latest CRC-32.
    page_number: int
    page_crc: int

    def is_before(self, salts: _Salts) -> bool:
        """
        Whether this record predates the write-ahead log that has the given salts.

        If so, all the frames that it covers have been copied into the database. The
        order is determined from the first salt, which SQLite increments each time it
        resets an open log.
        """
        return 0 < (salts[0] - self.salts[0]) & 0xFFFFFFFF < 1 << 31


class Commit(msgspec.Struct, frozen=True):
    """What a transaction in the write-ahead log does to the database as a whole."""

    #: The size of the database afterwards, in pages.
    pages: int
    #: The database's header; empty if the transaction leaves page 1 alone.
    header: bytes


def read_commits(wal_file: Path) -> list[Commit]:
    """
    Return the transactions that SQLite would replay from a log that has no damage.

    :raises OSError: if the file exists but cannot be read.
    """
    commits = []
    database_header = b""
    with suppress(FileNotFoundError), wal_file.open("rb") as file:
        header = file.read(HEADER.size).ljust(HEADER.size, b"\0")
        magic, _, page_size, _, salt_1, salt_2, *stored = HEADER.unpack(header)
        if magic not in _WORD_PAIRS or page_size not in _PAGE_SIZES:
            return []
        checksum = stored[0], stored[1]
        for frame in _frames(file, page_size):
            if len(frame.page) < page_size or frame.salts != (salt_1, salt_2):
                break
            checksum = _forward(checksum, frame.head + frame.page, _WORD_PAIRS[magic])
            if checksum != frame.checksum:
                break
            page_number, pages = unpack(">II", frame.head)
            if page_number == 1:
                database_header = frame.page[:_DATABASE_HEADER_BYTES]
            if frame.is_last:
                commits.append(Commit(pages, database_header))
                database_header = b""
    return commits


def read_salts(wal_file: Path) -> _Salts | None:
    """
    Return the salts in the file's header; ``None`` if it has no header.

    :raises OSError: if it cannot be read.
    """
    with suppress(FileNotFoundError), wal_file.open("rb") as file:
        header = file.read(HEADER.size)
        if len(header) == HEADER.size:
            _, _, _, _, salt_1, salt_2, _, _ = HEADER.unpack(header)
            return salt_1, salt_2
    return None


def describe_damage(wal_file: Path, synced: Synced | None = None) -> str | None:
    """
    Check the write-ahead log for damage that a crash cannot explain.

    An invalid frame counts as damage if it is known to have been synced, or if a later
    transaction follows it.

    :param synced: the frames that are known to be synced; ``None`` if nothing is known.
    :return: a description of the damage, for use in an error message; ``None`` if the
        file is safe for SQLite to open or does not exist.
    :raises OSError: if the file cannot be read.
    """
    with suppress(FileNotFoundError), wal_file.open("rb") as file:
        return _describe(file, synced)
    return None


def _describe(file: BinaryIO, synced: Synced | None) -> str | None:
    header = file.read(HEADER.size)
    if len(header) < HEADER.size:
        # The header is synced before the first frame is written.
        return None
    magic, version, page_size, _, salt_1, salt_2, *stored = HEADER.unpack(header)
    word_pairs = _WORD_PAIRS.get(magic)
    checksum = stored[0], stored[1]
    if (
        word_pairs is None
        or version != _VERSION
        or page_size not in _PAGE_SIZES
        or _forward((0, 0), header[:24], word_pairs) != checksum
    ):
        if _is_blank(file):
            return None
        return "the WAL header is invalid"
    salts = salt_1, salt_2
    frames = 0
    if synced is not None and synced.salts == salts:
        frames = synced.frames
    return _describe_frames(
        _frames(file, page_size), page_size, salts, checksum, word_pairs, frames
    )


def _frames(file: BinaryIO, page_size: int) -> Iterator[_Frame]:
    number = 0
    while True:
        number += 1
        frame = file.read(FRAME_HEADER.size + page_size)
        if len(frame) < FRAME_HEADER.size:
            return
        _, size, salt_1, salt_2, *checksum = FRAME_HEADER.unpack_from(frame)
        yield _Frame(
            number,
            frame[:8],
            frame[FRAME_HEADER.size :],
            size != 0,
            (salt_1, salt_2),
            (checksum[0], checksum[1]),
        )


def _describe_frames(
    frames: Iterator[_Frame],
    page_size: int,
    salts: _Salts,
    checksum: _Checksum,
    word_pairs: str,
    synced: int,
) -> str | None:
    """
    Describe any damage in the frames, or return ``None`` if there is none.

    This verifies the checksums up to the first invalid frame, then checks whether a
    later transaction follows that frame.

    :param synced: the number of frames that are known to be synced.
    """
    count = 0
    for frame in frames:
        if len(frame.page) < page_size:
            return _describe_missing(count, synced)
        head = _forward(checksum, frame.head, word_pairs)
        is_intact = _forward(head, frame.page, word_pairs) == frame.checksum
        if not is_intact or frame.salts != salts:
            break
        checksum = frame.checksum
        count = frame.number
    else:
        return _describe_missing(count, synced)
    bad = frame.number
    if bad <= synced:
        return (
            f"WAL frame {bad} is invalid, although the first {synced} frames were "
            "synced"
        )
    # Was the bad frame the last of its transaction? If its header says so, that counts
    # only for a frame written since the last reset: either its salts or its checksum
    # must match, as no older frame's do. If its header says no, damage may have changed
    # the header.
    if frame.is_last:
        has_ended = is_intact or frame.salts == salts
    else:
        has_ended = _was_last(frame, checksum, word_pairs)
    for frame in frames:
        if frame.salts != salts:
            continue
        if has_ended:
            return (
                f"WAL frame {bad} is invalid, but is followed by frame {frame.number} "
                "from a later transaction"
            )
        has_ended = frame.is_last
    return None


def _describe_missing(count: int, synced: int) -> str | None:
    if count >= synced:
        return None
    return f"only {count} of the {synced} synced WAL frames are present"


def _forward(checksum: _Checksum, data: bytes, word_pairs: str) -> _Checksum:
    """Update SQLite's checksum with ``data``, whose length is a multiple of 8."""
    first, second = checksum
    for left, right in iter_unpack(word_pairs, data):
        first = (first + left + second) & 0xFFFFFFFF
        second = (second + right + first) & 0xFFFFFFFF
    return first, second


def _was_last(frame: _Frame, before: _Checksum, word_pairs: str) -> bool:
    """
    Whether a frame ended a transaction, but damage zeroed its database size field.

    That field is nonzero only in a transaction's last frame, so this very rare kind of
    damage hides where a transaction ended. It can be detected if the rest of the frame
    is intact. Running the checksum algorithm backwards over the page, starting from the
    stored checksum, gives the checksum just after the frame's header. Combining that
    with the checksum before the frame recovers the first 8 bytes of the header as they
    were originally written.
    """
    first, second = frame.checksum
    for left, right in reversed(list(iter_unpack(word_pairs, frame.page))):
        second = (second - right - first) & 0xFFFFFFFF
        first = (first - left - second) & 0xFFFFFFFF
    page_number = (first - before[0] - before[1]) & 0xFFFFFFFF
    size = (second - before[1] - first) & 0xFFFFFFFF
    return page_number == unpack(word_pairs, frame.head)[0] and size != 0


def _is_blank(file: BinaryIO) -> bool:
    """Whether the rest of the file contains only zeros."""
    while block := file.read(1 << 20):
        if block.count(0) != len(block):
            return False
    return True
