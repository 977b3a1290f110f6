"""Checks that a recovery takes its data from the node that has the newest."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.node.recovery import CannotRecover
from hraftd.server.identity.lineage import LogSummary, are_apart, newest

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.node.recovery import StoppedNode


@frozen
class RunningMember:
    """What another member shows of itself. Without a login, that is little."""

    has_leader: bool
    cluster_id: str = ""
    log: LogSummary | None = None
    leads: bool = False

    @classmethod
    def from_status(cls, status: Mapping[str, object]) -> RunningMember:
        return cls(
            has_leader=status["leader"] is not None,
            cluster_id=str(status.get("cluster")),
            log=LogSummary.from_status(status),
            leads=status.get("role") == "leader",
        )


def _logs(
    node: StoppedNode, others: Mapping[str, RunningMember]
) -> dict[str, LogSummary]:
    return {
        name: it.log
        for name, it in others.items()
        if it.log is not None and it.cluster_id == node.cluster_id
    }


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
                "they have, so first save those with `hraftd backup FILE`"
            )


def check_newest(node: StoppedNode, others: Mapping[str, RunningMember]) -> None:
    """Raise :exc:`CannotRecover` if newer data exists, or is known to have."""
    logs = {**_logs(node, others), node.id: node.log}
    name = newest(logs)
    is_newer = node.log.is_behind(logs[name]) or are_apart(logs[name], node.log)
    if name != node.id and is_newer:
        raise CannotRecover(
            f"{name} has newer data than {node.id}; stop {name}, and recover it "
            f"instead. To give up the writes that {node.id} lacks, add --despite-newer"
        )
    if node.log.is_old:
        raise CannotRecover(
            f"{node.id} lacks entries that are known to be committed, so another "
            "node may have newer data. Start all nodes, and `hraftd status` names the "
            f"newest. If that is {node.id}, or the others are lost, add --despite-newer"
        )
