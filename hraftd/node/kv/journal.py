"""
Stores the data of an application's replicated object (:mod:`hraftd.replicated`).

The store never runs an application's code. It keeps a *journal* of opaque bytes: a
checkpoint of the object, and the entries that were committed after it. The application
follows the journal at its own pace, and from time to time replaces the entries that it
has applied with a new checkpoint.

Snapshots, backups, restores and ``hraftd recover`` therefore work without the
application's class, and take no longer than copying bytes. Members may hold different
checkpoints, but their journals all describe the same sequence of entries.

In a snapshot the journal is a list of named items: ``head``, then any number of
``checkpoint`` and ``entry`` items. The head holds the journal's ``epoch`` and ``start``
attributes, as big-endian 64-bit numbers, followed by the application's name in UTF-8.
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING

from attrs import Factory, define

from hraftd.common.encoding.entries import CodecError

if TYPE_CHECKING:
    from hraftd.node.kv.commands import JournalEntry

_HEAD = Struct(">QQ")


@define(eq=False)
class Journal:
    """
    An application's latest checkpoint, and the entries committed after it.

    Entries are numbered from 0, and an entry's number is called its *position*.
    """

    #: Set by the first entry; ``None`` in a cluster that stores only keys.
    application: str | None = None
    #: The index of the latest restore, or 0. Positions are comparable only within an
    #: epoch.
    epoch: int = 0
    #: The number of entries that the checkpoint includes.
    start: int = 0
    checkpoint: list[bytes] = Factory(list)
    entries: list[bytes] = Factory(list)

    @property
    def end(self) -> int:
        """The position after the last entry."""
        return self.start + len(self.entries)

    @property
    def data_bytes(self) -> int:
        """A low estimate of the memory that the application's data needs."""
        # The object itself is at least as large as its checkpoint.
        return 2 * sum(map(len, self.checkpoint)) + sum(map(len, self.entries))

    def append(self, entry: JournalEntry) -> None:
        """
        Append an entry to the journal.

        The entry is ignored if it was created before the latest restore from a backup,
        or belongs to another application.
        """
        if entry.epoch == self.epoch and self.application in (None, entry.application):
            self.application = entry.application
            self.entries.append(entry.payload)

    def compact(self, epoch: int, position: int, checkpoint: list[bytes]) -> None:
        """Store a newer checkpoint, and drop the entries before ``position``."""
        if epoch == self.epoch and self.start < position <= self.end:
            del self.entries[: position - self.start]
            self.start = position
            self.checkpoint = checkpoint

    def items(self) -> list[tuple[str, bytes]]:
        """
        Return the journal as a list of snapshot items.

        The list is empty if no application uses the journal.
        """
        if self.application is None:
            return []
        return [
            ("head", _HEAD.pack(self.epoch, self.start) + self.application.encode()),
            *(("checkpoint", chunk) for chunk in self.checkpoint),
            *(("entry", entry) for entry in self.entries),
        ]

    @property
    def item_count(self) -> int:
        """The number of items that :meth:`items` returns."""
        if self.application is None:
            return 0
        return 1 + len(self.checkpoint) + len(self.entries)

    def load(self, name: bytes, data: bytes) -> None:
        """
        Load the next journal item from a snapshot; see :meth:`items`.

        :raises CodecError: if the item is malformed or out of order.
        """
        has_head = self.application is not None
        if name == b"head" and not has_head and len(data) > _HEAD.size:
            self.epoch, self.start = _HEAD.unpack_from(data)
            self.application = data[_HEAD.size :].decode()
        elif name == b"checkpoint" and has_head and not self.entries:
            self.checkpoint.append(data)
        elif name == b"entry" and has_head:
            self.entries.append(data)
        else:
            raise CodecError("the application's journal in the snapshot is malformed")
