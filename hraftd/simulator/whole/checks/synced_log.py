"""
Reads a node's term, vote, snapshot and log from what its disk has synced.

This is what a power cut would leave if it lost every other write. Only SQLite and plain
SQL are used, and none of the code in :mod:`hraftd.storage`. Letting SQLite recover the
files after every sync would be slow, so new transactions are copied from the
write-ahead log as https://www.sqlite.org/fileformat2.html#walformat describes.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from hraftd.simulator.whole.system.volume import Volume

#: The size of the write-ahead log's header.
_HEADER = 32
#: The size of a frame's header.
_FRAME_HEADER = 24
_SALTS = slice(16, 24)

_LOG_ROWS = 'SELECT "index", term, sizes FROM log ORDER BY 1'

_ONE_ROW = """
    SELECT current_term, voted_for, coalesce(last_index, 0), coalesce(size, 0) = (
        SELECT total(length(data)) FROM snapshot_piece
        WHERE generation = snapshot.generation
    ) FROM hard_state, snapshot
"""


class SyncedLog:
    """What one node's database held at the last call of :meth:`refresh`."""

    def __init__(self, volume: Volume, database: Path) -> None:
        self._volume = volume
        self._paths = database, database.with_name(f"{database.name}-wal")
        #: The database, with the write-ahead log's transactions up to an offset.
        self._image = bytearray()
        #: That offset.
        self._end = _HEADER
        #: That log's salts; ``None`` if it may be torn, which only checksums show.
        self._salts: bytearray | None = None
        self.term = self._snapshot_index = 0
        self.vote: str | None = None
        #: The terms of the entries that follow the snapshot.
        self._terms: list[int] = []

    def holds(self, index: int, term: int) -> bool:
        """Return whether an entry is in the snapshot or the log."""
        position = index - self._snapshot_index - 1
        return position < 0 or self._terms[position : position + 1] == [term]

    def refresh(self, *, only_wal: bool) -> None:
        """
        Read the files again after a sync.

        :raises sqlite3.DatabaseError: if no node could start from them.
        """
        database, wal = map(self._volume.synced, self._paths)
        if not database:
            return
        if only_wal and wal[_SALTS] == self._salts:
            self._copy_transactions(wal)
        else:
            self._recover(database, wal)
        # A database in memory must not claim to have a write-ahead log.
        self._image[18:20] = 1, 1
        with closing(sqlite3.connect(":memory:")) as connection:
            connection.deserialize(self._image)
            self._read(connection)

    def _recover(self, database: bytearray, wal: bytearray) -> None:
        copy = self._volume.root.with_name("synced")
        copy.write_bytes(database)
        copy.with_name("synced-wal").write_bytes(wal)
        with closing(sqlite3.connect(copy)) as connection:
            connection.execute("PRAGMA synchronous = OFF")
            _, frames, _ = connection.execute("PRAGMA wal_checkpoint").fetchone()
        self._image = bytearray(copy.read_bytes())
        self._end = _HEADER + frames * (_FRAME_HEADER + int.from_bytes(wal[8:12]))
        is_torn = wal[self._end + 8 : self._end + 16] == wal[_SALTS]
        self._salts = None if is_torn else wal[_SALTS]

    def _copy_transactions(self, wal: bytearray) -> None:
        image = self._image
        page_size = int.from_bytes(wal[8:12])
        pages = {}
        size = _FRAME_HEADER + page_size
        for start in range(self._end, len(wal) - size + 1, size):
            frame = wal[start : start + size]
            if frame[8:16] != self._salts:
                break
            pages[int.from_bytes(frame[:4])] = frame[_FRAME_HEADER:]
            # Only the last frame of a transaction has the size of the database.
            if total := int.from_bytes(frame[4:8]) * page_size:
                image += bytes(max(total - len(image), 0))
                for number, page in pages.items():
                    image[(number - 1) * page_size : number * page_size] = page
                self._end = start + size
                pages = {}

    def _read(self, connection: sqlite3.Connection) -> None:
        self.term, self.vote, covered, is_whole = connection.execute(
            _ONE_ROW
        ).fetchone()
        self._snapshot_index = covered
        self._terms = []
        if not is_whole:
            raise sqlite3.DatabaseError(f"the snapshot at {covered} is incomplete")
        for first, term, sizes in connection.execute(_LOG_ROWS):
            expected = covered + len(self._terms) + 1
            if first > expected:
                raise sqlite3.DatabaseError(f"entry {expected} is missing")
            if term > self.term:
                raise sqlite3.DatabaseError(f"entry {first} is from a later term")
            # A row with several entries has a list of their sizes.
            last = first + (sizes.count(",") if sizes else 0)
            self._terms += [term] * (last + 1 - expected)
