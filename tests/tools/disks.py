"""
Helpers shared by the storage tests.

They provide log entries, snapshots in chunks, directories as a crash leaves them, and
the part of a reactor that a storage needs.
"""

import re
import shutil
import sqlite3
from contextlib import closing
from hashlib import blake2b
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve
from twisted.python.failure import Failure

from hraftd.interfaces import StorageError
from hraftd.raft.configuration import Configuration, Server
from hraftd.raft.messages import Entry, HardState, NoOp, Piece, Snapshot
from hraftd.storage.database import Database

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from twisted.internet.defer import Deferred

    from hraftd.interfaces import PersistentState

NODE = "node0"
CLUSTER = "5fa2"
FILE = "hraftd.sqlite3"
WAL = "hraftd.sqlite3-wal"
MARK = "hraftd.sqlite3-synced"

#: More than any limit that a test sets.
ALL = 1 << 40

#: Seconds after which a test gives up; nothing here takes more than a fraction of that.
DEADLINE = 30

MEMBERS = Configuration((Server(NODE, "localhost:12000", "localhost:11000"),))


def commands(first_index: int, count: int, term: int = 1) -> tuple[Entry, ...]:
    """Return consecutive entries with distinct commands."""
    return tuple(
        Entry(index, term, b"command %d of term %d" % (index, term))
        for index in range(first_index, first_index + count)
    )


def files_in(directory: Path) -> list[str]:
    """Return the names of the files, except the empty WAL that Apple's SQLite keeps."""
    return [
        path.name
        for path in directory.iterdir()
        if path.name != WAL or path.stat().st_size
    ]


def pieces_of(*contents: bytes) -> tuple[Piece, ...]:
    pieces: list[Piece] = []
    offset = 0
    for data in contents:
        pieces.append(Piece(offset, data))
        offset += len(data)
    return tuple(pieces)


#: A snapshot that a server takes itself, and one that its leader sends. The second
#: chunk of each fills several pages.
OWN = pieces_of(b"what this server", b"\xa5" * 9000, b" has applied")
LEADERS = pieces_of(b"what the leader", b"\xa5" * 20_000, b" has sent")


def contents(pieces: Sequence[Piece]) -> tuple[bytes, ...]:
    return tuple(piece.data for piece in pieces)


def snapshot_of(
    pieces: Sequence[Piece], last_index: int, last_term: int = 1
) -> Snapshot:
    content = b"".join(piece.data for piece in pieces)
    digest = blake2b(content, digest_size=32).digest()
    return Snapshot(last_index, last_term, MEMBERS, len(content), digest)


def reload(data_dir: Path, node: str = NODE) -> PersistentState:
    """Return what a new process would find, with all chunks of the snapshot read."""
    database = Database(data_dir, node)
    try:
        stored = database.open()
        return evolve(stored, pieces=tuple(stored.pieces))
    finally:
        database.close()


def fill(database: Database) -> None:
    """Write a bit of everything into an open, empty database."""
    database.write(HardState(1, NODE), [Entry(1, 1, MEMBERS)], CLUSTER)
    database.write(None, [Entry(2, 1, NoOp()), *commands(3, 20)], None)
    database.write(HardState(2, None), [], None)
    database.write(HardState(3, NODE), commands(18, 3, term=3), None)
    # Larger than a page, so that SQLite chains several pages.
    database.write(None, [Entry(21, 3, b"\xa5" * 6000)], None)


def take(
    database: Database, pieces: Sequence[Piece], index: int, trailing_entries: int = 0
) -> int:
    """Take a snapshot up to an index; return the first index left in the log."""
    for piece in pieces:
        database.write_piece(piece)
    return database.compact(snapshot_of(pieces, index), trailing_entries, ALL)


def filled(data_dir: Path) -> Path:
    """Fill a new directory, close it cleanly, and return it."""
    with closing(Database(data_dir, NODE)) as database:
        database.open()
        fill(database)
    return data_dir


def change(data_dir: Path, sql: str, *parameters: object) -> None:
    """Modify the database as another program would."""
    with closing(sqlite3.connect(data_dir / FILE)) as connection, connection:
        connection.execute(sql, parameters)


def refusal(data_dir: Path, node: str = NODE) -> str:
    """Return the error message with which the directory is refused."""
    with pytest.raises(StorageError) as refused:
        reload(data_dir, node)
    sentence = str(refused.value)
    assert "\n" not in sentence
    assert str(data_dir) in sentence
    return sentence


def damage(data_dir: Path) -> str:
    """Return the reported damage, and check that the message says what to do."""
    sentence = refusal(data_dir)
    found = re.fullmatch(r".* is damaged \((.*)\); restore .* or remove .*", sentence)
    assert found is not None, sentence
    return found[1]


def crash_image(data_dir: Path, image: Path) -> Path:
    """Copy a directory that is in use: what a killed process would leave behind."""
    return shutil.copytree(data_dir, image)


class Turns:
    """The part of a reactor that a storage needs."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[..., object], Any]] = SimpleQueue()

    def callFromThread(self, function: Callable[..., object], *args: object) -> None:
        """Queue the call for :meth:`turn`."""
        self._calls.put((function, args))

    def turn(self) -> None:
        """Wait for one call from another thread and make it in this one."""
        function, args = self._calls.get(timeout=DEADLINE)
        function(*args)

    def wait_for(self, deferred: Deferred[Any]) -> Any:
        """Return what a Deferred fires with, or raise what it fails with."""
        results: list[object] = []
        deferred.addBoth(results.append)
        while not results:
            self.turn()
        if isinstance(results[0], Failure):
            results[0].raiseException()
        return results[0]
