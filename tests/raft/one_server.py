"""
A single server without a network. The test drives its clock, disk and peers.

Server ids are single letters, and logs are rows of terms, as in the paper's figures.
"""

from random import Random
from typing import TYPE_CHECKING

from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.log import Log
from hraftd.raft.messages import Call, Entry, HardState, RequestVoteResponse
from hraftd.raft.ready import Ready, Timing
from hraftd.raft.roles import Candidate, PreCandidate
from hraftd.server.monitoring.status import describe

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence


def member(server_id: str, suffrage: Suffrage = Suffrage.VOTER) -> Server:
    """Return a member with addresses made from its id."""
    return Server(server_id, f"{server_id}:12000", f"{server_id}:11000", suffrage)


def entries(terms: Iterable[int], voters: Iterable[str]) -> tuple[Entry, ...]:
    """Return a log with one entry per term; the first entry is a configuration."""
    configuration = Configuration(tuple(map(member, voters)))
    return tuple(
        Entry(index, term, configuration if index == 1 else b"%d of %d" % (index, term))
        for index, term in enumerate(terms, start=1)
    )


def terms(core: ConsensusModule) -> list[int]:
    """Return the terms of the entries after the snapshot, as in the paper's figures."""
    log = core.log
    indexes = range(log.snapshot_index + 1, log.last_index + 1)
    return [term for term in map(log.term_at, indexes) if term is not None]


def server(
    server_id: str = "a",
    log: Sequence[int] = (1,),
    *,
    voters: Iterable[str] = "abc",
    term: int | None = None,
    voted_for: str | None = None,
    timing: Timing | None = None,
) -> ConsensusModule:
    """Start a server with that log on its disk, in the term of its last entry."""
    if term is None:
        term = max(log, default=0)
    return ConsensusModule(
        server_id,
        HardState(term, voted_for),
        Log(entries(log, voters)),
        Random(server_id),
        timing,
    )


def take(core: ConsensusModule, tell: int | None = None) -> Ready:
    """Return the next Ready, and check that ``has_ready`` predicted it correctly."""
    has_ready = core.has_ready(tell)
    ready = core.ready(tell)
    nothing = Ready(None, (), (), None, (), (), (), (), (), ready.servers)
    assert has_ready or ready == nothing
    return ready


def save(core: ConsensusModule, tell: int | None = None) -> Ready:
    """Return the next Ready, and acknowledge its save immediately if it needs one."""
    ready = take(core, tell)
    if ready.must_save:
        core.advance(ready)
    return ready


def tick_until(core: ConsensusModule, condition: Callable[[], bool]) -> int:
    """
    Tick until the condition holds; fail if it never does.

    :return: the number of ticks that it took.
    """
    for ticks in range(10 * core.timing.election_timeout):
        if condition():
            return ticks
        core.tick()
    raise AssertionError(f"still not so: {core.server_id} {describe(core)}")


def campaign(core: ConsensusModule) -> tuple[Call, ...]:
    """Let time pass until the server asks for pre-votes; return the calls."""
    tick_until(core, lambda: isinstance(core.role, PreCandidate | Candidate))
    return save(core).calls


def stand(core: ConsensusModule) -> tuple[Call, ...]:
    """Let the server become a candidate, with its vote on disk; return the calls."""
    for call in campaign(core):
        core.response_received(call, RequestVoteResponse(core.current_term, True))
        if isinstance(core.role, Candidate):
            break
    return save(core).calls


def lead(core: ConsensusModule) -> tuple[Call, ...]:
    """Let the server win an election, its no-op on disk; return its first calls."""
    for call in stand(core):
        core.response_received(call, RequestVoteResponse(core.current_term, True))
        if core.led_term:
            break
    assert core.led_term
    return save(core).early_calls
