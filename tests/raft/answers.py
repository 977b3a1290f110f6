"""
Simulated responses from followers.

These helpers are for tests that run a single
:class:`~hraftd.raft.consensus.ConsensusModule` as leader. Its followers either accept
everything or do not respond.
"""

from typing import TYPE_CHECKING

from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    TimeoutNow,
    TimeoutNowResponse,
)
from tests.raft.one_server import lead, save, server

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.raft.configuration import Configuration
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Call, Request, Response
    from hraftd.raft.ready import Timing


def accepting_response(request: Request) -> Response:
    """Return the response of a follower that accepts a request."""
    match request:
        case AppendEntries():
            return AppendEntriesResponse(request.term, True)
        case InstallSnapshot():
            end = request.piece.offset + len(request.piece.data)
            return InstallSnapshotResponse(request.term, end)
        case TimeoutNow():
            return TimeoutNowResponse(request.term)
    raise AssertionError(f"a leader does not ask {request}")


def accept(core: ConsensusModule, *calls: Call) -> None:
    """Answer each of these calls as a follower that accepts it."""
    for call in calls:
        core.response_received(call, accepting_response(call.request))


def fail(core: ConsensusModule, *calls: Call) -> None:
    """Report each of these calls as failed."""
    for call in calls:
        core.call_failed(call)


def only(server_id: str, calls: Iterable[Call]) -> Call:
    """Return the only call that is addressed to ``server_id``."""
    [call] = [call for call in calls if call.to == server_id]
    return call


def respond_until_idle(core: ConsensusModule, *, silent: str = "") -> None:
    """
    Answer the leader's calls until it sends no more.

    :param silent: the followers whose calls fail.
    """
    for _ in range(100):
        ready = save(core)
        if not ready.early_calls and not ready.must_save:
            return
        for call in ready.early_calls:
            (fail if call.to in silent else accept)(core, call)
    raise AssertionError("the leader never stops talking")


def beat(core: ConsensusModule) -> tuple[Call, ...]:
    """Let time pass until the leader's next heartbeat; return the calls."""
    for _ in range(core.timing.heartbeat_interval):
        core.tick()
    return save(core).early_calls


def lapse(core: ConsensusModule, *, silent: str = "") -> None:
    """Let an election timeout pass, and answer the leader's calls."""
    for _ in range(core.timing.election_timeout):
        core.tick()
        respond_until_idle(core, silent=silent)


def leading(
    voters: str = "abc", *, silent: str = "", timing: Timing | None = None
) -> ConsensusModule:
    """
    Return a server ``a`` that leads term 2 and has committed all of its log.

    :param silent: the followers whose calls have all failed since the election.
    """
    core = server("a", voters=voters, timing=timing)
    for call in lead(core):
        (fail if call.to in silent else accept)(core, call)
    respond_until_idle(core, silent=silent)
    assert core.led_term == 2
    assert core.commit_index == core.log.last_index == 2
    return core


def settled(core: ConsensusModule, configuration: Configuration) -> ConsensusModule:
    """Change the leader's members one at a time until they match ``configuration``."""
    for one in configuration.servers:
        if core.configuration.get(one.id) != one:
            core.add_server(one)
            respond_until_idle(core)
    assert core.configuration == configuration
    assert core.commit_index == core.log.last_index
    return core
