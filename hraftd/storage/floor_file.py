"""
The file beside the database that holds the floors.

:mod:`hraftd.server.identity.floors` explains them. They are not in the database, so
that earlier releases can open it and ignore them.

The file has two slots, which are overwritten in place, so a full disk does not prevent
a write. One is written and synced before the other gets a copy, and they take turns at
being first. So neither a power cut nor damage to one slot loses anything. A slot holds
one line: a CRC-32 in hexadecimal, a space, and the JSON that it covers.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Literal
from zlib import crc32

import msgspec

from hraftd.interfaces import Lineage, StorageError
from hraftd.raft.messages import Position  # noqa: TC001
from hraftd.storage.database_file import sync_directory
from hraftd.storage.wal_mark import BINARY

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

#: The size of a slot, which is enough for the lineage and 80 of the longest names.
_SLOT_BYTES = 16 << 10


class _Slot(msgspec.Struct, frozen=True):
    format: Literal[1]
    #: Counts the writes. Even numbers are synced in the first slot.
    number: int
    cluster: str | None
    floors: dict[str, Position]
    #: The files of 1.0.0 lack this field.
    lineage: Lineage | None = None


def _line(content: bytes) -> bytes:
    return b"%08x %b" % (crc32(content), content)


class FloorFile:
    """The floors of one data directory. Only one thread at a time may use it."""

    def __init__(self, database: Path) -> None:
        """Store the file's path, without touching the disk."""
        self.path = database.with_name(database.name + "-floors")
        #: What :meth:`read` has found beside the floors.
        self.lineage = Lineage()
        self._next_number = 0
        self._is_name_synced = False

    def read(self, cluster_id: str | None) -> Mapping[str, Position]:
        """
        Return the latest intact floors, unless they belong to another cluster.

        A recovery changes the cluster's id.

        :raises StorageError: if both slots are damaged.
        :raises OSError: if the file exists, but cannot be read.
        """
        try:
            data = self.path.read_bytes()
        except FileNotFoundError:
            return {}
        slots = []
        for start in (0, _SLOT_BYTES):
            line, _, _ = data[start:].partition(b"\n")
            _, _, content = line.partition(b" ")
            if line == _line(content):
                with suppress(msgspec.DecodeError):
                    slots.append(msgspec.json.decode(content, type=_Slot))
        if not slots and len(data) > _SLOT_BYTES:
            raise StorageError(
                f"{self.path} is damaged; replace the node. Or, if no member can start "
                "from an old data directory before this node has found a leader, "
                "delete that file"
            )
        if not slots:
            return {}
        latest = max(slots, key=lambda slot: slot.number)
        self._next_number = latest.number + 1
        if latest.cluster != cluster_id:
            return {}
        self.lineage = latest.lineage or Lineage()
        return latest.floors

    def write(
        self,
        cluster_id: str | None,
        floors: Mapping[str, Position],
        lineage: Lineage | None = None,
    ) -> None:
        """
        Store the floors, and sync them.

        :raises OSError: if that fails. One slot is still intact.
        """
        slot = _Slot(1, self._next_number, cluster_id, dict(floors), lineage)
        line = _line(msgspec.json.encode(slot)) + b"\n"
        descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT | BINARY, 0o600)
        with open(descriptor, "wb") as file:
            file.seek(slot.number % 2 * _SLOT_BYTES)
            file.write(line)
            file.flush()
            os.fsync(descriptor)
            self._next_number += 1
            file.seek(self._next_number % 2 * _SLOT_BYTES)
            file.write(line)
        if not self._is_name_synced:
            sync_directory(self.path.parent)
            self._is_name_synced = True
