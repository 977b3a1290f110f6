"""Formats server state, log entries and message labels for the ``hraftd dev`` page."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, assert_never

from hraftd.kv.codec import decode_command
from hraftd.kv.commands import Batch, Idempotent, Set, Timestamped, Transaction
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
from hraftd.server.status import failures_tolerated, role_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.kv.commands import Command
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Entry, Request, Response

#: How many entries at the end of the log are shown, and how many characters of each.
_TAIL, _TEXT = 16, 24


def seen(core: ConsensusModule) -> dict[str, Any]:
    """Return the server state that figures 2 and 6 of the Raft paper describe."""
    log = core.log
    first = max(log.first_index, log.last_index - _TAIL + 1)
    # Older entries are only on the disk.
    known = log.between(max(first, log.memory_index + 1), log.last_index)
    texts = [entry_label(entry) for entry in known]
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
        "tail": [log.term_at(index) for index in range(first, log.last_index + 1)],
        "texts": [""] * (log.last_index + 1 - first - len(texts)) + texts,
        "next": {name: one.next_index for name, one in progress.items()},
        "match": {name: one.match_index for name, one in progress.items()},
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
    text = next((f"{key}={value}" for key, value in _pairs(command)), "write")
    return text if len(text) <= _TEXT else text[: _TEXT - 1] + "…"


def _pairs(command: Command | None) -> Iterator[tuple[str, str]]:
    """Yield the keys that a command sets, with their values."""
    while isinstance(command, Timestamped | Idempotent):
        command = command.command
    writes: list[Command | None] = [command]
    if isinstance(command, Batch):
        writes = [each.write for each in command.writes]
    for write in writes:
        for one in write.then if isinstance(write, Transaction) else (write,):
            if isinstance(one, Set):
                yield from one.pairs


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
