"""A state machine that records the calls a server makes to it."""

from typing import TYPE_CHECKING

from hraftd.node.kv.store import KeyValueStore

if TYPE_CHECKING:
    from collections.abc import Generator

    from hraftd.interfaces import Restoration


class Journal(KeyValueStore):
    """
    A state machine that keeps all commands, and refuses them out of order.

    Its snapshots consist of a header chunk and one chunk per command. The inherited
    key-value store is there only for the surrounding node, and stays empty.
    """

    def __init__(self) -> None:
        super().__init__()
        self.applied: list[tuple[int, bytes]] = []
        #: How many snapshots are neither exhausted nor closed.
        self.being_read = 0
        #: A chunk that is refused when a snapshot is restored.
        self.refused: bytes | None = None
        #: The restorations that are neither finished nor abandoned.
        self.restoring: list[_JournalRestoration] = []

    def apply(self, index: int, command: bytes) -> object:
        if self.applied and index <= self.applied[-1][0]:
            raise ValueError(f"entry {index} comes behind {self.applied[-1][0]}")
        self.applied.append((index, command))
        return len(self.applied)

    def snapshot(self) -> Generator[bytes]:
        return self._chunks(list(self.applied))

    def _chunks(self, applied: list[tuple[int, bytes]]) -> Generator[bytes]:
        self.being_read += 1
        try:
            yield b"journal"
            for index, command in applied:
                yield b"%d %b" % (index, command)
        finally:
            self.being_read -= 1

    def restore(self) -> Restoration:
        self.restoring.append(_JournalRestoration(self))
        return self.restoring[-1]


class _JournalRestoration:
    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._applied: list[tuple[int, bytes]] | None = None

    def add(self, piece: bytes) -> None:
        if piece == self._journal.refused:
            raise ValueError(f"{piece!r} is no piece")
        if self._applied is None:
            if piece != b"journal":
                raise ValueError("this is not the first piece")
            self._applied = []
        else:
            index, _, command = piece.partition(b" ")
            self._applied.append((int(index), command))

    def finish(self) -> None:
        if self._applied is None:
            raise ValueError("nothing was added")
        self._journal.applied = self._applied
        self._journal.restoring.remove(self)

    def abandon(self) -> None:
        self._journal.restoring.remove(self)
