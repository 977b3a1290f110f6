"""
One server of a cluster: Raft, connected to a clock, a disk, peers and clients.

:mod:`.driver` is the main loop, and the place to start reading. :mod:`.raft_server` is
what the rest of the program sees, :mod:`.assembly` builds its parts, and :mod:`.health`
says what a server can do at the moment. Each subpackage holds one subject that the
driver delegates.

The parts report what is wrong with membership or data as :mod:`.problems`, and
:mod:`.advice` words those problems for the operator.
"""

from hraftd.interfaces import Applied
from hraftd.server.membership.voter_management import VotePolicy
from hraftd.server.monitoring.status import MemberStatus, Status
from hraftd.server.raft_server import RaftServer
from hraftd.server.snapshots.lifecycle import SnapshotPolicy

__all__ = [
    "Applied",
    "MemberStatus",
    "RaftServer",
    "SnapshotPolicy",
    "Status",
    "VotePolicy",
]
