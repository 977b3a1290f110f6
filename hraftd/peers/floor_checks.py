"""
Checks that a connection leads to a voter, and not to an old directory with its name.

:mod:`hraftd.server.identity.floors` has the rule. A connection is checked before it is
used, and again ahead of an RPC whenever the floors or the leader have changed. A
repeated check delays nothing: its response arrives before the RPC's, and a failure
closes the connection.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.errors import OutdatedServer
from hraftd.peers.hello import FloorsRequest
from hraftd.peers.outbound import NotConnected
from hraftd.raft.messages import NO_POSITION
from hraftd.server.advice import describe_old_directory
from hraftd.server.identity.lineage import FORKED

if TYPE_CHECKING:
    from hraftd.peers.outbound import OutboundPeer
    from hraftd.raft.configuration import Server
    from hraftd.server.identity.floors import VoterFloors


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
    if not leader_term and floor == NO_POSITION:
        return peer
    try:
        sent = floors.for_follower(server.id) if leader_term else {server.id: floor}
        starts = floors.lineage.starts_to_send()
        response = await peer.check_floor(FloorsRequest(sent, leader_term, starts))
        if not response.has_floor and floor != NO_POSITION:
            raise OldDirectory(
                describe_old_directory(server.id, f"the node at {server.raft}")
            )
        # The peer has seen only this server's records, which may lack a term.
        if floors.lineage.summary().contradicts(response.starts or ()):
            raise NotConnected(FORKED)
    except BaseException as error:
        peer.end(str(error))
        raise
    return peer
