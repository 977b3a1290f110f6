"""What to tell a client that calls one of etcd's methods which hraftd lacks."""

from __future__ import annotations

from hraftd.web.parsing.target import quote_briefly

#: What to do instead, by the start of the method's name in gRPC and in JSON.
_ALTERNATIVES = {
    ("Cluster/MemberAdd", "cluster/member/add"): (
        "start the new node with --join, or with --initial-cluster-state existing"
    ),
    ("Cluster/MemberUpdate", "cluster/member/update"): (
        "start the node with its new addresses and --join"
    ),
    ("Cluster/MemberPromote", "cluster/member/promote"): "use POST /join",
    ("Cluster/MemberRemove", "cluster/member/remove"): "use hraftd remove",
    ("Maintenance/MoveLeader", "maintenance/transfer-"): "use hraftd transfer",
    ("Maintenance/Snapshot", "maintenance/snapshot"): "use hraftd backup",
    ("Auth/Auth", "auth/enable", "auth/disable"): "use hraftd secure",
    ("Auth/User", "auth/user/", "Auth/Role", "auth/role/"): "use hraftd user",
}


def unsupported(name: str) -> str:
    """Return the error message for a method, with hraftd's alternative if any."""
    message = f"hraftd does not support the etcd API call {quote_briefly(name)}"
    for starts, alternative in _ALTERNATIVES.items():
        if name.startswith(starts):
            return f"{message}; {alternative}"
    return message
