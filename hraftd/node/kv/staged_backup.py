"""
Holds a backup while a client uploads it, until it replaces the store's state.

A backup arrives as commands in the log, one for each of its chunks
(:class:`~hraftd.node.kv.commands.BackupChunk`). It is *staged*: clients see none of it
until the last command replaces the store's state with the complete backup. The staged
chunks are part of the replicated state, so a server that restarts or receives a
snapshot in the middle of a restore can continue that restore.

The chunks have the format of a snapshot, and are read like one
(:mod:`hraftd.node.kv.snapshot`). The store's own snapshots need the original chunks,
which are kept in a form that shares their records. So during a restore the store holds
little more than its old state and the new state. Only one backup is staged at a time.
It is dropped if a new upload starts, if it is cancelled (:data:`CANCEL`), or if too
many log entries are applied without a chunk.

Restoring a backup changes its indexes and its deadlines. The backup's indexes refer to
another log, or to an earlier part of this log, so every key gets a new index: the index
of the entry that carried the first chunk, which no other change has. Deadlines are
shifted so that each key has as much time left as it has by the clock in the backup's
first chunk. :mod:`hraftd.node.kv.restoring` decides which keys come back.

Clients may already have seen higher indexes than this log has reached. After the
restore, an *offset* is therefore added to every log index that clients see
(:mod:`hraftd.node.kv.indexes`), including the index of the restored keys. Each
restore is identified by a name, and the offset is encoded in that name
(:func:`index_offset_of`), because even older versions of hraftd, which know nothing of
offsets, preserve it. So are the clusters that the data comes from
(:mod:`hraftd.node.gateway.backups.origin`): ``RANDOM@ORIGIN@ORIGIN+OFFSET``.
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING

from attrs import Factory, define

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.results import BackupRejected
from hraftd.node.kv.snapshot_header import snapshot_version

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hraftd.node.kv.commands import BackupChunk
    from hraftd.node.kv.snapshot import SharedChunk, SnapshotReader
    from hraftd.node.kv.state import StoreState


#: The oldest wire version whose servers support an index offset.
INDEX_OFFSET_VERSION = 3

#: A malformed chunk, which makes every release drop the upload. It does nothing if that
#: upload has ended, or has received another chunk with the same number.
CANCEL = b"?"

#: Precedes the name of a staged backup in a snapshot: ``index``, ``clock`` and
#: ``last``.
_BEGUN = Struct(">QQQ")


def encode_restore_name(
    name: str, index_offset: int, origins: Sequence[str] = ()
) -> str:
    """Append the origins and an index offset to the name that identifies a restore."""
    name = "@".join([name, *origins])
    return f"{name}+{index_offset}" if index_offset else name


def origins_of(name: str) -> tuple[str, ...]:
    """Return the origins that are encoded in the name of a restore."""
    return tuple(name.partition("+")[0].split("@")[1:])


def index_offset_of(name: str) -> int:
    """Return the index offset that is encoded in the name of a restore."""
    _, plus, index_offset = name.partition("+")
    return (
        int(index_offset)
        if plus and index_offset.isdecimal() and len(index_offset) < 19
        else 0
    )


@define
class _Upload:
    """The chunks of a backup that have been received so far."""

    #: Chosen by the node that took the backup from the client.
    name: str
    #: The index that all keys get, and the store's clock at the entry of the first
    #: chunk.
    index: int
    clock: int
    #: The index of the entry with the latest chunk.
    last: int
    reader: SnapshotReader
    chunks: list[SharedChunk | bytes] = Factory(list)


@define(eq=False)
class StagedBackup:
    """Tracks the backup being uploaded, and remembers which one was restored last."""

    #: Called for a new backup, with the index that all its keys are to get, and the
    #: store's clock. The reader that it returns gets the chunks, and replaces the
    #: store's state at the end.
    _begin: Callable[[int, int], SnapshotReader]
    #: Called with a reader that is not needed any more.
    _drop: Callable[[SnapshotReader], None]
    #: The number of entries without a new chunk after which an upload is dropped.
    _stale_entries: int
    #: The backup that is being uploaded; ``None`` if none is.
    upload: _Upload | None = None
    #: The name of the last backup that was restored; empty if none was.
    _done: str = ""

    def take(
        self, index: int, clock: int, version: int, command: BackupChunk
    ) -> BackupRejected | None:
        """
        Store a backup chunk; after the last one, replace the store's state.

        :param version: the wire version that the store currently requires. A backup
            that needs a later version is rejected, because older members would reject
            it and all members must reach the same result.
        :return: the rejection, or ``None`` if the chunk was stored or is a duplicate.
        """
        name = command.name
        number = command.number
        chunk = command.chunk
        if name == self._done:
            # A retry of a restore that has already completed.
            return None
        upload = self.upload
        if upload is None or upload.name != name:
            if number:
                return BackupRejected(
                    "this restore was abandoned, or another restore has started"
                )
            begun = index + index_offset_of(name) - self.index_offset
            if begun < index:
                return BackupRejected(
                    "the node that received the backup is behind the leader; try again"
                )
            self.give_up()
            upload = _Upload(name, begun, clock, index, self._begin(begun, clock))
            self.upload = upload
        if number < len(upload.chunks):
            return None
        if number > len(upload.chunks):
            return BackupRejected("a chunk of the backup is missing")
        upload.last = index
        try:
            if number == 0 and snapshot_version(chunk) > version:
                raise CodecError(
                    "a cluster member may be too old to read the backup's format"
                )
            if chunk:
                upload.chunks.append(upload.reader.stage(chunk))
            else:
                # The keys' index is the higher one, unless indexes could not jump.
                upload.reader.contents.history_start = max(upload.index, index)
                upload.reader.finish()
                self.upload = None
                self._done = name
        except CodecError as error:
            self.give_up()
            return BackupRejected(f"the backup cannot be restored: {error}")
        return None

    def completed_by(self, command: BackupChunk) -> StoreState | None:
        """Return the backup's state if this command completes it, else ``None``."""
        upload = self.upload
        if (
            upload is None
            or command.chunk
            or (command.name, command.number) != (upload.name, len(upload.chunks))
        ):
            return None
        try:
            upload.reader.verify()
        except CodecError:
            return None
        return upload.reader.contents

    @property
    def index_offset(self) -> int:
        """The offset added to log indexes so that clients never see an index drop."""
        return index_offset_of(self._done)

    @property
    def origins(self) -> tuple[str, ...]:
        return origins_of(self._done)

    @property
    def was_restored(self) -> bool:
        return bool(self._done.partition("@")[0])

    def reset(self, index_offset: int) -> None:
        """Abandon any restore, keep only the last one's origins, and set the offset."""
        self.give_up()
        self._done = encode_restore_name("", index_offset, self.origins)

    def drop_stale(self, index: int) -> None:
        """Drop the upload after too many log entries without a chunk."""
        if self.upload is not None and index - self.upload.last > self._stale_entries:
            self.give_up()

    def give_up(self) -> None:
        """Drop the backup that is being uploaded, if there is one."""
        upload, self.upload = self.upload, None
        if upload is not None:
            self._drop(upload.reader)

    # Snapshots.

    def view(self) -> Iterator[tuple[str, bytes]]:
        """
        Return the state of the restore as named parts, to include in a snapshot.

        The parts hold the name of the last completed restore, and any unfinished
        upload.
        """
        parts: list[tuple[str, SharedChunk | bytes]] = []
        if self._done:
            parts.append(("done", self._done.encode()))
        upload = self.upload
        if upload is not None:
            begun = _BEGUN.pack(upload.index, upload.clock, upload.last)
            parts.append(("begun", begun + upload.name.encode()))
            parts += (("piece", chunk) for chunk in upload.chunks)
        return ((name, bytes(part)) for name, part in parts)

    def load(self, name: bytes, part: bytes) -> None:
        """
        Load from a snapshot the next of the parts that :meth:`view` returned.

        :raises CodecError: if the part is malformed or out of order.
        """
        match name, self.upload:
            case b"done", None:
                self._done = part.decode("ascii", "replace")
            case b"begun", None if len(part) > _BEGUN.size:
                index, clock, last = _BEGUN.unpack_from(part)
                backup = part[_BEGUN.size :].decode("ascii", "replace")
                reader = self._begin(index, clock)
                self.upload = _Upload(backup, index, clock, last, reader)
            case b"piece", _Upload() as upload:
                upload.chunks.append(upload.reader.stage(part))
            case _:
                raise CodecError(
                    "the snapshot contains an unfinished restore whose data is "
                    "malformed or out of order"
                )
