"""
The metrics of a node, for Prometheus.

Nothing is stored here. On each ``GET /metrics``, the values are read from the server's
status and counters (:mod:`hraftd.server.monitoring.status`) and from the HTTP counters
(:mod:`hraftd.node.web.monitoring.http_metrics`).

To add a metric, put its help text in :data:`_TEXTS` and yield it from one of the
functions below. Its name starts with ``hraftd_`` and ends with a base unit; Prometheus
adds ``_total`` to counters. Labels must have few distinct values, such as members,
roles and routes, and never keys or clients. Omit a metric that this node cannot know:
for example, a follower does not know the progress of other members.
"""

from __future__ import annotations

from math import isinf
from typing import TYPE_CHECKING

from prometheus_client import (
    CollectorRegistry,
    GCCollector,
    PlatformCollector,
    ProcessCollector,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
)
from prometheus_client.registry import Collector

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from prometheus_client.metrics_core import Metric

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.web.connections.backpressure import OutputBudget
    from hraftd.node.web.context import SiteContext
    from hraftd.node.web.monitoring.http_metrics import HttpMetrics
    from hraftd.node.web.watching.watchers import Watchers
    from hraftd.server.monitoring.stats import Durations
    from hraftd.server.monitoring.status import Status
    from hraftd.server.raft_server import RaftServer

#: All roles that a server can have.
ROLES = (
    *("leader", "follower", "pre-candidate", "candidate"),
    *("learner", "nonvoter", "removed"),
)

#: Initial counts for server errors, so that their series exist before the first one.
_NO_FAILURES: Mapping[int | None, int] = {500: 0, 503: 0, 504: 0}

#: Routes whose requests are counted but not timed. They last as long as the client
#: listens or the transfer takes, which says nothing about the speed of this node.
_STREAMS = frozenset({"/events", "/watch", "/v3/watch", "/backup", "/restore"})

#: The help text of each metric that has no labels.
_TEXTS = {
    "hraftd_elections_started": "Number of elections that this node has started.",
    "hraftd_elections_won": "Number of elections that this node has won.",
    "hraftd_leader_changes": "Number of times this node has learned of a new leader.",
    "hraftd_synced_entries": "Log entries written and synced to disk.",
    "hraftd_applied_entries": "Log entries applied.",
    "hraftd_snapshots_taken": "Number of snapshots that this node has taken.",
    "hraftd_snapshots_restored": (
        "Snapshots that this node received from a leader and installed."
    ),
    "hraftd_votes_taken": (
        "Unresponsive voters that this node demoted while it was the leader."
    ),
    "hraftd_members_forgotten": (
        "Unresponsive non-voting members that this node removed as the leader."
    ),
    "hraftd_leaderships_given_up": (
        "Number of times this node gave up leading because of its disk, links or data."
    ),
    "hraftd_staleness_seconds": (
        "Time since this node was last up to date with all committed entries."
    ),
    "hraftd_expired_keys": "Keys removed because their TTL expired.",
    "hraftd_sync_under_way_seconds": (
        "How long the current disk write has been running; 0 if there is none."
    ),
    "hraftd_unsynced_entries": "Log entries that are not on this node's disk yet.",
    "hraftd_unsynced_bytes": "Size of the log entries that are not on disk yet.",
    "hraftd_proposals_pending": (
        "Uncommitted writes pending on this node; a batch counts as one write."
    ),
    "hraftd_proposals_pending_bytes": "Size of the writes waiting to be committed.",
    "hraftd_reads_pending": "Reads waiting for this node to catch up.",
    "hraftd_forwards_pending": (
        "Requests forwarded to the leader that are waiting for a response."
    ),
    "hraftd_keys": "Number of keys stored on this node.",
    "hraftd_data_bytes": "Estimated memory of the keys, values and replicated object.",
    "hraftd_quota_bytes": "The limit for hraftd_data_bytes; +Inf if none is enforced.",
    "hraftd_quota_full": "Whether the data has reached this node's quota.",
    "hraftd_disk_full": "Whether this node's disk is full.",
    "hraftd_comparisons": "Comparisons of this node's data with the majority's.",
    "hraftd_comparison_age_seconds": (
        "Time since this node last completed a comparison, or else since it started."
    ),
    "hraftd_outvoted": "Whether this node's data differs from the majority's.",
    "hraftd_replicas_disputed": "Whether replicas differ, and no majority agrees.",
    "hraftd_tokens": "Idempotency keys that are currently remembered.",
    "hraftd_expiring_keys": "Keys that have a TTL.",
    "hraftd_has_leader": "Whether this node knows of a leader, including itself.",
    "hraftd_other_clusters": (
        "Other clusters that respond where this node expects members."
    ),
    "hraftd_term": "The current term.",
    "hraftd_commit_index": "Index of the last entry known to be committed.",
    "hraftd_applied_index": "Index of the last applied entry.",
    "hraftd_first_log_index": (
        "Index of the first log entry that can still be sent to another node."
    ),
    "hraftd_last_log_index": "Index of the last log entry.",
    "hraftd_snapshot_index": (
        "Index of the last entry in the latest snapshot; 0 if there is no snapshot."
    ),
    "hraftd_snapshot_bytes": "The size of the latest snapshot.",
    "hraftd_snapshot_due": "Whether the log is so long that a snapshot is due.",
    "hraftd_leader_last_contact_seconds": (
        "Time since this node last heard from a leader; 0 on the leader."
    ),
    "hraftd_failures_tolerated": (
        "How many more voters can fail without losing the majority; leader only."
    ),
    "hraftd_http_connections": "Open client connections.",
    "hraftd_output_bytes": "Memory that is used or reserved for unsent responses.",
    "hraftd_output_limit_bytes": "The limit for hraftd_output_bytes.",
    "hraftd_output_waiting": "Large responses that are waiting for memory.",
    "hraftd_requests_queued": "Requests that wait because the node is busy.",
    "hraftd_watchers": "Clients that are watching for changes.",
    "hraftd_certificate_expires_seconds": (
        "Time until the earliest expiry among the node's certificates."
    ),
    "hraftd_security_outdated": (
        "Whether a file in the node's security directory is unusable or outdated."
    ),
    "etcd_server_has_leader": "The same as hraftd_has_leader.",
    "etcd_server_is_leader": "Whether this node is the leader.",
    "etcd_server_leader_changes_seen": "The same as hraftd_leader_changes_total.",
    "etcd_server_quota_backend_bytes": "The same as hraftd_quota_bytes.",
    "etcd_mvcc_db_total_size_in_bytes": "The same as hraftd_data_bytes.",
    "etcd_mvcc_db_total_size_in_use_in_bytes": "The same as hraftd_data_bytes.",
}


