"""A node with etcd's flags exports the series that etcd's alerts and dashboard read."""

import pytest
from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.task import Clock

from hraftd.node.web.context import Urls
from hraftd.node.web.site import HttpSite
from hraftd.server.monitoring.stats import PeerTraffic
from tests.etcd_api.auth import EtcdNode
from tests.etcd_api.grpc import Client, framed, message
from tests.tools.servers import member
from tests.tools.site_cluster import SiteCluster
from tests.tools.sites import FakePeerStats, build_gateway, build_site
from tests.web import OneNode

pytestmark = pytest.mark.medium

HANDLED, STARTED = "grpc_server_handled_total", "grpc_server_started_total"
PUT = b'{"key": "aw=="}'


def total(site: HttpSite, name: str, **labels: str) -> float:
    """Add up the series that have these labels, of which there must be some."""
    text = site.metrics.exposition("")[1].decode()
    values = [
        sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if sample.name == name and labels.items() <= sample.labels.items()
    ]
    assert values, name
    return sum(values)


def serve_as_etcd(cluster: SiteCluster, name: str, **options: object) -> HttpSite:
    server, clock = cluster.group.servers[name], cluster.group.clock
    gateway = build_gateway(server, cluster.group.stores[name], clock)
    urls = Urls("http", "http")
    site = build_site(gateway, server, clock, urls=urls, **options)
    cluster.network.sites[member(name).http] = site
    return site


def test_other_nodes_export_no_series_for_grpc() -> None:
    assert b"grpc" not in OneNode(Clock()).site.metrics.exposition("")[1]


def test_disk_and_proposals_repeat_our_own_metrics() -> None:
    node = EtcdNode()
    node.call(None, "kv/put", key="aw==")
    for theirs, ours in {
        "disk_wal_fsync_duration_seconds_count": "sync_duration_seconds_count",
        "disk_backend_commit_duration_seconds_count": "apply_duration_seconds_count",
        "server_proposals_committed_total": "commit_index",
        "server_proposals_applied_total": "applied_index",
    }.items():
        assert (
            total(node.site, f"etcd_{theirs}") == total(node.site, f"hraftd_{ours}") > 0
        )


def test_write_without_a_majority_is_pending_and_then_failed() -> None:
    cluster = SiteCluster()
    site = serve_as_etcd(cluster, "a")
    for body in PUT, b"{}":
        cluster.ask("a", "POST", "/v3/kv/put", body)
    assert total(site, "etcd_server_proposals_failed_total") == 0
    cluster.group.cut("a")
    answer = cluster.start("a", "POST", "/v3/kv/put", PUT)
    cluster.network.settle()
    cluster.group.ticks(2)
    assert total(site, "etcd_server_proposals_pending") == 1
    cluster.wait(answer)
    assert total(site, "etcd_server_proposals_failed_total") == 1


def test_peers_have_the_ids_of_the_member_list() -> None:
    cluster = SiteCluster()
    traffic = {"b": PeerTraffic(1, 2, 3), "c": PeerTraffic()}
    traffic["b"].round_trips.record(4)
    site = serve_as_etcd(cluster, "a", peers=FakePeerStats(traffic=traffic))
    members = cluster.ask("a", "POST", "/v3/cluster/member/list", b"{}").json["members"]
    [b] = [f"{int(it['ID']):x}" for it in members if it["name"] == "b"]
    assert total(site, "etcd_network_peer_sent_bytes_total", To=b) == 1
    assert total(site, "etcd_network_peer_received_bytes_total", From=b) == 2
    assert total(site, "etcd_network_peer_sent_failures_total", To=b) == 3
    assert total(site, "etcd_network_peer_round_trip_time_seconds_sum", To=b) == 4


def test_calls_are_counted_by_method_and_code() -> None:
    node = EtcdNode()
    assert total(node.site, STARTED) == total(node.site, HANDLED) == 0
    client = Client(node)
    # Only the first of these takes no shortcut.
    for key in b"a", b"b", b"c", b"":
        client.put(key)
    client.call("Lease/LeaseRevoke", message((1, 5)))
    client.call("Made/Up")
    put = {
        "grpc_service": "etcdserverpb.KV",
        "grpc_method": "Put",
        "grpc_type": "unary",
    }
    assert total(node.site, HANDLED, **put, grpc_code="OK") == 3
    assert total(node.site, HANDLED, **put, grpc_code="InvalidArgument") == 1
    assert total(node.site, HANDLED, **put, grpc_code="Unavailable") == 0
    assert total(node.site, HANDLED, grpc_code="NotFound") == 1
    assert total(node.site, STARTED) == total(node.site, HANDLED) == 5


@pytest.mark.parametrize("method", ["Watch/Watch", "Lease/LeaseKeepAlive"])
def test_open_streams_are_started_but_not_handled(method: str) -> None:
    node = EtcdNode()
    client = Client(node)
    first, *_ = (client.begin(method) for _ in range(3))
    client.settle()
    service = f"etcdserverpb.{method.partition('/')[0]}"
    labels = {"grpc_service": service, "grpc_type": "bidi_stream"}

    def count_open() -> float:
        return total(node.site, STARTED, **labels) - total(node.site, HANDLED, **labels)

    assert count_open() == 3
    client.h2.reset_stream(first.id)
    client.settle()
    assert count_open() == 2
    client.connection.lose()
    assert count_open() == 0
    assert total(node.site, HANDLED, grpc_code="Canceled") == 3


def test_bytes_of_clients_are_counted_in_each_direction() -> None:
    node, size = EtcdNode(), 50_000
    client = Client(node)
    client.put(b"k", b"v" * size)
    for _ in range(2):
        client.send(client.begin("KV/Range"), framed(message((1, b"k"))), is_last=True)
    received = total(node.site, "etcd_network_client_grpc_received_bytes_total")
    sent = total(node.site, "etcd_network_client_grpc_sent_bytes_total")
    assert (received // size, sent // size) == (1, 2)
