"""
The ``hraftd recover`` command: its checks, its prompt and its output.

The command replaces the cluster membership stored by a stopped node;
:mod:`hraftd.node.recovery` does the work. The command first checks whether the
cluster's other members still have a leader. If they do, the cluster has not lost its
majority, and recovering the node would create a second cluster.
"""

from __future__ import annotations

import json
import ssl
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import DONE, FAILED, CommandError
from hraftd.common.addresses import parse_address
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
  do not recover it. Start it with --join, and the address of a member.
- The data comes from only one node: of those that are left, choose the one whose last
  entry (see above) has the highest term, and among equal terms the highest index.
  Recover that node, and let the others join it with empty data directories. Or list it
  first in the file, and recover each of the others with this same file.
- With hraftd-etcd, a node joins if it has all members in --initial-cluster, and
  --initial-cluster-state existing. Without that, empty nodes can form a new cluster.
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
    return DONE


def _cluster_with_leader(server: Server) -> str | None:
    """
    Return a member's cluster id if it has a leader, and otherwise ``None``.

    ``/readyz`` never requires authentication, but ``/status`` may. The id is then an
    empty string.
    """
    if _get(server, "/readyz") is None:
        return None
    with suppress(ValueError, RecursionError):
        match json.loads(_get(server, "/status") or b""):
            case {"cluster": str(cluster_id)}:
                return cluster_id
    return ""


def _get(server: Server, path: str) -> bytes | None:
    """Return the body of a member's response if its status is 200."""
    address = parse_address(server.http)
    # The request contains no secrets, so the certificate need not be verified.
    unverified = ssl.create_default_context()
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    host, port = address.host, address.port
    for connection in (
        HTTPConnection(host, port, timeout=_PROBE_TIMEOUT),
        HTTPSConnection(host, port, timeout=_PROBE_TIMEOUT, context=unverified),
    ):
        with closing(connection), suppress(OSError, HTTPException):
            try:
                connection.connect()
            except (TimeoutError, ConnectionRefusedError):
                return None
            connection.request("GET", path)
            with connection.getresponse() as response:
                if response.status == 200:
                    return response.read(_MAX_STATUS_BYTES)
    return None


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