def gauges(**values: float | None) -> Iterator[Metric]:
    """
    Yield a gauge for each keyword argument whose value is not ``None``.

    Each gauge's help text is looked up by name in :data:`_TEXTS`.
    """
    for name, value in values.items():
        if value is not None:
            yield GaugeMetricFamily(name, _TEXTS[name], value=value)


def _labelled(
    name: str, text: str, label: str, values: Mapping[str, float | None]
) -> GaugeMetricFamily:
    """Return a gauge with one series for each non-``None`` value in ``values``."""
    family = GaugeMetricFamily(name, text, labels=[label])
    for label_value, value in values.items():
        if value is not None:
            family.add_metric([label_value], value)
    return family


def histogram(
    name: str,
    text: str,
    labels: tuple[str, ...],
    durations: Mapping[tuple[str, ...], Durations],
) -> HistogramMetricFamily:
    """Return a histogram with one series for each combination of label values."""
    family = HistogramMetricFamily(name, text, labels=labels)
    for values, one in durations.items():
        buckets = [
            ("+Inf" if isinf(bound) else repr(bound), count)
            for bound, count in one.cumulated()
        ]
        family.add_metric(values, buckets, one.total)
    return family


class _Source(Collector):
    """Adapts a function that yields metrics to the collector interface."""

    def __init__(self, collect: Callable[[], Iterator[Metric]]) -> None:
        self._collect = collect

    def collect(self) -> Iterator[Metric]:
        return self._collect()


class Metrics:
    """All metrics of one node."""

    def __init__(self, context: SiteContext) -> None:
        # Not the global registry: a process may run several nodes.
        self._registry = CollectorRegistry()
        server = context.server
        self.add(lambda: _server_metrics(server, context.gateway))
        self.add(lambda: _versions(context))

    def add_process(self) -> None:
        """Also export the standard metrics of the process and the interpreter."""
        for collector in (ProcessCollector, PlatformCollector, GCCollector):
            collector(registry=self._registry)

    def add(self, collect: Callable[[], Iterator[Metric]]) -> None:
        """Also export the metrics that ``collect`` yields."""
        self._registry.register(_Source(collect))

    def exposition(self, accept: str) -> tuple[str, bytes]:
        """
        Return the Content-Type and the text of all metrics.

        :param accept: the request's ``Accept`` header, or an empty string. It selects
            the format: Prometheus text by default, or OpenMetrics.
        """
        encode, content_type = choose_encoder(accept)
        return content_type, encode(self._registry)


