"""
Errors for requests that a server refuses, or whose outcome it does not know.

:mod:`hraftd.server.raft_server` raises these errors, :mod:`hraftd.peers` sends them
from the leader back to the server that forwarded the request, and
:mod:`hraftd.server.requests.refusals` says what each means for the client. The errors
of the Raft algorithm itself are in :mod:`hraftd.raft.errors`.

The messages of these errors are written to be shown to users.
"""

from __future__ import annotations

from hraftd.common.causes import Cause

__all__ = [
    "DiskStalled",
    "LeaderUnreachable",
    "LeadershipLost",
    "NoResponse",
    "NoSuchServer",
    "OutdatedServer",
    "Overloaded",
    "SnapshotImpossible",
    "Stopped",
    "TransferFailed",
    "UnreachableServer",
    "WrongCluster",
]

_TOO_MANY = "too many requests are already waiting; try again"


class LeadershipLost(Exception):
    """A command was proposed, but this server cannot tell if it will be applied."""


class Overloaded(Exception):
    """
    A request cannot be accepted right now. Nothing was proposed.

    Usually memory or disk space is short, a member's version is too old for the
    request, or a new cluster is still waiting for its expected voters.
    """

    def __init__(self, sentence: str = _TOO_MANY, cause: Cause | None = None) -> None:
        super().__init__(sentence)
        is_default = sentence is _TOO_MANY
        self.cause = cause or (Cause.OVERLOADED if is_default else Cause.NOT_READY)


class Stopped(Exception):
    """The server is not running, or its storage failed. Nothing was proposed."""


class DiskStalled(Exception):
    """The server rejected a request because its disk is hung."""


class WrongCluster(Exception):
    """The peer belongs to a different cluster from this server."""


class UnreachableServer(Exception):
    """No server with the given id responds at the given address."""


class OutdatedServer(Exception):
    """A server's wire version or data directory is too old for the cluster."""


class NoSuchServer(Exception):
    """No cluster member has the given id."""


class TransferFailed(Exception):
    """The target of a leadership transfer did not become the leader."""


class LeaderUnreachable(Exception):
    """The request was not sent, because there is no connection to the leader."""


class NoResponse(Exception):
    """The leader did not respond to a request, but may have carried it out."""


class SnapshotImpossible(Exception):
    """No snapshot can be taken at the moment."""

    def __init__(self, *args: object, cause: Cause | None = None) -> None:
        super().__init__(*args)
        self.cause = cause
