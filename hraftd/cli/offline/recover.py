"""
The ``hraftd recover`` command: its checks, its prompt and its output.

The command replaces the cluster membership stored by a stopped node;
:mod:`hraftd.node.recovery` does the work. The command first checks whether the
cluster's other members still have a leader. If they do, the cluster has not lost its
majority, and recovering the node would create a second cluster. A member whose port
accepts a connection may have a leader until it shows otherwise.
"""

from __future__ import annotations

import json
import os
import ssl
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import DONE, FAILED, CommandError
from hraftd.client.transport.auth import certificate_options
from hraftd.common.addresses import parse_address
from hraftd.common.spelling import EITHER
from hraftd.interfaces import StorageError
from hraftd.node.recovery import CannotRecover, read_members, source_of, stopped_node

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator, Sequence

    from hraftd.cli.output import Screen
    from hraftd.node.recovery import StoppedNode
    from hraftd.raft.configuration import Server

#: Printed before the operator is asked to confirm.
WARNING = """\
Before you continue:
- This cannot be undone. Keep a copy of the data directory.
- All entries in the log of this node will count as committed. They may include writes
  that clients were told had failed, or had an unknown outcome.
  Writes that reached only other nodes are lost.
- Check the clock of this machine. Indexes and terms continue from the time of day, to
  get beyond any that clients have seen.
- If the cluster is still running, at different addresses or without this node,
  do not recover this node. Let it join that cluster instead.
- The data comes from only one node: of those that are left, choose the one whose last
  entry (see above) has the highest term, and among equal terms the highest index.
  Recover that node, and let the others join it with empty data directories. Or list it
  first in the file, and recover each of the others with this same file.
- To join, start hraftd with --join and the address of a member. Start hraftd-etcd with
  all members in --initial-cluster, and --initial-cluster-state existing. Without that,
  empty nodes can form a new cluster.
- The cluster gets a new id, and will refuse every node that was not recovered until
  that node joins with an empty data directory. A majority of such nodes can still form
  a separate cluster, so stop them if you can."""

_JOINT = """\
- Every machine needs hraftd 0.5.0 or later, so check hraftd --version on each of them
  first. Nodes that an older release recovers ignore the order of the file, and can form
  a separate cluster with other data. Nothing on this machine can stop them. If you
  cannot upgrade them, list only one node, and let the others join it.
- Recover each of the listed nodes once, with this same file."""

_HAS_WRITES = """\
- This node was recovered before, and may have taken writes since. If that recovery was
  a mistake, the node may lack older writes, even though its log ends last. Only one
  node's data can be kept: recover that node with a file that lists no other."""

_MAY_HAVE_LEADER = (
    "cannot tell whether {id} has a leader: {doubt}. If the cluster still works, do "
    "not recover this node; start it with {joining}. If {id} requires a client "
    "certificate, set HRAFTD_CLIENT_CERT and HRAFTD_CLIENT_KEY. If the majority is "
    "lost, stop {id}, and run this command again. If the port belongs to another "
    "program, add --despite-leader, which skips this check for all members"
)

#: The most that is read of a member's status, in bytes.
_MAX_STATUS_BYTES = 1 << 20

#: Timeout in seconds for probing a member, slightly longer than a member takes to
#: respond.
_PROBE_TIMEOUT = 1.0


def recover(options: Namespace, screen: Screen) -> int:
    """Show what will change, ask for confirmation, and recover the node."""
    try:
        members = read_members(options.members_file)
        with stopped_node(options.data_dir) as node:
            node.check_is_member(members)
            warnings = node.index_warnings(members, time.time(), options.bump_index)
            for line in _plan(node, members):
                screen.line(line)
            for warning in (*node.storage_warnings, *warnings):
                screen.line(f"- Warning: {warning}.")
            if not options.despite_leader:
                node.check_leaderless(members, _cluster_with_leader)
            if not options.yes and not screen.confirm(""):
                raise CannotRecover("nothing was changed")
            node.replace_members(members, time.time(), bump_index=options.bump_index)
    except (CannotRecover, StorageError) as error:
        raise CommandError(FAILED, str(error)) from error
    others = [server.id for server in members if server.id != node.id]
    screen.line(
        f"{node.id} has been recovered"
        + (
            f"; also recover {', '.join(others)}, then start all nodes."
            if others
            else "."
        )
    )
    if not others:
        screen.line(
            "Start it, and then start the other nodes with empty data directories and "
            f"with {EITHER.joining()}."
        )
    return DONE