def _server_metrics(server: RaftServer, gateway: Gateway) -> Iterator[Metric]:
    status = server.status()
    counts = server.counts
    yield from _position(status)
    yield from _members(status)
    yield _slow_parts(status)
    for name, count in {
        "hraftd_elections_started": counts.elections_started,
        "hraftd_elections_won": counts.elections_won,
        "hraftd_leader_changes": counts.leader_changes,
        "etcd_server_leader_changes_seen": counts.leader_changes,
        "hraftd_synced_entries": counts.entries_synced,
        "hraftd_applied_entries": counts.entries_applied,
        "hraftd_snapshots_taken": server.snapshots_taken,
        "hraftd_snapshots_restored": counts.snapshots_restored,
        "hraftd_votes_taken": counts.votes_taken,
        "hraftd_members_forgotten": counts.members_forgotten,
        "hraftd_leaderships_given_up": counts.leaderships_given_up,
        "hraftd_expired_keys": gateway.store.expired,
        "hraftd_comparisons": server.replica_checks.completed,
    }.items():
        yield CounterMetricFamily(name, _TEXTS[name], value=count)
    yield histogram(
        "hraftd_sync_duration_seconds",
        "Time from handing a batch to the disk thread until it is synced.",
        (),
        {(): counts.sync},
    )
    yield histogram(
        "hraftd_apply_duration_seconds",
        "Time taken to apply one batch of newly committed entries.",
        (),
        {(): counts.apply},
    )
    backlog = server.backlog()
    hosted = gateway.application.hosted
    is_disputed = server.replica_checks.is_disputed or (hosted and hosted.is_disputed)
    yield from gauges(
        hraftd_staleness_seconds=server.health.staleness,
        hraftd_sync_under_way_seconds=backlog.save_seconds,
        hraftd_unsynced_entries=backlog.unsynced_entries,
        hraftd_unsynced_bytes=backlog.unsynced_bytes,
        hraftd_proposals_pending=backlog.proposals,
        hraftd_proposals_pending_bytes=backlog.proposal_bytes,
        hraftd_reads_pending=backlog.reads,
        hraftd_forwards_pending=gateway.count_forwarded(),
        hraftd_snapshot_due=server.needs_snapshot,
        hraftd_keys=len(gateway.store),
        hraftd_data_bytes=gateway.store.total_bytes,
        hraftd_quota_bytes=gateway.quota.limit(),
        hraftd_quota_full=gateway.quota.is_full,
        hraftd_disk_full=server.health.free_disk_bytes is not None,
        hraftd_comparison_age_seconds=server.replica_checks.age,
        hraftd_outvoted=server.health.is_outvoted,
        hraftd_replicas_disputed=bool(is_disputed),
        hraftd_tokens=gateway.store.idempotency_keys,
        hraftd_expiring_keys=gateway.store.deadlines,
        # For etcd's standard alerts, which divide the size by the quota.
        etcd_server_has_leader=status.leader is not None,
        etcd_server_is_leader=status.role == "leader",
        etcd_server_quota_backend_bytes=gateway.quota.limit(),
        etcd_mvcc_db_total_size_in_bytes=gateway.store.total_bytes,
        etcd_mvcc_db_total_size_in_use_in_bytes=gateway.store.total_bytes,
    )


def _position(status: Status) -> Iterator[Metric]:
    """Yield metrics for the server's role and log position."""
    labels = {"id": status.server_id, "cluster": status.cluster_id or ""}
    yield InfoMetricFamily("hraftd_node", "This node's id and cluster id.", labels)
    yield _labelled(
        "hraftd_role",
        "1 for this node's current role, 0 for the other roles.",
        "role",
        {role: float(role == status.role) for role in ROLES},
    )
    yield from gauges(
        hraftd_has_leader=status.leader is not None,
        hraftd_other_clusters=len(status.other_clusters),
        hraftd_term=status.term,
        hraftd_commit_index=status.commit_index,
        hraftd_applied_index=status.last_applied,
        hraftd_first_log_index=status.first_log_index,
        hraftd_last_log_index=status.last_log_index,
        hraftd_snapshot_index=status.snapshot_index,
        hraftd_snapshot_bytes=status.snapshot_bytes,
        hraftd_leader_last_contact_seconds=status.last_contact,
        hraftd_failures_tolerated=status.failures_tolerated,
    )


