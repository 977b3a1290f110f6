"""Decides at startup whether a node creates a cluster, resumes in one, or joins one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.node.listening import CannotStart
from hraftd.raft.configuration import Suffrage

if TYPE_CHECKING:
    from hraftd.node.settings import Settings
    from hraftd.raft.configuration import Configuration
    from hraftd.security.credentials import NodeSecurity
    from hraftd.server.raft_server import RaftServer

_log = Logger()


def take_up_membership(
    settings: Settings, server: RaftServer, security: NodeSecurity | None
) -> str:
    """
    Create a cluster, resume as a member, or prepare to join.

    :return: a phrase for the log that says which of these the node does.
    :raises CannotStart: if the options and the stored data allow none of these.
    """
    if settings.join and server.cluster_id is None:
        server.mark_joining()
    if server.cluster_id is None and not server.is_joining:
        _create_cluster(settings, server, security)
        return f"created cluster {server.cluster_id}"
    if server.health.is_member:
        if settings.join and settings.etcd is None:
            _log_if_join_is_ignored(settings, server)
        return f"resumed as a member of cluster {server.cluster_id}"
    if not settings.join:
        raise CannotStart(_why_not_member(settings, server))
    return f"is joining a cluster through {', '.join(settings.join)}"


def _create_cluster(
    settings: Settings, server: RaftServer, security: NodeSecurity | None
) -> None:
    me = settings.me
    if security is not None and (short := security.short_password):
        raise CannotStart(f"cannot create a new cluster: {short}")
    if not me.is_voter:
        raise CannotStart(
            f"{me.id} has no existing data, and a node with --nonvoter cannot "
            "create a cluster; use --join to join an existing cluster"
        )
    server.bootstrap(me)


def _log_if_join_is_ignored(settings: Settings, server: RaftServer) -> None:
    # Imported here because it loads the whole client, which only joining needs.
    from hraftd.node.joining.joiner import is_listed_at

    if is_listed_at(server.configuration, settings.me):
        _log.info(
            "{id} is already a member of cluster {cluster}, so --join is "
            "ignored as long as that cluster has a leader. To join another "
            "cluster, back up {id}, and start it with an empty data directory",
            id=settings.me.id,
            cluster=server.cluster_id,
        )


def _why_not_member(settings: Settings, server: RaftServer) -> str:
    whose = f"{settings.data_dir} belongs to a node that"
    start = f"start it with {server.spelling.joining()}"
    if server.is_joining:
        return (
            f"{whose} has not finished joining; {start}, or remove that directory "
            "to create a new cluster"
        )
    cluster = f"cluster {server.cluster_id}"
    if server.status().last_log_index:
        # A new node that stopped before it received its own configuration looks the
        # same as one that was removed.
        return (
            f"{whose} was removed from {cluster}, or stopped before it had caught "
            f"up with it; {start} to make it a member again, or with an empty data "
            "directory to create a new cluster"
        )
    return f"{whose} never became a member of {cluster}; {start}"


def warn_if_settings_differ(settings: Settings, configuration: Configuration) -> None:
    """Warn if this node's options differ from the cluster configuration."""
    me = settings.me
    known = configuration.get(me.id)
    if known is None:
        return
    for what, listens, dialled in (
        ("Raft", me.raft, known.raft),
        ("HTTP", me.http, known.http),
    ):
        if dialled and dialled != listens:
            _log.warn(
                "the cluster has the {what} address {dialled} on record for "
                "{id}, not {listens}, and {next}",
                id=me.id,
                what=what,
                dialled=dialled,
                listens=listens,
                next=(
                    "will be asked to update it"
                    if settings.advertised
                    else "will keep using it; start with --join to change it"
                ),
            )
    if not me.is_voter and known.suffrage is not Suffrage.NONVOTER:
        _log.warn(
            "{id} is already a voter, and --nonvoter does not change that; use "
            'POST /join with "voter": false to demote it',
            id=me.id,
        )