def _cluster_with_leader(server: Server) -> str | None:
    """
    Return a member's cluster id if it has a leader, and otherwise ``None``.

    The id is an empty string if the member does not reveal it.

    :raises CannotRecover: if the member may be running, but does not say.
    """
    doubt = ""
    # The Raft port of hraftd-etcd serves the status too, and is never shared.
    for address in filter(None, (server.http, server.raft)):
        try:
            match _get(address, "/status"):
                case None:
                    continue
                case 200, {"leader": {"id": _}, "cluster": str(cluster_id)}:
                    return cluster_id
                case 200, {"leader": None, "me": {"id": responder}}:
                    if responder == server.id:
                        return None
                    continue
            # Unlike the status, this never requires authentication.
            match _get(address, "/readyz"):
                case 200, _:
                    return ""
                case 503, {"code": "no_leader" | "not_member"}:
                    return None
            problem = "its response does not say"
        except (OSError, HTTPException, ValueError) as error:
            problem = f"the request failed: {error}"
        doubt = doubt or f"{address} accepts connections, but {problem}"
    if doubt:
        raise CannotRecover(
            _MAY_HAVE_LEADER.format(id=server.id, doubt=doubt, joining=EITHER.joining())
        )
    return None


def _get(address: str, path: str) -> tuple[int, object] | None:
    """Return a response's status and JSON; ``None`` if no connection is accepted."""
    to = parse_address(address)
    plain = HTTPConnection(to.host, to.port, timeout=_PROBE_TIMEOUT)
    try:
        plain.connect()
    except OSError:
        return None
    # A port that requires TLS responds with 400, or closes the connection.
    with suppress(ConnectionError, HTTPException):
        if (response := _request(plain, path))[0] != 400:
            return response
    access = certificate_options(os.environ).get("secure")
    tls = access().ways[0][0] if access else ssl.create_default_context()
    # The request contains no secrets, so the certificate need not be verified.
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    secure = HTTPSConnection(to.host, to.port, timeout=_PROBE_TIMEOUT, context=tls)
    return _request(secure, path)


def _request(connection: HTTPConnection, path: str) -> tuple[int, object]:
    with closing(connection):
        connection.request("GET", path)
        with connection.getresponse() as response:
            try:
                return response.status, json.loads(response.read(_MAX_STATUS_BYTES))
            except (ValueError, RecursionError):
                return response.status, None


def _plan(node: StoppedNode, members: Sequence[Server]) -> Iterator[str]:
    yield (
        f"The log of {node.id} (cluster {node.cluster_id}) ends at {node.position}; "
        f"applying all of its entries gives {len(node.store)} keys."
    )
    yield "Its current members are:"
    yield from _lines(node.configuration.servers)
    yield "They will be:"
    yield from _lines(members)
    yield from WARNING.splitlines()
    if (accounts := node.store.accounts) is not None:
        state = "enabled" if accounts.is_enabled else "DISABLED, so anyone has access"
        yield f"- etcd's authentication will be {state}."
        yield "  This node may have missed changes to the users: repeat any revocation."
    elif node.store.page("etcd/", None, 1).items:
        yield "- This data has none of etcd's users. If the cluster has any, it is from"
        yield "  before the first, and anyone will have access."
    if len(members) > 1:
        yield from _JOINT.splitlines()
    if node.has_writes_since_recovery:
        yield from _HAS_WRITES.splitlines()
    if (source := source_of(members)) != node.id:
        yield f"- {source} is the first voter, so its data will replace this node's."


def _lines(members: Sequence[Server]) -> list[str]:
    return [
        f"  {server.id}: {server.suffrage.value}, Raft at {server.raft}"
        + (f", HTTP at {server.http}" if server.http else "")
        for server in members
    ]
