"""
The metrics that etcd's standard alerts and dashboard read, for ``hraftd-etcd``.

Each has etcd's name and labels, and measures its nearest counterpart here, which the
help text names. :mod:`.metrics` has the few that every node exports.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily

from hraftd.node.web.monitoring.grpc_metrics import CODES
from hraftd.node.web.monitoring.metrics import histogram

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from prometheus_client.metrics_core import Metric

    from hraftd.node.web.context import PeerStats
    from hraftd.node.web.monitoring.grpc_metrics import GrpcMetrics
    from hraftd.node.web.monitoring.http_metrics import HttpMetrics
    from hraftd.server.raft_server import RaftServer

#: The routes for which etcd makes proposals, apart from its administrative ones.
_WRITES = (
    *("/v3/kv/put", "/v3/kv/deleterange", "/v3/kv/txn", "/v3/kv/compaction"),
    *("/v3/lease/grant", "/v3/lease/revoke"),
)

#: The outcomes that are the cluster's fault. ``None`` means that the client gave up.
_FAILURES = 503, 504, None


def server_metrics(server: RaftServer, traffic: HttpMetrics) -> Iterator[Metric]:
    """Yield the metrics of the disk and of proposals."""
    for name, ours, durations in (
        ("wal_fsync", "sync", server.counts.sync),
        ("backend_commit", "apply", server.counts.apply),
    ):
        text = f"The same as hraftd_{ours}_duration_seconds."
        yield histogram(f"etcd_disk_{name}_duration_seconds", text, (), {(): durations})
    failed = sum(
        tally.codes.get(code, 0)
        for (route, _), tally in traffic.tallies.items()
        if route in _WRITES
        for code in _FAILURES
    )
    for name, text, count in (
        (
            "committed",
            "The same as hraftd_commit_index.",
            server.consensus.commit_index,
        ),
        ("applied", "The same as hraftd_applied_index.", server.last_applied),
        ("failed", "Writes of etcd's API that got a 503 or 504, or no answer.", failed),
    ):
        yield CounterMetricFamily(f"etcd_server_proposals_{name}", text, value=count)
    yield GaugeMetricFamily(
        "etcd_server_proposals_pending",
        "The same as hraftd_proposals_pending.",
        value=server.backlog().proposals,
    )


def peer_metrics(
    server: RaftServer, id_of: Callable[[str], int], peers: PeerStats
) -> Iterator[Metric]:
    """Yield the metrics of the links, labelled with the ids in etcd's member list."""
    sent, received, failures = (
        CounterMetricFamily(f"etcd_network_peer_{name}", text, labels=[label])
        for name, text, label in (
            ("sent_bytes", "Bytes sent to the member.", "To"),
            ("received_bytes", "Bytes received from the member.", "From"),
            ("sent_failures", "Connections to the member that failed or broke.", "To"),
        )
    )
    round_trips = {}
    for name in sorted(server.configuration.by_id.keys() - {server.server_id}):
        labels: tuple[str, ...] = (f"{id_of(name):x}",)
        traffic = peers.traffic_of(name)
        sent.add_metric(labels, traffic.sent_bytes)
        received.add_metric(labels, traffic.received_bytes)
        failures.add_metric(labels, traffic.failures)
        round_trips[labels] = traffic.round_trips
    yield from (sent, received, failures)
    yield histogram(
        "etcd_network_peer_round_trip_time_seconds",
        "Round trips of the heartbeats that this node has sent as the leader.",
        ("To",),
        round_trips,
    )


def grpc_metrics(traffic: GrpcMetrics) -> Iterator[Metric]:
    """Yield the metrics of gRPC clients."""
    for verb, size in (
        ("sent", traffic.sent_bytes),
        ("received", traffic.received_bytes),
    ):
        name = f"etcd_network_client_grpc_{verb}_bytes"
        yield CounterMetricFamily(name, f"Bytes {verb} over gRPC.", value=size)
    names = "grpc_service", "grpc_method", "grpc_type"
    started = CounterMetricFamily("grpc_server_started", "gRPC calls.", labels=names)
    handled = CounterMetricFamily(
        "grpc_server_handled", "Ended gRPC calls.", labels=(*names, "grpc_code")
    )
    for path, stats in traffic.methods.items():
        labels = *path.decode("ascii").split("/")[1:], stats.kind
        count = stats.open + sum(stats.handled)
        started.add_metric(labels, count)
        # Prometheus misses the increase if a series starts with its first failure. But
        # most methods are never called, and would add hundreds of series.
        for code, ended in zip(
            CODES if count else CODES[:1], stats.handled, strict=False
        ):
            handled.add_metric((*labels, code), ended)
    yield from (started, handled)
