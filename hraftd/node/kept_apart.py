"""
Explains why a member that is running does not count towards a node's majority.

Nodes refuse each other unless their cluster ids are equal
(:mod:`hraftd.server.cluster_ids`). So a member that responds over HTTP with another
cluster id needs neither to be started nor to have its network repaired.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hraftd.server.cluster_ids import (
    START_OVER,
    ClusterId,
    missed_recovery,
    rejoin_advice,
)

if TYPE_CHECKING:
    from collections.abc import Mapping


def why_apart(cluster_id: str, member_id: str, status: Mapping[str, Any]) -> str:
    """
    Return why a member is not in this node's cluster, and what to do about it.

    :param cluster_id: the id of this node's cluster.
    :param status: the member's response to ``GET /status``.
    """
    theirs = str(status.get("cluster"))
    if ClusterId.parse(theirs).is_pending and status.get("leaderless"):
        why = status["leaderless"]
    elif missed_recovery(theirs, cluster_id):
        why = rejoin_advice(member_id)
    else:
        why = (
            "it has none of this cluster's data. Restart it with its own data "
            f"directory. If too few voters have theirs to form a majority, "
            f"{START_OVER}"
        )
    return (
        f"there is no leader, and {member_id} is running but is not part of this "
        f"cluster: {why}"
    )
