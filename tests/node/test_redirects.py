"""A follower that redirects writes waits out a transfer, but not an outage."""

import pytest

from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.gateway import TRANSFER_SECONDS
from hraftd.node.kv.commands import DeletePrefix
from tests.tools.virtual_cluster import VirtualCluster, cluster

__all__ = ["cluster"]

pytestmark = pytest.mark.medium


@pytest.mark.parametrize(("killed", "status"), [("", 307), ("ab", 503)])
def test_write_during_a_transfer(
    cluster: VirtualCluster, killed: str, status: int
) -> None:
    cluster.start("abc")
    cluster.until_published()
    cluster.ask("a", lambda client: client.transfer("a"))
    cluster.write("c", "k")
    follower, failures = cluster.nodes["c"], []
    cluster.send("a", lambda client: client.transfer("b"))
    cluster.until(lambda: follower.server.status().leader is None, 1e-5)
    cluster.kill(killed)
    write = follower.gateway.write(DeletePrefix("k"), OnFollower.REDIRECT)
    write.addErrback(failures.append)
    cluster.wait(1.2 * TRANSFER_SECONDS)
    assert [it.value.status for it in failures] == [status]
