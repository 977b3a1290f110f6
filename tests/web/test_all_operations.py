"""
Every key operation on every node of a three-node cluster: when it is new, after a
failover, after a restart from snapshots, and after a snapshot installation.

Each case runs with and without the fast path. The individual features are tested in
more depth elsewhere; this module checks that none of these events affects them.
"""

import json
from typing import TYPE_CHECKING

import pytest

from tests.tools.site_cluster import SiteCluster

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.web import Answer

TOKEN = {"Idempotency-Key": "token"}


def nothing(_: SiteCluster) -> None:
    pass


def failover(cluster: SiteCluster) -> None:
    cluster.group.kill("a")
    assert cluster.elect().server_id != "a"


def restart(cluster: SiteCluster) -> None:
    for name in "abc":
        cluster.restart(name)
    cluster.elect()


def restart_from_snapshots(cluster: SiteCluster) -> None:
    for name in "abc":
        cluster.snapshot(name)
    restart(cluster)


def installed_snapshot(cluster: SiteCluster) -> None:
    """Make a node that was cut off install a snapshot and become the leader."""
    cluster.group.cut("c")
    assert cluster.ask("a", "PUT", "/key/meanwhile", b"1").code == 200
    for name in "ab":
        cluster.snapshot(name)
    cluster.group.heal()
    cluster.catch_up()
    assert cluster.group.servers["c"].status().snapshot_index > 0
    assert cluster.ask("a", "POST", "/leader", b'{"id": "c"}').code == 200


class NodeClient:
    def __init__(self, cluster: SiteCluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.leader = cluster.group.leader().server_id

    def get(self, path: str, **headers: str) -> Answer:
        return self.cluster.ask(self.name, "GET", path, None, headers or None)

    def write(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
    ) -> Answer:
        """Send a write, with forwarding if this node is not the leader."""
        if self.name != self.leader:
            path += "&forward" if "?" in path else "?forward"
        return self.cluster.ask(self.name, method, path, body, headers)


def check_earlier_write(node: NodeClient, first: Answer) -> None:
    """Check that an earlier write kept its version, and that a retry has no effect."""
    index = first.json["index"]
    answer = node.get("/key/kept")
    assert (answer.json, answer.headers["ETag"]) == ({"kept": "1"}, f'"{index}"')
    assert node.get("/key/kept", **{"If-None-Match": f'"{index}"'}).code == 304
    again = node.write("PUT", "/key/kept", b"1", TOKEN)
    assert (again.code, again.body) == (200, first.body)
    assert node.write("PUT", "/key/kept", b"2", TOKEN).code == 422


def check_reads_and_writes(node: NodeClient) -> None:
    answer = node.write("POST", "/key", b'{"r/1": "x", "r/2": "y"}')
    assert answer.code == 200
    for level in ("none", "weak", "lease", "linearizable", "strong", "auto"):
        assert node.get(f"/key/r/1?level={level}").json == {"r/1": "x"}
    assert node.get("/key/r/1?freshness=5s").code == 200
    assert node.write("DELETE", "/key/r/1").json["deleted"] is True
    assert node.write("DELETE", "/key/r/1").json["deleted"] is False
    assert node.get("/key/r/1").code == 404
    listed = node.get("/key?prefix=r/&limit=1").json
    assert [one["key"] for one in listed["keys"]] == ["r/2"]
    assert listed["more"] is False
    if node.name != node.leader:
        declined = node.cluster.ask(node.name, "POST", "/key", b'{"r/1": "x"}')
        assert (declined.code, declined.json["leader"]["id"]) == (421, node.leader)
        sent = node.cluster.ask(node.name, "DELETE", "/key/r/2?redirect")
        assert (
            sent.headers["Location"] == f"http://{node.leader}:11000/key/r/2?redirect"
        )


def check_conditions(node: NodeClient) -> None:
    absent = {"If-None-Match": "*"}
    tag = node.write("PUT", "/key/c", b"1", absent).headers["ETag"]
    refused = node.write("PUT", "/key/c", b"2", absent)
    assert (refused.code, refused.json["value"]) == (412, "1")
    assert refused.headers["ETag"] == tag
    changed = node.write("PUT", "/key/c", b"2", {"If-Match": tag})
    assert changed.code == 200
    assert node.write("DELETE", "/key/c", None, {"If-Match": tag}).code == 412
    request = {
        "if": [
            {"key": "c", "index": changed.json["index"]},
            {"key": "c", "value": "2"},
        ],
        "then": [{"get": "c"}, {"delete": "c"}],
        "else": [{"set": "c", "value": "3"}],
    }
    body = json.dumps(request).encode()
    assert node.write("POST", "/txn", body).json["ran"] == "then"
    assert node.write("POST", "/txn", body).json["ran"] == "else"
    deleted = node.write("DELETE", "/key/c", None, {"If-Match": "*"})
    assert (deleted.code, deleted.json["deleted"]) == (200, True)


def check_expiry(node: NodeClient) -> None:
    began = node.cluster.group.clock.seconds()
    assert node.write("PUT", "/key/t?ttl=2", b"1").code == 200
    assert node.cluster.found("t") == {200}
    assert node.cluster.ends("t", began) >= 2 - 1e-6


def check_cluster_routes(node: NodeClient) -> None:
    assert node.get("/leader").json["leader"]["id"] == node.leader
    assert node.get("/status").json["leader"]["id"] == node.leader
    members = node.get("/nodes").json
    assert (members["me"], members["leader"]) == (node.name, node.leader)
    assert [one["id"] for one in members["nodes"]] == ["a", "b", "c"]
    for path in ("/healthz", "/readyz", "/metrics", "/openapi.json"):
        assert node.get(path).code == 200


@pytest.mark.parametrize(
    "fast_path",
    [
        pytest.param(True, marks=pytest.mark.medium),
        pytest.param(False, marks=pytest.mark.slow),
    ],
    ids=["fast path", "without"],
)
@pytest.mark.parametrize(
    "happens", [nothing, failover, restart, restart_from_snapshots, installed_snapshot]
)
def test_all_operations_work_on_every_node_after_any_disruption(
    happens: Callable[[SiteCluster], None], fast_path: bool
) -> None:
    cluster = SiteCluster(fast_path=fast_path)
    first = cluster.ask("b", "PUT", "/key/kept?forward", b"1", TOKEN)
    assert first.code == 200
    began = cluster.group.clock.seconds()
    assert cluster.ask("b", "PUT", "/key/brief?ttl=30&forward", b"1").code == 200
    happens(cluster)
    assert cluster.found("brief") == {200}
    # Neither the time without a leader nor the time since the last timestamp entry
    # counts towards the TTL.
    assert 30 - 1e-6 <= cluster.ends("brief", began) < 35
    for name in list(cluster.group.servers):
        node = NodeClient(cluster, name)
        check_earlier_write(node, first)
        check_reads_and_writes(node)
        check_conditions(node)
        check_expiry(node)
        check_cluster_routes(node)
    cluster.catch_up()
