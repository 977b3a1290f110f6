"""
The routes for cluster status, membership, leadership and snapshots.

``POST /snapshot`` describes the new snapshot. If no entries have been applied since the
last snapshot, the response describes that snapshot instead, and likewise if the node
was already taking one.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any

from hraftd.common.addresses import Address, dialled_address, is_loopback
from hraftd.interfaces import Applicant
from hraftd.node.kv.commands import USERS_VERSION
from hraftd.node.status import (
    ListedCluster,
    ListedMember,
    ListedSlowPart,
    NodeAddress,
    NodeStatus,
)
from hraftd.node.web.app import new_app
from hraftd.node.web.parsing.bodies import newcomer, nothing, successor
from hraftd.node.web.parsing.headers import no_preconditions
from hraftd.node.web.parsing.target import (
    ELSEWHERE,
    id_in_path,
    is_set,
    on_follower,
    query,
)
from hraftd.node.web.responses import answer, in_milliseconds, named
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import invalid, unavailable

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.context import SiteContext
    from hraftd.raft.configuration import Server
    from hraftd.raft.messages import Snapshot
    from hraftd.server.monitoring.slowness import SlowPart
    from hraftd.server.monitoring.status import MemberStatus


class ClusterAPI:
    """The routes that report on and change the cluster."""

    app = new_app()

    def __init__(self, context: SiteContext) -> None:
        self._gateway = context.gateway
        self._server = context.server
        self._file_users = context.file_users
        self._status_warnings = context.status_warnings
        self._application = context.gateway.application.name
        self._version = context.connected_version
        self._has_etcd_flags = context.options.urls is not None

    @app.route("/status", methods=["GET"])
    def status(self, request: Request) -> bytes:
        """Respond with the state of this node and its view of the cluster."""
        query(request)
        if (recovered := _recovered_node(request)) is not None:
            self._server.health.record_recovered_node(recovered)
        return answer(request, 200, self._own_status().to_json())

    def _own_status(self) -> NodeStatus:
        status = self._server.status()
        me = status.configuration.get(status.server_id)
        leader = status.leader
        followers = tuple(
            _address(server)
            for server in status.configuration.servers
            if leader is None or server.id != leader.id
        )
        members = tuple(
            ListedMember(**_member(it), version=self._version(it.server.id).release)
            for it in status.members
        )
        quota = self._gateway.quota.limit()
        security = self._file_users and self._file_users.security.current
        certificates = security and security.certificates
        return NodeStatus(
            me=NodeAddress(status.server_id, me.raft if me else None),
            leader=_address(leader) if leader else None,
            followers=followers,
            cluster=status.cluster_id,
            version=self._version(status.server_id).release,
            application=self._application,
            founder=status.founder,
            waits_for=status.waits_for,
            leaderless=status.leaderless,
            role=status.role,
            term=status.term,
            commit_index=status.commit_index,
            last_applied=status.last_applied,
            first_log_index=status.first_log_index,
            last_log_index=status.last_log_index,
            snapshot_index=status.snapshot_index,
            snapshot_bytes=status.snapshot_bytes,
            last_contact_ms=in_milliseconds(status.last_contact),
            failures_tolerated=status.failures_tolerated,
            members=members,
            history_start=self._gateway.attempts.history_start,
            keys=len(self._gateway.store),
            data_bytes=self._gateway.store.total_bytes,
            quota_bytes=None if quota == inf else int(quota),
            tokens=self._gateway.store.idempotency_keys,
            users=security.users.version if security else None,
            users_revision=self._users_revision(),
            admin_passwords=security.users.admin_passwords if security else None,
            trusted_cas=certificates.trusted_cas if certificates else None,
            issuing_ca=certificates.issuing_ca if certificates else None,
            etcd_auth=self._etcd_auth(),
            etcd_flags=self._has_etcd_flags,
            weaknesses=tuple(self._status_warnings()),
            slow=tuple(map(_slow_part, status.slow)),
            other_clusters=tuple(map(ListedCluster.of, status.other_clusters)),
            log=status.log,
        )

    def _users_revision(self) -> int | None:
        if self._file_users is None or not self._gateway.gate.allows(USERS_VERSION):
            return None
        return self._gateway.store.users_revision

    def _etcd_auth(self) -> str | None:
        accounts = self._gateway.accounts
        if self._file_users is not None or not accounts.is_saved:
            return None
        return "enabled" if accounts.is_enabled else "disabled"

    @app.route("/nodes", methods=["GET"])
    def nodes(self, request: Request) -> bytes:
        """
        Respond with the members of the cluster, as this node sees them.

        Only the leader knows which entries the other members have, when they last
        responded, and therefore how many more failures the cluster can tolerate. On
        other nodes these fields are null. If a member is waiting to replace an
        unresponsive voter, its ``waits_for`` field names that voter.

        A member is reachable if this node has an open connection to it. The node itself
        is always reachable.
        """
        query(request)
        status = self._server.status()
        content = {
            "nodes": [
                {
                    "id": member.server.id,
                    "role": member.role,
                    **_member(member),
                    "reachable": member.linked is not False,
                }
                for member in status.members
            ],
            "leader": status.leader and status.leader.id,
            "leaderless": status.leaderless,
            "me": status.server_id,
            "failures_tolerated": status.failures_tolerated,
            "slow": [_slow_part(slow) for slow in status.slow],
        }
        return answer(request, 200, content)

    @app.route("/nodes/<segment>", methods=["DELETE"])
    def remove(self, request: Request, segment: str) -> Deferred[bytes]:
        """Remove a node from the cluster; respond once the change is committed."""
        no_preconditions(request)
        parameters = query(request, (*ELSEWHERE, "force"))
        follower_policy = on_follower(parameters)
        server_id = id_in_path(segment)
        request.record_target(server_id)
        removed = self._gateway.changes.remove(
            server_id, follower_policy, force=is_set(parameters, "force")
        )
        return removed.addCallback(
            lambda index: answer(request, 200, {"index": index, "id": server_id})
        )

    @app.route("/join", methods=["POST"])
    def join(self, request: Request) -> Deferred[bytes]:
        """
        Add the server described in the request; respond once it is a voter.

        If the server joins as a non-voter, respond as soon as it is a member.
        """
        no_preconditions(request)
        follower_policy = on_follower(query(request, ELSEWHERE))
        server = newcomer(request.content.read())
        request.record_target(server.id)
        # With etcd's flags, members may all advertise a loopback URL to local clients.
        if not self._has_etcd_flags:
            _check_reachable(request, server)

        applicant = _applicant(request)
        if request.channel.restriction is not None and self._gateway.accounts.exist:
            # A peer port has no users, so no request there has an operator's authority.
            applicant = applicant or Applicant.NEW
        joined = self._gateway.changes.join(server, follower_policy, applicant)
        return joined.addCallback(
            lambda index: answer(request, 200, {"index": index, "id": server.id})
        )

    @app.route("/leader", methods=["GET"])
    def leader(self, request: Request) -> bytes:
        """Respond with the leader's id and addresses, if this node knows them."""
        query(request)
        status = self._server.status()
        if status.leader is None:
            diagnosis = self._server.health.leaderless if status.leaderless else None
            raise unavailable(
                ErrorCode.NO_LEADER,
                status.leaderless or "this node does not know of a leader",
                None if diagnosis is None else diagnosis.cause,
            )
        content = {"leader": named(status.leader), "term": status.term}
        return answer(request, 200, content)

    @app.route("/leader", methods=["POST"])
    def transfer(self, request: Request) -> Deferred[bytes]:
        """
        Transfer leadership to the node named in the request body.

        If the body names no node, choose the voter that can take over soonest.
        """
        no_preconditions(request)
        follower_policy = on_follower(query(request, ELSEWHERE))
        server_id = successor(request.content.read())
        request.record_target(server_id)

        def render(transferred: tuple[int, Server | None]) -> bytes:
            term, leader = transferred
            content = {"leader": leader and named(leader), "term": term}
            return answer(request, 200, content)

        return self._gateway.changes.transfer(server_id, follower_policy).addCallback(
            render
        )

    @app.route("/snapshot", methods=["POST"])
    def snapshot(self, request: Request) -> Deferred[bytes]:
        """Take a snapshot on this node; respond once the snapshot is on disk."""
        no_preconditions(request)
        query(request)
        nothing(request.content.read())

        def render(snapshot: Snapshot) -> bytes:
            content = {
                "index": snapshot.last_index,
                "term": snapshot.last_term,
                "bytes": snapshot.size,
            }
            return answer(request, 200, content)

        return self._gateway.take_snapshot().addCallback(render)


