"""
Asks other nodes for their ``/status``, and explains why a request has failed.

This module loads the whole client, so a node imports it only when it has to ask.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.error import ConnectError, DNSLookupError, TimeoutError
from twisted.internet.protocol import Factory, Protocol

from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.transport.connections import Connections, NotSent, ResponseLost
from hraftd.common.addresses import Address, is_loopback, parse_address
from hraftd.common.hosts import Host
from hraftd.common.resolver import resolve
from hraftd.common.spelling import NATIVE, Spelling
from hraftd.node.status import NodeStatus
from hraftd.node.web.restricted import OTHER_TOKEN

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from twisted.internet.interfaces import IReactorTime
    from twisted.web.iweb import IAgent

    from hraftd.client.responses import Reply
    from hraftd.server.identity.lineage import LogSummary

#: Seconds to wait for a node's status.
STATUS_TIMEOUT = 5.0

#: Seconds to wait for a port to accept a connection.
CONNECT_SECONDS = 2.0

#: The maximum size of a response. hraftd's responses to these requests are smaller than
#: this in a cluster of any size.
MAX_ANSWER_BYTES = 1 << 20

#: The statuses with which a node may refuse ``GET /status``.
_REFUSALS = (400, 401, 403, 429, 503)

_WRONG_PASSWORD = (
    "the member rejected this node's admin.password, which may be outdated; copy "
    "that file from a member's --secure directory"
)

_NOT_SECURE = (
    "the server does not speak TLS, but this node is secure; replace --secure with "
    "--insecure on this node, or start the other nodes with --secure too"
)

_UNKNOWN_AUTHORITY = (
    "the server's certificate is signed by an authority that is not in this node's "
    "ca.pem; start this node with --secure and a copy of the cluster's security "
    "directory"
)


class NotJoined(Exception):
    """
    A join attempt failed. The message says why and, if possible, what to do.

    :ivar retry_after: seconds to wait before retrying, if the failure appears to be
        temporary; ``None`` to use the normal backoff.
    """

    def __init__(self, reason: str, retry_after: float | None = None) -> None:
        super().__init__(reason)
        self.reason = reason
        self.retry_after = retry_after


class Unrelated(NotJoined):
    """The server has shown that it is not hraftd, or is meant for another cluster."""


class Survey:
    """Sends this node's HTTP requests to other nodes."""

    def __init__(
        self,
        reactor: IReactorTime,
        agent: IAgent,
        spelling: Spelling = NATIVE,
        recovered_at: str = "",
    ) -> None:
        """:param recovered_at: this node's address, if its cluster was recovered."""
        self._headers = {"Hraftd-Recovered": recovered_at} if recovered_at else {}
        self._reactor = reactor
        self._spelling = spelling
        #: The targets that the latest call of :meth:`find_running` returned.
        self._running: set[str] = set()
        self._connections = Connections(reactor, agent, MAX_ANSWER_BYTES)

    async def send(self, address: str, request: Request, timeout: float) -> Reply:
        """Return a node's response; raise :exc:`NotJoined` if there is none."""
        try:
            return await self._connections.ask(address, request, timeout)
        except (NotSent, ResponseLost) as error:
            # The errors' own advice is meant for a client.
            if error.is_unencrypted:
                raise NotJoined(_NOT_SECURE) from error
            if error.has_unknown_authority:
                raise NotJoined(_UNKNOWN_AUTHORITY) from error
            raise NotJoined(str(error)) from error

    async def status_of(self, target: str) -> NodeStatus:
        """
        Return a node's status.

        :raises NotJoined: if the node is unreachable, refuses, or does not run hraftd.
        """
        request = Request(RequestKind.LOCAL, "GET", "/status", headers=self._headers)
        reply = await self.send(target, request, STATUS_TIMEOUT)
        if reply.is_error and reply.status in _REFUSALS:
            raise refused(reply, self._spelling)
        if reply.status != 200 or not isinstance(reply.content.get("me"), dict):
            raise not_hraftd(reply, self._spelling)
        return NodeStatus.parse(reply.content)

    async def statuses_of(self, targets: Sequence[str]) -> dict[str, NodeStatus]:
        """Query all targets at once, and return the statuses of those that respond."""
        statuses, _ = await self.poll(targets)
        return statuses

    async def logs_in(
        self, cluster: str | None, addresses: Sequence[str]
    ) -> dict[str, LogSummary]:
        """
        Return the logs of a recovered cluster's members that respond, by id.

        Only the source of the recovery can prove that it has a former member's writes,
        so a comparison with any other member alone would give another verdict.
        """
        statuses = await self.statuses_of([*filter(None, addresses)])
        return {
            status.me.id: status.log
            for status in statuses.values()
            if status.me.id and status.cluster == cluster
        }

    async def poll(
        self, targets: Sequence[str]
    ) -> tuple[dict[str, NodeStatus], dict[str, NotJoined]]:
        """Query all targets at once; return the statuses, and why any are missing."""
        queries = [Deferred.fromCoroutine(self.status_of(one)) for one in targets]
        answers: list[Any] = await DeferredList(queries, consumeErrors=True)
        statuses = {}
        failures = {}
        for target, (succeeded, status) in zip(targets, answers, strict=True):
            if succeeded:
                statuses[target] = status
            else:
                status.trap(NotJoined)
                failures[target] = status.value
        return statuses, failures

    async def find_running(self, failures: Mapping[str, NotJoined]) -> list[str]:
        """
        Return the targets where a node may be running although :meth:`poll` failed.

        Such targets accept connections, but then hang, fail TLS or reject this node.
        """
        self._running = {
            target
            for target, failure in failures.items()
            if not isinstance(failure, Unrelated) and await self._accepts(target)
        }
        return sorted(self._running)

    async def _accepts(self, target: str) -> bool:
        to = parse_address(target)
        endpoint = Host(self._reactor, to.host, to.port, CONNECT_SECONDS)
        try:
            connection: Any = await endpoint.connect(Factory.forProtocol(Protocol))
        except TimeoutError:
            # A frozen process accepts connections only until its backlog is full.
            return target in self._running
        except ConnectError, DNSLookupError:
            return False
        connection.transport.loseConnection()
        return True


