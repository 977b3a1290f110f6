"""
Why a server does not do what it was asked, or does not know whether it did.

:mod:`hraftd.server.raft_server` raises these errors, :mod:`hraftd.peers` sends them
from the leader to the server that asked on a client's behalf, and
:mod:`hraftd.server.refusals` says what each means for the client. The errors of the
algorithm itself are in :mod:`hraftd.raft.errors`.
"""

from __future__ import annotations

__all__ = [
    "DiskStalled",
    "LeaderUnreachable",
    "LeadershipLost",
    "NoResponse",
    "NoSuchServer",
    "NotReached",
    "OutdatedServer",
    "Overloaded",
    "SnapshotImpossible",
    "Stopped",
    "TransferFailed",
    "Unanswered",
    "UnreachableServer",
    "WrongCluster",
]


class LeadershipLost(Exception):
    """A command was proposed, and nobody here knows whether it will be applied."""


class Overloaded(Exception):
    """
    A request cannot be accepted for now. Nothing was proposed.

    Usually there is no room for it, in memory or on disk; or a member is too old for
    it.
    """

    def __init__(
        self, sentence: str = "too many requests wait already; try again"
    ) -> None:
        super().__init__(sentence)


class Stopped(Exception):
    """The server is not running, or its storage failed. Nothing was proposed."""


class DiskStalled(Exception):
    """The server declines a request because its disk hangs. The text is a sentence."""


class WrongCluster(Exception):
    """The peer belongs to another cluster than this server. The text is a sentence."""


class UnreachableServer(Exception):
    """No server with this id answers at this address. The text is a sentence."""


class OutdatedServer(Exception):
    """A server speaks an older wire version than the cluster requires. A sentence."""


class NoSuchServer(Exception):
    """No member has this id. The text is a sentence."""


class TransferFailed(Exception):
    """The requested server did not take over the leadership. The text is a sentence."""


class LeaderUnreachable(Exception):
    """There is no connection to the leader, so it was not asked. Nothing was done."""


class NoResponse(Exception):
    """The leader was sent a request and did not answer. It may have carried it out."""


class SnapshotImpossible(Exception):
    """No snapshot can be taken at the moment. The text is a sentence."""


# Names from earlier releases; docs/reference.rst lists them.
NotReached = LeaderUnreachable
Unanswered = NoResponse