def _check_reachable(request: Any, server: Server) -> None:
    """
    Reject a server that joins from another machine with a loopback HTTP address.

    A redirect to such an address would send each client to its own machine.
    """
    client = getattr(request.getClientAddress(), "host", None)
    # A local connection has the same IP address at both ends.
    is_elsewhere = (
        isinstance(client, str)
        and client != getattr(request.getHost(), "host", None)
        and not is_loopback(str(Address(client, 1)))
    )
    if is_elsewhere and server.http and is_loopback(server.http):
        raise invalid(
            f"{server.http} is a loopback address; specify an HTTP address that other "
            "machines can reach"
        )


def _address(server: Server) -> NodeAddress:
    return NodeAddress(server.id, server.raft)


def _member(member: MemberStatus) -> dict[str, Any]:
    """Return the fields of a member that ``/status`` and ``/nodes`` have in common."""
    return {
        "id": member.server.id,
        "raft": member.server.raft,
        "http": member.server.http,
        "suffrage": member.server.suffrage.value,
        "match_index": member.match_index,
        "last_contact_ms": in_milliseconds(member.last_contact),
        "waits_for": member.waits_for,
    }


def _slow_part(slow: SlowPart) -> ListedSlowPart:
    return ListedSlowPart(
        part=slow.problem.part,
        id=slow.server_id,
        problem=slow.problem.value,
        seconds=round(slow.seconds, 3),
        message=slow.message,
    )


def _recovered_node(request: Request) -> str | None:
    """Parse ``Hraftd-Recovered``; see :mod:`hraftd.node.joining.other_clusters`."""
    value = request.getHeader(b"Hraftd-Recovered")
    try:
        return None if value is None else dialled_address(value.decode("ascii"))
    except ValueError:
        raise invalid("Hraftd-Recovered must be host:port") from None


def _applicant(request: Request) -> Applicant | None:
    """Parse ``Hraftd-Applicant``, with which a node marks its own request to join."""
    value = request.getHeader(b"Hraftd-Applicant")
    try:
        return None if value is None else Applicant(value.decode("latin-1"))
    except ValueError:
        raise invalid("Hraftd-Applicant must be new or member") from None
