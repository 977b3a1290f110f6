"""How ``hraftd status`` finds a second cluster."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, gatherResults

from hraftd.client import HraftdError
from hraftd.server.cluster_ids import ClusterId
from hraftd.server.other_clusters import OtherCluster, find_other_clusters

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hraftd.client import Client


async def query_endpoints(
    client: Client, endpoints: Sequence[str], timeout: float
) -> dict[str, Mapping[str, Any]]:
    """
    Return the status of each endpoint that responds, by address.

    A single endpoint is not queried, because the caller already has its status.
    """
    statuses = {}

    async def query(endpoint: str) -> None:
        with suppress(HraftdError):
            statuses[endpoint] = await client.status(endpoint, timeout=timeout)

    if len(endpoints) > 1:
        await gatherResults([Deferred.fromCoroutine(query(one)) for one in endpoints])
    return statuses


def are_unrelated(one: str | None, other: str | None) -> bool:
    """Return whether two cluster ids differ by more than a recovery."""
    if not one or not other:
        return False
    return ClusterId.parse(one).original != ClusterId.parse(other).original


def other_clusters(
    first: Mapping[str, Any], statuses: Mapping[str, Mapping[str, Any]]
) -> tuple[OtherCluster, ...]:
    """
    Return the other clusters that the nodes have found, or that they belong to.

    :param first: the status of the node that responded first, with the id of the
        cluster that is being shown.
    :param statuses: the statuses of further nodes, by address.
    """
    reported = {
        address: other["cluster"]
        for status in (first, *statuses.values())
        # Older nodes do not look for other clusters.
        for other in status.get("other_clusters", ())
        for address in other["addresses"]
    }
    reported |= {address: status["cluster"] for address, status in statuses.items()}
    return find_other_clusters(first["cluster"], reported)
