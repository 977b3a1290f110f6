"""Where a node sends its HTTP requests to other nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from hraftd.node.status import NodeStatus
    from hraftd.raft.configuration import Server

#: Nodes with etcd's flags use the Raft port, since the other may be closed to them.
type ContactPort = Literal["http", "raft"]


def address_of(server: Server, port: ContactPort) -> str:
    return server.http if port == "http" else server.raft


def addresses_in(status: NodeStatus, port: ContactPort) -> list[str]:
    """Return the addresses of a node's members; an unknown address is empty."""
    return [(it.http or "") if port == "http" else it.raft for it in status.members]