def _members(status: Status) -> Iterator[Metric]:
    """Yield the number of members and, on the leader, each member's progress."""
    counted = {"voter": 0, "learner": 0, "nonvoter": 0}
    for server in status.configuration.servers:
        counted[server.suffrage.value] += 1
    yield _labelled(
        "hraftd_members",
        "Number of cluster members, by voting status.",
        "suffrage",
        counted,
    )
    others = {
        member.server.id: member
        for member in status.members
        if member.server.id != status.server_id
    }
    yield _labelled(
        "hraftd_peer_linked",
        "Whether this node is connected to the member.",
        "peer",
        {peer: float(bool(member.linked)) for peer, member in others.items()},
    )
    if status.role != "leader":
        return
    matched = {peer: member.match_index or 0 for peer, member in others.items()}
    yield _labelled(
        "hraftd_peer_match_index",
        "Index of the last entry known to be on the member's disk; leader only.",
        "peer",
        matched,
    )
    yield _labelled(
        "hraftd_peer_lag_entries",
        "Number of log entries by which the member lags behind the leader.",
        "peer",
        {peer: status.last_log_index - index for peer, index in matched.items()},
    )
    yield _labelled(
        "hraftd_peer_last_contact_seconds",
        "Time since the member last responded to the leader; absent if it has not "
        "responded in this term.",
        "peer",
        {peer: member.last_contact for peer, member in others.items()},
    )
    yield _labelled(
        "hraftd_peer_lag_seconds",
        "Time since the member was last fully caught up with the leader's log.",
        "peer",
        {peer: member.lag for peer, member in others.items()},
    )
    yield _labelled(
        "hraftd_peer_round_trip_seconds",
        "Shortest recent heartbeat round-trip time to the member.",
        "peer",
        {peer: member.round_trip for peer, member in others.items()},
    )


def _versions(context: SiteContext) -> Iterator[Metric]:
    family = InfoMetricFamily(
        "hraftd_member",
        "Each member's version; unknown if it is not connected.",
    )
    for member in context.server.configuration.servers:
        version = context.connected_version(member.id).release or "unknown"
        family.add_metric((), {"member": member.id, "version": version})
    yield family


def _slow_parts(status: Status) -> Metric:
    family = GaugeMetricFamily(
        "hraftd_slow_seconds",
        "Delay of a member's slow disk or link; absent while both are healthy.",
        labels=("part", "member", "problem"),
    )
    for slow in status.slow:
        labels = (slow.problem.part, slow.server_id, slow.problem.value)
        family.add_metric(labels, slow.seconds)
    return family


def traffic_metrics(
    traffic: HttpMetrics,
    connections: int,
    watchers: Watchers,
    unanswered_bytes: Mapping[str, int],
) -> Iterator[Metric]:
    """Yield metrics for requests, connections, watchers and traffic to peers."""
    yield _labelled(
        "hraftd_peer_unanswered_bytes",
        "Size of the unanswered requests sent to or queued for the member.",
        "peer",
        unanswered_bytes,
    )
    gateway = CounterMetricFamily(
        "hraftd_http_requests",
        "Finished requests; the status is none if the client disconnected first.",
        labels=("route", "method", "status"),
    )
    for (route, method), tally in traffic.tallies.items():
        # Prometheus misses the increase if a series starts with its first failure.
        for code, count in {**_NO_FAILURES, **tally.codes}.items():
            status = "none" if code is None else str(code)
            gateway.add_metric((route, method, status), count)
    yield gateway
    yield histogram(
        "hraftd_http_request_duration_seconds",
        "Time from receiving a complete request to finishing its response, excluding "
        "streams.",
        ("route", "method"),
        {
            of: tally.durations
            for of, tally in traffic.tallies.items()
            if of[0] not in _STREAMS and tally.is_timed
        },
    )
    yield from gauges(
        hraftd_http_connections=connections, hraftd_watchers=len(watchers)
    )
    # The reason "stalled" means that a client read nothing for a minute, and
    # "compacted" that its next changes were already discarded.
    dropped = CounterMetricFamily(
        "hraftd_watchers_dropped",
        "Watchers that were disconnected because they fell too far behind.",
        labels=("reason",),
    )
    for reason, count in watchers.dropped.items():
        dropped.add_metric((reason,), count)
    yield dropped


def overload_metrics(queued: int, shed: int) -> Iterator[Metric]:
    """Yield the metrics of :mod:`hraftd.common.overload`."""
    yield from gauges(hraftd_requests_queued=queued)
    yield CounterMetricFamily(
        "hraftd_requests_shed",
        "Queued requests that were refused, or whose clients gave up.",
        value=shed,
    )


def output_metrics(budget: OutputBudget) -> Iterator[Metric]:
    """Yield the metrics of the budget for unsent output."""
    yield from gauges(
        hraftd_output_bytes=budget.used,
        hraftd_output_limit_bytes=budget.limit,
        hraftd_output_waiting=budget.waiting,
    )
    yield CounterMetricFamily(
        "hraftd_output_dropped_connections",
        "Connections that were closed to keep unsent responses within their limit.",
        value=budget.dropped,
    )
