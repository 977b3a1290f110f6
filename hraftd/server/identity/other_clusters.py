"""What counts as a second cluster, and what an operator is told about it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.common.spelling import NATIVE, Spelling
from hraftd.server.identity.cluster_ids import ClusterId

if TYPE_CHECKING:
    from collections.abc import Mapping

#: No cluster id is this long, so a longer text does not come from hraftd.
_MAX_ID_LENGTH = 256

#: Seconds for which a :func:`claim` also keeps new nodes out. Its cluster connects
#: again every second.
CLAIM_SECONDS = 5.0


@frozen
class OtherCluster:
    """A cluster that responds at addresses where another one is expected."""

    cluster_id: str
    #: The HTTP addresses at which its nodes have responded.
    addresses: tuple[str, ...]

    def describe(self, expected: str | None, spelling: Spelling = NATIVE) -> str:
        """Say what was found instead of the expected cluster, and what to do."""
        return (
            f"cluster {self.cluster_id} responds at {', '.join(self.addresses)} "
            f"instead of cluster {expected}, and the two do not share their data. "
            "The one that you give up may lose writes, so first back up the nodes of "
            "both, with `hraftd backup FILE --level none`, and decide which one to "
            "keep. Then stop all of the other cluster's nodes, move their data "
            f"directories aside, and start them with {spelling.joining()}. Keep "
            "those directories, which can have later writes than the backups. If the "
            "cluster that you keep still lists one of them as a member, remove that "
            "member first, with hraftd remove. If it has no majority without them, it "
            "cannot remove them: stop its nodes too, and use hraftd recover instead. "
            "If you intend to run both clusters, keep their addresses apart"
        )


def claim(server_id: str, ours: str, theirs: str, spelling: Spelling) -> str | None:
    """
    Explain why a server must not serve alone, while another cluster dials it by its id.

    Clients expect that cluster at the server's address. This is what happens when a
    cluster's first node, which needs no ``--join``, starts without its data.

    :return: ``None`` if the two clusters are related, because former members keep
        dialling a node that was recovered without them.
    """
    is_related = ClusterId.parse(ours).original == ClusterId.parse(theirs).original
    if is_related or not is_another(ours, theirs):
        return None
    return (
        f"{server_id} is a member of cluster {theirs}, which has connected to this "
        "address, but this node has none of that cluster's data. Was it started in the "
        "wrong folder? Restart it with its own data directory. If that is lost, run "
        f"`hraftd remove {server_id}` against the other members, move this node's data "
        f"directory aside, and start it with {spelling.joining()}. If you are "
        "replacing that cluster on purpose, stop all of its nodes, and then restart "
        "this node or let a new one join it"
    )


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