def awaiting_running(targets: Sequence[str], danger: str) -> str:
    """Describe a wait for the result of :meth:`Survey.find_running`."""
    return (
        f"{', '.join(targets)} to report its status, in case {danger}. A process there "
        "accepts connections; fix the reason why it hangs or rejects this node. If you "
        "do not need its data, stop it or correct the address, and restart this node"
    )


async def resolve_targets(reactor: Any, targets: Sequence[str]) -> tuple[str, ...]:
    """
    Return the join targets, adding the IP addresses of any that has more than one.

    For example, the name of a headless Kubernetes service resolves to several nodes.
    The host name itself stays in the list, because a node's certificate may be valid
    only for that name.
    """
    addresses: dict[str, None] = {}
    for target in targets:
        addresses[target] = None
        # A loopback name often resolves to two addresses of the same node.
        if not is_loopback(target):
            name = parse_address(target)
            hosts = await resolve(reactor, name.host, name.port)
            found = {str(Address(host, name.port)): None for host in hosts}
            if len(found) > 1:
                addresses.update(found)
    return tuple(addresses)


async def may_be_same(reactor: Any, one: str, other: str) -> bool:
    """Return whether two addresses have their port and an IP address in common."""
    first = parse_address(one)
    second = parse_address(other)
    if first.port != second.port:
        return False
    hosts = set(await resolve(reactor, first.host, first.port))
    return not hosts.isdisjoint(await resolve(reactor, second.host, second.port))


def not_hraftd(reply: Reply, spelling: Spelling) -> NotJoined:
    """Return the exception for a response from another kind of server."""
    return Unrelated(
        f"the response (status {reply.status}) is not from hraftd; "
        f"{spelling.option('join')} requires the {spelling.contact} of a member"
    )


def refused(reply: Reply, spelling: Spelling) -> NotJoined:
    """Convert a member's error response to an exception that explains it."""
    if reply.status == 401:
        return NotJoined(_WRONG_PASSWORD)
    if reply.status == 429:
        # A member throttles an address that has sent too many wrong passwords.
        return NotJoined(f"{_WRONG_PASSWORD} (it says: {reply.message})")
    if reply.code == "tls_required":
        return NotJoined(
            f"the cluster is secure; start this node with {spelling.credentials}"
        )
    if reply.message == OTHER_TOKEN:
        return Unrelated(reply.message)
    return NotJoined(reply.message, 1.0 if reply.status in (503, 504) else None)
