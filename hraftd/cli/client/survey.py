"""
Finds out which cluster a command's endpoints belong to.

An endpoint may be down, may wait to join, may have been removed, or may have formed a
cluster of its own. So a command that must not mistake one of them for the cluster asks
all of them first. Its choices depend only on their answers, never on their order.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.internet.defer import DeferredList

from hraftd.cli.exit_codes import FAILED, CommandError
from hraftd.client import HraftdError, NotAuthenticated, Refused, Unavailable
from hraftd.client.failover.denials import DENIALS
from hraftd.client.responses import NOT_HRAFTD
from hraftd.client.transport.transport_errors import is_authority_untrusted
from hraftd.common.addresses import split_https
from hraftd.node.status import NodeStatus, is_status
from hraftd.server.identity.cluster_ids import ClusterId
from hraftd.server.identity.other_clusters import OtherCluster, find_other_clusters

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterable, Mapping

    from hraftd.cli.output import Screen
    from hraftd.client import Client

#: Timeout in seconds for each node's status. It is short so that a node that is down
#: does not hold up the command.
_STATUS_TIMEOUT = 2.0

_HOW_TO_LOG_IN = "set HRAFTD_USER=NAME:PASSWORD, and HRAFTD_TLS=off without https"


@define
class Survey:
    """What the nodes at some addresses report about themselves."""

    _client: Client
    _timeout: float
    #: Each address that has been queried is in either ``statuses`` or ``errors``.
    statuses: dict[str, NodeStatus] = field(factory=dict)
    errors: dict[str, str] = field(factory=dict)
    #: The addresses whose certificates come from an authority that is not trusted.
    untrusted: set[str] = field(factory=set)
    #: Each status as it was sent, with any fields that this release does not know.
    documents: dict[str, Mapping[str, Any]] = field(factory=dict)

    @classmethod
    async def of_endpoints(
        cls, client: Client, options: Namespace, screen: Screen | None = None
    ) -> Survey:
        """
        Query all endpoints; raise :exc:`HraftdError` if none of them responds.

        :param screen: where to show each endpoint's error in that case.
        """
        survey = cls(client, min(options.timeout, _STATUS_TIMEOUT))
        addresses = endpoint_addresses(options)
        if len(addresses) == 1:
            survey._record(addresses[0], await client.status())
        await survey.query(addresses)
        if not survey.statuses and len(addresses) > 1:
            # The nodes may be slow or restarting. Wait for one, or fail as usual.
            try:
                await client.status()
            except HraftdError as error:
                # Unlike a timeout, a refusal speaks of only one node.
                is_refusal = isinstance(error, Refused) or error.code in DENIALS
                if is_refusal and screen is not None:
                    for address in survey.errors:
                        screen.error(survey.describe_error(address))
                raise
            survey.errors.clear()
            await survey.query(addresses, options.timeout)
        if not survey.statuses:
            raise Unavailable("; ".join(sorted(survey.errors.values())))
        return survey

    async def query(
        self, addresses: Iterable[str], timeout: float | None = None
    ) -> None:
        """Query those addresses that have not been queried yet, concurrently."""
        new = sorted({*addresses}.difference(self.statuses, self.errors))
        outcomes: list[tuple[bool, Any]] = await DeferredList(
            [self._client.status(one, timeout=timeout or self._timeout) for one in new],
            consumeErrors=True,
        )
        for address, (has_responded, outcome) in zip(new, outcomes, strict=True):
            if has_responded:
                self._record(address, outcome)
            elif outcome.check(NotAuthenticated):
                # The node's own advice is meant for curl.
                self.errors[address] = str(outcome.value).replace(
                    "use -u NAME:PASSWORD", _HOW_TO_LOG_IN
                )
            else:
                outcome.trap(HraftdError)
                self.errors[address] = str(outcome.value)
                if is_authority_untrusted(outcome.value):
                    self.untrusted.add(address)

    def _record(self, address: str, document: Mapping[str, Any]) -> None:
        if is_status(document):
            self.statuses[address] = NodeStatus.parse(document)
            self.documents[address] = document
        else:
            self.errors[address] = f"{address}: {NOT_HRAFTD}"

    def describe_error(self, address: str) -> str:
        """Return a line that says why an endpoint has given no status."""
        error = self.errors[address].removeprefix(f"{address}: ")
        return f"endpoint {address}: {error}"

    def ranked(self) -> list[str]:
        """
        Return the addresses that have responded, the most authoritative first.

        Of unrelated clusters, the one with the most members comes first. Among equals,
        and among the recoveries of one cluster, it is one that has a leader, and then
        the one with the most members here. Within a cluster, the members that know the
        latest leader come first. None of this says whose data is the newest.
        """
        sizes: Counter[str] = Counter()
        present: Counter[str] = Counter()
        # For each cluster with a leader, how many of these nodes know of it.
        led: Counter[str] = Counter()
        for address, status in self.statuses.items():
            original = _cluster_of(status).original
            members = status.members
            sizes[original] = max(sizes[original], len(members))
            present[original] += any(one.http == address for one in members)
            led[str(_cluster_of(status))] += bool(status.leader)
        with_leader = {ClusterId.parse(one).original for one in led if led[one]}

        def authority(address: str) -> tuple[object, ...]:
            status = self.statuses[address]
            cluster = _cluster_of(status)
            original = cluster.original
            is_member = bool(status.members) and status.role != "removed"
            return (
                *(
                    sizes[original],
                    original in with_leader,
                    present[original],
                    original,
                ),
                *(led[str(cluster)], cluster.start, is_member),
                *(bool(status.leader), status.term, status.role == "leader"),
            )

        return sorted(sorted(self.statuses), key=authority, reverse=True)

    def other_clusters(self, ours: str | None) -> tuple[OtherCluster, ...]:
        """Return the other clusters that the nodes have found, or belong to."""
        reported: dict[str, str | None] = {
            address: other.cluster
            for status in self.statuses.values()
            for other in status.other_clusters
            for address in other.addresses
        }
        reported |= {address: own.cluster for address, own in self.statuses.items()}
        return find_other_clusters(ours, reported)


def endpoint_addresses(options: Namespace) -> list[str]:
    """Return the addresses in ``--endpoint``, without their schemes."""
    return sorted({split_https(endpoint)[1] for endpoint in options.endpoint})


def _cluster_of(status: NodeStatus) -> ClusterId:
    return ClusterId.parse(status.cluster or "")


def are_unrelated(one: str | None, other: str | None) -> bool:
    """Return whether two cluster ids differ by more than a recovery."""
    if not one or not other:
        return False
    return ClusterId.parse(one).original != ClusterId.parse(other).original


async def endpoints_of_one_cluster(
    client: Client, options: Namespace, screen: Screen
) -> list[str]:
    """
    Return the endpoints that are known to belong to the cluster, the best first.

    A silent endpoint is left out, because it could come back as anything.

    :raises CommandError: if the endpoints belong to different clusters.
    :raises HraftdError: if none of them responds.
    """
    # One endpoint with https:// turns on TLS for all of them.
    scheme = max(split_https(endpoint)[0] for endpoint in options.endpoint)
    try:
        survey = await Survey.of_endpoints(client, options)
    except HraftdError as error:
        # If most endpoints are down, a denial is reported as an outage, with its code.
        needs_login = isinstance(error, NotAuthenticated) or (
            error.code == "not_authenticated"
        )
        if not needs_login or options.user or options.secure:
            raise
        # An anonymous client may have the right to import, but never to see a status.
        return [scheme + address for address in endpoint_addresses(options)]
    ranked = survey.ranked()
    first = survey.statuses[ranked[0]]
    clusters = {address: survey.statuses[address].cluster for address in ranked}
    ours = [address for address in ranked if clusters[address]]
    if any(find_other_clusters(clusters[address], clusters) for address in ours):
        found = ", ".join(f"{one} is in cluster {clusters[one]}" for one in ours)
        raise CommandError(
            FAILED,
            f"the endpoints belong to different clusters, so nothing was done: {found}"
            "; see hraftd status, and list only one cluster's nodes in --endpoint",
        )
    if ours and len(survey.errors) > len(first.members):
        screen.error(
            f"warning: using cluster {first.cluster} at {ours[0]}, which may be the "
            "wrong one: it has fewer members than there are endpoints that do not "
            f"respond ({', '.join(survey.errors)})"
        )
    return [scheme + address for address in ours or ranked[:1]]


async def why_leaderless(client: Client, options: Namespace) -> str | None:
    """Return a node's reason, if some endpoints respond and none knows of a leader."""
    survey = Survey(client, min(options.timeout, _STATUS_TIMEOUT))
    await survey.query(endpoint_addresses(options))
    if not survey.statuses or any(own.leader for own in survey.statuses.values()):
        return None
    address = survey.ranked()[0]
    return f"{address}: {survey.statuses[address].leaderless or 'there is no leader'}"
