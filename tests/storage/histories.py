"""
Random histories of a data directory, with a copy of its files at every moment.

A plain model says what data the directory holds at each moment. This module imports no
other test module, so that an earlier release can run it as a script: it then reads the
pickled arguments of :func:`run` from standard input, and prints the pickled result.
"""

import pickle
import sys
from contextlib import closing
from hashlib import blake2b
from pathlib import Path
from random import Random
from unittest.mock import patch

from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import Entry, HardState, Piece, Snapshot
from hraftd.storage import database_file
from hraftd.storage.database import Database

#: The size of the write-ahead log at which it is checkpointed, in pages.
CHECKPOINT_PAGES = 14

#: The term, the last index of the snapshot, its content, and the later commands.
EMPTY = 0, 0, b"", ()


def read_files(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def write_files(directory, files):
    """Make a directory hold exactly these files."""
    directory.mkdir(exist_ok=True)
    for path in directory.iterdir():
        path.unlink()
    for name, content in files.items():
        (directory / name).write_bytes(content)


def data_of(stored):
    """Return a database's state in the model's terms."""
    index = 0 if stored.snapshot is None else stored.snapshot.last_index
    commands = tuple(entry.payload for entry in stored.entries if entry.index > index)
    return stored.hard_state.current_term, index, b"".join(stored.pieces), commands


def _random_step(random, data):
    """Return a function that changes a database, and the data after that change."""
    term, index, content, commands = data
    last = index + len(commands)
    payload = random.randbytes(random.choice((20, 20, 20, 900, 9000)))
    digest = blake2b(payload, digest_size=32).digest()
    kind = random.choice(("append",) * 4 + ("vote", "replace", "compact", "install"))
    if kind == "vote":
        vote = HardState(term + 1, "node1")
        return lambda db: db.write(vote, ()), (term + 1, index, content, commands)
    if kind == "install":
        sent = Snapshot(last + 5, 1, Configuration(), len(payload), digest)
        return (
            lambda db: db.write(None, (), None, [Piece(0, payload)], sent),
            (term, last + 5, payload, ()),
        )
    if kind == "compact" and commands:
        taken = Snapshot(last, 1, Configuration(), len(payload), digest)

        def compact(database):
            database.write_piece(Piece(0, payload))
            database.compact(taken, 0, 0)
            while database.sweep():
                pass

        return compact, (term, last, payload, ())
    kept = commands[:-2] if kind == "replace" else commands
    entry = Entry(index + len(kept) + 1, 1, payload)
    return lambda db: db.write(None, [entry]), (term, index, content, (*kept, payload))


def run(directory, files, data, seed, steps, is_killed):
    """
    Start from these files and their data, make some changes, and stop or get killed.

    :return: the files and the possible data of each moment, and whether a step was
        under way then. The last moment is the one after the process has ended.
    """
    directory, random, moments = Path(directory), Random(seed), []
    write_files(directory, files)
    possible = (data,)

    def record(*, is_interrupted):
        moments.append((read_files(directory), possible, is_interrupted))

    def before_statement(sql):
        if sql.startswith("PRAGMA"):
            record(is_interrupted=True)

    limits = {"_WAL_GROWTH": 20_000, "_CHECKPOINT_BYTES": CHECKPOINT_PAGES * 4096}
    with (
        patch.multiple(database_file, create=True, **limits),
        closing(Database(directory, "node0")) as database,
    ):
        assert data_of(database.open()) == data
        connection = database._file.connection
        if connection.execute("PRAGMA wal_autocheckpoint").fetchall() != [(0,)]:
            # Before 0.7.0, SQLite decided when to checkpoint.
            connection.execute(
                f"PRAGMA wal_autocheckpoint = {CHECKPOINT_PAGES}"
            ).close()
        connection.set_trace_callback(before_statement)
        record(is_interrupted=False)
        for _ in range(steps):
            change, after = _random_step(random, data)
            possible = data, after
            change(database)
            data, possible = after, (after,)
            record(is_interrupted=False)
        if is_killed:
            return [*moments]
    record(is_interrupted=False)
    return moments


if __name__ == "__main__":
    assert Path(database_file.__file__).is_relative_to(Path.cwd())
    sys.stdout.buffer.write(pickle.dumps(run(*pickle.load(sys.stdin.buffer))))
