"""
Checks that a connection leads to a voter, and not to an old directory with its name.

:mod:`hraftd.server.identity.floors` has the rule. A connection is checked before it is
used, and again ahead of an RPC whenever the floors or the leader have changed. A
repeated check delays nothing: its response arrives before the RPC's, and a failure
closes the connection.

The machine of a replaced member probably runs an earlier release, which does not know
:class:`~hraftd.peers.hello.CheckFloor`. Such a server is checked with Raft's own RPCs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.common.releases import Feature
from hraftd.errors import OutdatedServer
from hraftd.peers.hello import FloorsRequest
from hraftd.peers.outbound import NotConnected
from hraftd.raft.messages import (
    NO_POSITION,
    AppendEntries,
    AppendEntriesResponse,
    Position,
    RequestVote,
    RequestVoteResponse,
)
from hraftd.server.identity.floors import describe_old_directory
from hraftd.server.identity.lineage import FORKED

if TYPE_CHECKING:
    from hraftd.peers.outbound import OutboundPeer
    from hraftd.raft.configuration import Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.identity.floors import VoterFloors

#: A term that is higher than any server's.
_LAST_TERM = 2**62

#: The timeout for an earlier release's response, which may wait for a slow disk.
_SLOW_SECONDS = 10.0


class OldDirectory(OutdatedServer):
    """A server's log lacks the floor of the voter whose name it has."""


async def check_floor(
    peer: OutboundPeer, server: Server, floors: VoterFloors, leader_term: int
) -> OutboundPeer:
    """
    Check a connection to a server, and return it; close it if the check fails.

    :param leader_term: the term in which this server speaks as the leader, or 0.
    :raises OldDirectory: if the server is not the voter that it claims to be.
    :raises NotConnected: if it does not respond, or has another history.
    """
    peer.checked = floors.revision
    floor = floors.required_of(server.id)
    is_forked = False
    try:
        has_floors = peer.version.supports(Feature.FLOORS)
        if has_floors and (leader_term or floor != NO_POSITION):
            sent = floors.for_follower(server.id) if leader_term else {server.id: floor}
            starts = floors.lineage.starts_to_send()
            response = await peer.check_floor(FloorsRequest(sent, leader_term, starts))
            is_reached = response.has_floor or floor == NO_POSITION
            # The peer has seen only this server's records, which may lack a term.
            is_forked = floors.lineage.summary().contradicts(response.starts or ())
        else:
            is_reached = floor == NO_POSITION or await _ask_earlier_release(
                peer, floors.core, floor
            )
        if not is_reached:
            raise OldDirectory(
                describe_old_directory(server.id, f"the node at {server.raft}")
            )
        if is_forked:
            raise NotConnected(FORKED)
    except BaseException as error:
        peer.end(str(error))
        raise
    return peer


async def _ask_earlier_release(
    peer: OutboundPeer, core: ConsensusModule, floor: Position
) -> bool:
    """Return false if a server's log ends before a floor, and its responses count."""
    term, index = floor
    if core.led_term is None:
        # It gives itself away if it would vote for a log that lacks the entry.
        question = RequestVote(
            term=_LAST_TERM,
            candidate_id=core.server_id,
            last_log_index=index - 1,
            last_log_term=term,
            # Only a pre-vote leaves the server's term as it is.
            pre_vote=True,
            # This gets an answer even while the server has a leader.
            leadership_transfer=True,
        )
        vote = await peer.call(question, _SLOW_SECONDS)
        return isinstance(vote, RequestVoteResponse) and not vote.vote_granted
    heartbeat = AppendEntries(
        core.led_term, core.server_id, index, term, (), core.commit_index
    )
    response = await peer.call(heartbeat, _SLOW_SECONDS)
    is_match = isinstance(response, AppendEntriesResponse) and response.success
    # With a later term, its next response deposes this leader.
    return is_match or response.term > heartbeat.term
