"""Checks that a recovery takes its data from the node that has the newest."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.node.recovery import CannotRecover
from hraftd.server.advice import back_up_first
from hraftd.server.identity.comparison import LogRanking
from hraftd.server.identity.lineage import LogSummary, are_apart

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.node.recovery import StoppedNode
    from hraftd.node.status import NodeStatus


@frozen
class RunningMember:
    """What another member reports, which is very little without a login."""

    has_leader: bool
    #: Empty if the member does not show its status.
    cluster_id: str = ""
    log: LogSummary | None = None
    leads: bool = False

    @classmethod
    def from_status(cls, status: NodeStatus) -> RunningMember:
        return cls(
            has_leader=status.leader is not None,
            # A node without a cluster differs from one that does not show its cluster.
            cluster_id=str(status.cluster),
            log=status.log,
            leads=status.role == "leader",
        )


def check_no_restored_leader(
    node: StoppedNode, others: Mapping[str, RunningMember]
) -> None:
    """Raise :exc:`CannotRecover` if a leader lacks this node's committed entries."""
    for name, other in others.items():
        if not other.has_leader or other.cluster_id not in ("", node.cluster_id):
            continue
        is_short = (
            other.log and other.log.end.last_index < node.log.committed.last_index
        )
        if are_apart(node.log, other.log or LogSummary()) or (is_short and other.leads):
            raise CannotRecover(
                f"{name} has a leader that lacks entries which {node.id} knows to be "
                "committed, as happens after a restore from old copies. Keep this data "
                f"directory. To continue from the data of {node.id}, stop all other "
                "nodes, and run this command again. That undoes the writes that only "
                f"they have: {back_up_first([name], node.id)}"
            )


def check_newest(node: StoppedNode, others: Mapping[str, RunningMember]) -> None:
    """Raise :exc:`CannotRecover` if another node may have writes that ours lacks."""
    logs = {name: it.log for name, it in others.items() if it.log is not None}
    ranking = LogRanking({**logs, node.id: node.log})
    best = ranking.best()
    if at_risk := ranking.at_risk(node.id):
        advice = f"{back_up_first(at_risk, node.id)}. Then add --despite-newer"
        if not ranking.at_risk(best):
            advice = (
                f"{best} has newer data than {node.id}; stop {best}, and recover it "
                f"instead. If you want to give up that data: {advice}"
            )
        raise CannotRecover(advice)
    if node.log.is_old:
        raise CannotRecover(
            f"{node.id} lacks entries that are known to be committed, so another "
            "node may have newer data. Start all nodes, and `hraftd status` names the "
            f"newest. If that is {node.id}, or the others are lost, add --despite-newer"
        )
