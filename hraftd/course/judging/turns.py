"""The record of a history: its events, and what the servers did about them."""

from collections.abc import Iterable
from typing import Any

from msgspec import Struct

from hraftd.course.host import Configuration, Saved, Snapshot
from hraftd.raft.messages import AppendEntries, Entry, RequestVote

#: The commands of the examiner's clients are x=1, x=2 and so on.
COMMAND_PREFIX = b"x="

#: The kinds of request that only a leader sends.
LEADER_REQUESTS = ("AppendEntries", "InstallSnapshot")


class Roster(Struct, frozen=True):
    """A configuration, and the index of its entry, or 0 for the founders'."""

    index: int
    members: frozenset[str]

    def has_majority(self, names: Iterable[str]) -> bool:
        return len(self.members.intersection(names)) > len(self.members) // 2

    def reached_by_majority(self, by_server: dict[str, int]) -> int:
        """Return the highest number that a majority of the members has reached."""
        numbers = sorted(by_server.get(name, 0) for name in self.members)
        return numbers[(len(numbers) - 1) // 2] if numbers else 0


class Disk(Struct, frozen=True):
    """
    What a server has saved, with the entries that its snapshot stands for put back.

    So the rules of the first steps hold unchanged for a log that has been compacted.
    """

    current_term: int
    voted_for: str | None
    #: The entry with index 1 is ``log[0]``.
    log: tuple[Entry, ...]
    #: Every configuration of that log, beginning with the founders'.
    rosters: list[Roster]
    saved: Saved

    @property
    def members(self) -> frozenset[str]:
        """The servers of the latest configuration, whether or not it is committed."""
        return self.rosters[-1].members


class MessageId(Struct, frozen=True):
    """Identifies a message to its receiver, even after other events are removed."""

    sent_in: int
    #: How many messages were sent to the same receiver earlier in that event.
    position: int


class Event(Struct, frozen=True):
    """Something that happens to one server."""

    #: start, crash, timer, command, read, compact, add, remove, leave, or the kind of a
    #: message.
    kind: str
    server: str
    #: For a message: its sender, its ID, and how many entries it has lost.
    sender: str = ""
    message_id: MessageId | None = None
    lost_entries: int = 0
    #: Rises with time, and stays the same when other events are removed.
    number: int = 0
    #: The server to add or to remove.
    subject: str = ""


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
        kind = self.kind
        if kind == "InstallSnapshotResponse":
            return bool(self.response.term <= self.request.term)
        is_vote = kind == "RequestVoteResponse"
        return bool(self.response.vote_granted if is_vote else self.response.success)

    def arrival(self, lost_entries: int = 0) -> Event:
        """Return the event in which it arrives, perhaps without its last entries."""
        return Event(self.kind, self.receiver, self.sender, self.id, lost_entries)


class Turn(Struct):
    """An event at one server, and all that the server did about it."""

    event: Event
    message: Message | None
    disk: Disk
    command: bytes = b""
    timer: float | None = None
    sent: list[Message] = []
    #: The entries that were applied, and the snapshots that were loaded.
    applied: list[Entry | Snapshot] = []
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
    return " ".join(map(_label_entry, entries))


def _label_entry(entry: Entry) -> str:
    position = f"{entry.index}t{entry.term}"
    if isinstance(entry.payload, Configuration):
        return position + label_members(entry.payload.members)
    return position


def label_members(members: Iterable[str]) -> str:
    return "{" + ",".join(sorted(map(str, members))) + "}"


def label_snapshot(snapshot: Snapshot) -> str:
    return f"snapshot through {snapshot.last_index}t{snapshot.last_term}"


def label_request(request: AppendEntries) -> str:
    """Name a request's preceding entry and its entries: "after 1t1: 2t4 3t4"."""
    prev = f"{request.prev_log_index}t{request.prev_log_term}"
    return f"after {prev}: {label(*request.entries) or '-'}"


def rosters_of(founders: frozenset[str], log: Iterable[Entry]) -> list[Roster]:
    """Return the configurations of a log. An entry that changes nothing is left out."""
    rosters = [Roster(0, founders)]
    for entry in log:
        payload = entry.payload
        if type(payload) is Configuration and payload.members != rosters[-1].members:
            rosters.append(Roster(entry.index, payload.members))
    return rosters


def last_index(applied: Entry | Snapshot) -> int:
    """Return how far a state machine has come, once it has been given this."""
    return applied.index if isinstance(applied, Entry) else applied.last_index


def has_entry(disk: Disk, entry: Entry) -> bool:
    return entry in disk.log[entry.index - 1 : entry.index]


def term_at(disk: Disk, index: int) -> int:
    """Return the term of an entry, or 0 if the log has none at this index."""
    return disk.log[index - 1].term if 1 <= index <= len(disk.log) else 0


def log_end(disk: Disk) -> LogEnd:
    return LogEnd(term_at(disk, len(disk.log)), len(disk.log))


def candidate_log_end(request: RequestVote) -> LogEnd:
    return LogEnd(request.last_log_term, request.last_log_index)


def common_length(old: Disk, new: Disk) -> int:
    """Return how many entries at the start of two logs are the same."""
    length = min(len(old.log), len(new.log))
    while old.log[:length] != new.log[:length]:
        length -= 1
    return length
