"""Formats server state, log entries and message labels for the ``hraftd dev`` page."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, assert_never

from hraftd.node.kv.codec import decode_command
from hraftd.node.kv.commands import Batch, Idempotent, Set, Timestamped, Transaction
from hraftd.raft.leader import Leader
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    NoOp,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
    TimeoutNowResponse,
)
from hraftd.raft.roles import Candidate, PreCandidate
from hraftd.server.monitoring.fault_tolerance import failures_tolerated
from hraftd.server.monitoring.status import role_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.node.kv.commands import Command
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Entry, Request, Response

#: How many entries at the end of the log are shown.
_TAIL_ENTRIES = 16

#: The maximum length of an entry's label, in characters.
_MAX_LABEL = 24


def server_state(core: ConsensusModule) -> dict[str, Any]:
    """Return the server state that figures 2 and 6 of the Raft paper describe."""
    log = core.log
    first = max(log.first_index, log.last_index - _TAIL_ENTRIES + 1)
    # Older entries are only on the disk.
    in_memory = log.between(max(first, log.memory_index + 1), log.last_index)
    labels = [entry_label(entry) for entry in in_memory]
    indexes = range(first, log.last_index + 1)
    blank_labels = [""] * (len(indexes) - len(labels))
    role = core.role
    progress = role.progress if isinstance(role, Leader) else {}
    votes = role.votes if isinstance(role, PreCandidate | Candidate) else ()
    return {
        "role": role_of(core),
        "term": core.current_term,
        "vote": core.voted_for,
        "yes": sorted(votes),
        "last": log.last_index,
        "commit": core.commit_index,
        "tail": [log.term_at(index) for index in indexes],
        "texts": blank_labels + labels,
        "next": {name: peer.next_index for name, peer in progress.items()},
        "match": {name: peer.match_index for name, peer in progress.items()},
        "tolerates": failures_tolerated(core),
    }


def entry_label(entry: Entry) -> str:
    """Return a short label for an entry."""
    if isinstance(entry.payload, NoOp):
        return "no-op"
    if not isinstance(entry.payload, bytes):
        return "config"
    command = decode_command(entry.payload)
    if isinstance(command, Timestamped) and command.command is None:
        return "clock"
    # The page writes x, and must recognise that write in a batch with other clients'.
    pair = min(_written_pairs(command), key=lambda it: it[0] != "x", default=None)
    text = "write" if pair is None else "=".join(pair)
    return text if len(text) <= _MAX_LABEL else text[: _MAX_LABEL - 1] + "…"


def _written_pairs(command: Command | None) -> Iterator[tuple[str, str]]:
    """Yield the keys that a command sets, with their values."""
    while isinstance(command, Timestamped | Idempotent):
        command = command.command
    writes: list[Command | None] = [command]
    if isinstance(command, Batch):
        writes = [each.write for each in command.writes]
    for write in writes:
        operations = write.then if isinstance(write, Transaction) else (write,)
        for operation in operations:
            if isinstance(operation, Set):
                yield from operation.pairs


def request_label(request: Request) -> tuple[str, str]:
    """Return a request's arrow style and label; a heartbeat's label is empty."""
    match request:
        case RequestVote(pre_vote=True):
            return "pre-vote", "would you?"
        case RequestVote():
            return "vote", "vote?"
        case AppendEntries(entries=()):
            return "append", ""
        case AppendEntries(entries=entries):
            first, last = entries[0].index, entries[-1].index
            return "append", f"+{last}" if first == last else f"+{first}…{last}"
        case InstallSnapshot():
            return "append", "snapshot"
        case TimeoutNow():
            return "vote", "take over"
        case _:
            assert_never(request)


def response_label(request: Request, response: Response) -> tuple[str, str]:
    """
    Return a response's arrow style and label.

    The label is empty for a successful heartbeat.
    """
    match response:
        case RequestVoteResponse(vote_granted=granted):
            return "voted", "yes" if granted else "no"
        case AppendEntriesResponse(success=True):
            assert isinstance(request, AppendEntries)
            return "has", f"has {request.entries[-1].index}" if request.entries else ""
        case AppendEntriesResponse(conflict_index=0):
            return "has", "no"
        case AppendEntriesResponse(conflict_index=index):
            return "has", f"only {index - 1}"
        case InstallSnapshotResponse() | TimeoutNowResponse():
            return "has", ""
        case _:
            assert_never(response)
