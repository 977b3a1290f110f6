"""The record of a history: its events, and what the servers did about them."""

from typing import Any

from msgspec import Struct

from hraftd.course.host import Saved
from hraftd.raft.messages import AppendEntries, Entry, RequestVote

#: The commands of the marker's clients are x=1, x=2 and so on.
COMMAND_PREFIX = b"x="


class MessageId(Struct, frozen=True):
    """Identifies a message to its receiver, even after other events are removed."""

    sent_in: int
    #: How many messages were sent to the same receiver earlier in that event.
    position: int


class Event(Struct, frozen=True):
    """Something that happens to one server."""

    #: start, crash, timer, command, read, leave, or the kind of a message.
    kind: str
    server: str
    #: For a message: its sender, its ID, and how many entries it has lost.
    sender: str = ""
    message_id: MessageId | None = None
    lost_entries: int = 0
    #: Rises with time, and stays the same when other events are removed.
    number: int = 0


class Message(Struct, frozen=True):
    """A request, or a response together with its request."""

    sender: str
    receiver: str
    id: MessageId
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
        """Return the event in which it arrives, perhaps without its last entries."""
        return Event(self.kind, self.receiver, self.sender, self.id, lost_entries)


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

    @property
    def reply(self) -> Message:
        """The server's response, if the event is the arrival of a request."""
        return next(sent for sent in self.sent if sent.response)


class LogEnd(Struct, frozen=True, order=True):
    """A log's last entry. The greater of two is more up-to-date (Raft 5.4.1)."""

    term: int
    index: int


def label(*entries: Entry) -> str:
    """Name entries as the transcripts do: 2t4 is the entry at index 2, of term 4."""
    return " ".join(f"{entry.index}t{entry.term}" for entry in entries)


def label_request(request: AppendEntries) -> str:
    """Name a request's preceding entry and its entries: "after 1t1: 2t4 3t4"."""
    prev = f"{request.prev_log_index}t{request.prev_log_term}"
    return f"after {prev}: {label(*request.entries) or '-'}"


def has_entry(disk: Saved, entry: Entry) -> bool:
    return entry in disk.log[entry.index - 1 : entry.index]


def term_at(disk: Saved, index: int) -> int:
    """Return the term of an entry, or 0 if the log has none at this index."""
    return disk.log[index - 1].term if 1 <= index <= len(disk.log) else 0


def log_end(disk: Saved) -> LogEnd:
    return LogEnd(term_at(disk, len(disk.log)), len(disk.log))


def candidate_log_end(request: RequestVote) -> LogEnd:
    return LogEnd(request.last_log_term, request.last_log_index)


def common_length(old: Saved, new: Saved) -> int:
    """Return how many entries at the start of two logs are the same."""
    length = min(len(old.log), len(new.log))
    while old.log[:length] != new.log[:length]:
        length -= 1
    return length
