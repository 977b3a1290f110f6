"""The record of a history: its events, and what the servers did about them."""

from typing import Any

from msgspec import Struct

from hraftd.course.host import Saved
from hraftd.raft.messages import Entry


class Event(Struct, frozen=True):
    #: start, crash, timer, command, read, leave, or the kind of a message.
    kind: str
    server: str
    #: For a message: its sender, its cause, and how many entries it has lost.
    sender: str = ""
    cause: tuple[int, int] = (0, 0)
    lost_entries: int = 0
    #: Rises with time, and stays the same when other events are removed.
    number: int = 0


class Message(Struct, frozen=True):
    sender: str
    receiver: str
    #: The event in which it was sent, and its place among those to the same receiver.
    cause: tuple[int, int]
    #: The event in which its request was sent.
    asked_in: int
    request: Any
    response: Any = None

    @property
    def kind(self) -> str:
        return type(self.response or self.request).__name__

    @property
    def is_yes(self) -> bool:
        is_vote = self.kind == "RequestVoteResponse"
        return bool(self.response.vote_granted if is_vote else self.response.success)

    def arrival(self, lost_entries: int = 0) -> Event:
        return Event(self.kind, self.receiver, self.sender, self.cause, lost_entries)


class Turn(Struct):
    """An event at one server, and all that the server did about it."""

    event: Event
    message: Message | None
    disk: Saved
    command: bytes = b""
    timer: float | None = None
    sent: list[Message] = []
    applied: list[Entry] = []
    #: The event of each read that was answered, and the length of ``applied`` by then.
    answered: dict[int, int] = {}


def label(*entries: Entry) -> str:
    """Name entries as the transcripts do: 2t4 is the entry at index 2, of term 4."""
    return " ".join(f"{entry.index}t{entry.term}" for entry in entries)


def has(disk: Saved, entry: Entry) -> bool:
    return entry in disk.log[entry.index - 1 : entry.index]


def term_at(disk: Saved, index: int) -> int:
    return disk.log[index - 1].term if 1 <= index <= len(disk.log) else 0


def end_of(disk: Saved) -> tuple[int, int]:
    """Return the last entry's term and index, by which voters compare logs."""
    return term_at(disk, len(disk.log)), len(disk.log)


def common_length(old: Saved, new: Saved) -> int:
    """Return how many entries at the start of two logs are the same."""
    length = min(len(old.log), len(new.log))
    while old.log[:length] != new.log[:length]:
        length -= 1
    return length
