"""
Asks another member about its leader and its log, for ``hraftd recover``.

A member whose port accepts a connection may have a leader until it shows otherwise.
"""

from __future__ import annotations

import json
import os
import ssl
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import TYPE_CHECKING, Any

from hraftd.client.transport.auth import certificate_options
from hraftd.common.addresses import parse_address
from hraftd.common.environment import SECURE, client_variables
from hraftd.node.recovery import CannotRecover
from hraftd.node.recovery_source import RunningMember
from hraftd.node.status import NodeStatus
from hraftd.security.access import for_administrator

if TYPE_CHECKING:
    from hraftd.common.spelling import Spelling
    from hraftd.raft.configuration import Server

_MAY_HAVE_LEADER = (
    "cannot tell whether {id} has a leader: {doubt}. If the cluster still works, do "
    "not recover this node; start it with {joining}. If {id} requires a client "
    "certificate, set HRAFTD_CLIENT_CERT and HRAFTD_CLIENT_KEY. If it is secure, set "
    "HRAFTD_SECURE, since it may have newer data. If the majority is "
    "lost, stop {id}, and run this command again. If the port belongs to another "
    "program, add --despite-leader, which skips this check for all members"
)

#: The maximum number of bytes to read of a member's status.
_MAX_STATUS_BYTES = 1 << 20

#: Timeout in seconds for probing a member, slightly longer than a member takes to
#: respond.
_PROBE_TIMEOUT = 1.0


def probe(server: Server, spelling: Spelling) -> RunningMember | None:
    """
    Return what a member shows of itself, or ``None`` if it is not running.

    :raises CannotRecover: if it may be running, but does not say if it has a leader.
    """
    doubt = ""
    found = None
    # The Raft port of hraftd-etcd serves the status too, and is never shared.
    for address in filter(None, (server.http, server.raft)):
        try:
            match _get_status(address):
                case None:
                    continue
                # A missing or malformed field would not prove that there is no leader.
                case 200, {"leader": leader} as document:
                    status = NodeStatus.parse(document)
                    if status.leader is not None and status.cluster is not None:
                        return RunningMember.from_status(status)
                    if leader is None and status.me.id == server.id:
                        return RunningMember.from_status(status)
                    if leader is None and status.me.id:
                        # Another node has taken over the address.
                        continue
            # Unlike the status, this never requires authentication.
            match _get(address, "/readyz"):
                case 200, _:
                    found = RunningMember(has_leader=True)
                case 503, {"code": "no_leader" | "not_member"}:
                    found = RunningMember(has_leader=False)
            problem = "its response does not say"
        except (OSError, HTTPException, ValueError) as error:
            problem = f"the request failed: {error}"
        doubt = doubt or f"{address} accepts connections, but {problem}"
    if doubt and found is None:
        joining = spelling.joining()
        raise CannotRecover(
            _MAY_HAVE_LEADER.format(id=server.id, doubt=doubt, joining=joining)
        )
    return found


def _get_status(address: str) -> tuple[int, Any] | None:
    """Get the status, as the administrator if that is necessary and possible."""
    response = _get(address, "/status")
    directory = client_variables(os.environ).get(SECURE)
    if response is None or response[0] != 401 or not directory:
        return response
    access = for_administrator(directory)()
    to = parse_address(address)
    # This request has a password, so the certificate must be verified.
    for tls, name in access.ways:
        connection = HTTPConnection(to.host, to.port, timeout=_PROBE_TIMEOUT)
        with closing(connection), suppress(ssl.SSLError):
            connection.connect()
            connection.sock = tls.wrap_socket(
                connection.sock, server_hostname=name or to.host
            )
            return _request(
                connection, "/status", Authorization=access.authorization or b""
            )
    return response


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


def _request(
    connection: HTTPConnection, path: str, **headers: bytes
) -> tuple[int, object]:
    with closing(connection):
        connection.request("GET", path, headers=headers)
        with connection.getresponse() as response:
            try:
                return response.status, json.loads(response.read(_MAX_STATUS_BYTES))
            except ValueError, RecursionError:
                return response.status, None
