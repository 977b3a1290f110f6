"""
The header ``Hraftd-If-Cluster``, with which a client avoids any cluster but its own.

:mod:`hraftd.client.failover.cluster_pin` is the other side. A refusal says whether this
cluster descends from the client's, which decides whether the client moves to it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import quote

from hraftd.node.gateway.backups.origin import was_restored_from
from hraftd.server.identity.cluster_ids import missed_recovery
from hraftd.server.identity.other_clusters import is_another
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.context import SiteContext

IF_CLUSTER = b"Hraftd-If-Cluster"

#: How many members a response names, since proxies limit the size of its headers.
_NAMED_MEMBERS = 16


def check_cluster(request: Request, context: SiteContext) -> None:
    """
    Refuse a request for another cluster, or name this cluster if the header is ``*``.

    A node that does not belong to its cluster any more attracts no client to it.

    :raises Refusal: if the request names another cluster.
    """
    header = request.getHeader(IF_CLUSTER)
    server = context.server
    ours = server.cluster_id
    if header is None or ours is None:
        return
    offered = None if server.health.is_excluded else ours
    expected = header.decode("latin-1")
    if expected == "*":
        if offered is not None:
            request.setHeader(b"Hraftd-Cluster", offered.encode())
            _name_members(request, context)
    elif is_another(ours, expected):
        _name_members(request, context)
        raise Refusal(
            ErrorCode.WRONG_CLUSTER,
            f"this node belongs to cluster {ours}, but the client has been using "
            f"cluster {expected}. Remove this address from the client, or restart the "
            "client if it should use this cluster instead",
            cluster=offered,
            recovered=missed_recovery(expected, ours),
            restored=was_restored_from(expected, ours, context.gateway.store),
        )


def _name_members(request: Request, context: SiteContext) -> None:
    """Tell the members' HTTP addresses to a user who could also ask ``/nodes``."""
    user = request.as_user
    if context.requires_users and (user is None or not user.is_known):
        return
    members = context.server.configuration.servers[:_NAMED_MEMBERS]
    addresses = [quote(member.http, safe=":[]") for member in members if member.http]
    request.setHeader(b"Hraftd-Members", " ".join(addresses).encode())
