"""What counts as a second cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.server.identity.cluster_ids import ClusterId
from hraftd.server.problems import SecondCluster

if TYPE_CHECKING:
    from collections.abc import Mapping

#: No cluster id is this long, so a longer text does not come from hraftd.
_MAX_ID_LENGTH = 256

#: Seconds for which a claim (:func:`can_claim`) also keeps new nodes out. The claiming
#: cluster connects again every second.
CLAIM_SECONDS = 5.0


@frozen
class OtherCluster:
    """A cluster that responds at addresses where another one is expected."""

    cluster_id: str
    #: The HTTP addresses at which its nodes have responded.
    addresses: tuple[str, ...]

    def instead_of(self, expected: str | None) -> SecondCluster:
        """Return the problem, given the cluster that should respond there."""
        return SecondCluster(self.cluster_id, self.addresses, expected)


def can_claim(ours: str, theirs: str) -> bool:
    """
    Whether a server must not serve alone while this other cluster dials it by its id.

    Clients expect that cluster at the server's address. This is what happens when a
    cluster's first node, which needs no ``--join``, starts without its data. Related
    clusters have no claim, because former members keep dialling a node that was
    recovered without them.
    """
    is_related = ClusterId.parse(ours).original == ClusterId.parse(theirs).original
    return not is_related and is_another(ours, theirs)


def find_other_clusters(
    ours: str | None, reported: Mapping[str, object]
) -> tuple[OtherCluster, ...]:
    """
    Return the clusters other than ``ours``, in the order of their ids.

    :param reported: the ``cluster`` field of each node's status, by HTTP address.
    """
    addresses: dict[str, list[str]] = {}
    for address, theirs in sorted(reported.items()):
        if isinstance(theirs, str) and is_another(ours or "", theirs):
            addresses.setdefault(theirs, []).append(address)
    return tuple(OtherCluster(one, tuple(addresses[one])) for one in sorted(addresses))


def is_another(ours: str, theirs: str) -> bool:
    """Whether two ids belong to separate clusters. An empty id belongs to none."""
    if not ours or theirs in ("", ours) or len(theirs) > _MAX_ID_LENGTH:
        return False
    one = ClusterId.parse(ours)
    other = ClusterId.parse(theirs)
    # A member of a joint recovery does not know its cluster's new id yet.
    is_undecided = one.is_pending or other.is_pending
    return one.original != other.original or not is_undecided
