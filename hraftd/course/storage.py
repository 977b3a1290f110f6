"""A real node's disk: one row of SQLite, which every save replaces."""

import sqlite3
from typing import Any

from attrs import astuple
from msgspec import msgpack

from hraftd.course.host import Configuration, Saved, Snapshot
from hraftd.raft.messages import Entry, NoOp


def _unpack_payload(packed: Any) -> Any:
    if not isinstance(packed, list):
        return packed
    return Configuration(*packed) if packed else NoOp()


def unpack_entries(rows: Any) -> tuple[Entry, ...]:
    """Undo ``astuple``, which turns a no-op or a configuration into a list."""
    return tuple(Entry(index, term, _unpack_payload(it)) for index, term, it in rows)


def has_configuration_entry(state: Saved) -> bool:
    return any(isinstance(entry.payload, Configuration) for entry in state.log)


class Storage:
    """
    The file of one node.

    Format 1 is the term, the vote and the log. Format 2 adds the snapshot, and may have
    configurations. It is written only when it is needed, since 1.0.0 cannot read it.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        # Each transaction is atomic, and is synced along with the directory.
        self._database = sqlite3.connect(path, isolation_level=None)
        self._database.executescript(
            "PRAGMA synchronous = EXTRA; PRAGMA fullfsync = ON;"
            "CREATE TABLE IF NOT EXISTS saved (format PRIMARY KEY, state)"
        )
        self._snapshot_index = 0

    def read(self) -> Saved:
        for [state] in self._database.execute("SELECT state FROM saved"):
            term, vote, log, *later = msgpack.decode(state)
            snapshot = Snapshot(*later[0]) if later else Snapshot()
            self._snapshot_index = snapshot.last_index
            return Saved(term, vote, unpack_entries(log), snapshot)
        return Saved()

    def write(self, state: Saved) -> None:
        """Save a state, or raise ``ValueError`` if that would lose the snapshot."""
        if state.snapshot.last_index < self._snapshot_index:
            lost = f"the snapshot through entry {self._snapshot_index}"
            raise ValueError(f"this save would lose {lost}; see step 7")
        version = 2
        fields = astuple(state)
        if not state.snapshot.last_index and not has_configuration_entry(state):
            version = 1
            fields = fields[:3]
        with self._database:
            self._database.execute("BEGIN")
            self._database.execute("DELETE FROM saved")
            row = version, msgpack.encode(fields)
            self._database.execute("INSERT INTO saved VALUES (?, ?)", row)
        self._snapshot_index = state.snapshot.last_index
