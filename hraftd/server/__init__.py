"""
One server of a cluster: Raft, connected to a clock, a disk, peers and clients.

:mod:`hraftd.server.driver` is the place to start reading.
"""

from hraftd.interfaces import Applied
from hraftd.server.raft_server import RaftServer
from hraftd.server.snapshots import SnapshotPolicy
from hraftd.server.status import MemberStatus, Status
from hraftd.server.voter_management import VotePolicy

__all__ = [
    "Applied",
    "MemberStatus",
    "RaftServer",
    "SnapshotPolicy",
    "Status",
    "VotePolicy",
]
