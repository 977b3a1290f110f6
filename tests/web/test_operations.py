"""Health, readiness and metrics over HTTP."""

from itertools import islice

import pytest
from prometheus_client import REGISTRY
from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraftd.interfaces import Applied
from hraftd.node.gateway.expiry import Expiry
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.monitoring.http_metrics import OTHER, HttpMetrics, route_template
from hraftd.node.web.monitoring.metrics import traffic_metrics
from hraftd.node.web.root import APIS
from hraftd.node.web.routes.keys import KeyAPI
from hraftd.raft.configuration import Configuration
from tests.tools.sites import build_gateway, build_site
from tests.web import (
    LEADER,
    ME,
    Browser,
    OneNode,
    ScriptedServer,
    ask,
    connect,
    http_figures,
)
from tests.web import OTHER as THIRD


def samples(text: str) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


class OperationsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.node = OneNode(self.clock)
        self.browser = Browser(self.node.site, self.clock)

    def ask(self, method: str, path: str, body: bytes | None = None, **headers: str):
        pending = self.browser.start(method, path, body, headers or None)
        self.browser.network.settle(0.025, 0.025)
        return self.successResultOf(pending)

    def figures(self) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
        answer = self.ask("GET", "/metrics")
        assert answer.code == 200
        return samples(answer.body.decode())

    def figure(self, name: str, **labels: str) -> float:
        return self.figures()[name, tuple(sorted(labels.items()))]

    def test_healthz_and_readyz_return_200_with_a_no_cache_header(self) -> None:
        """HEAD works too, because some load balancers use it."""
        for path, content in (
            ("/healthz", {"alive": True}),
            ("/readyz", {"ready": True}),
        ):
            answer = self.ask("GET", path)
            assert (answer.code, answer.json) == (200, content)
            assert answer.headers["Cache-Control"] == "no-cache"
            assert self.ask("HEAD", path).code == 200
            assert self.ask("GET", f"{path}?weather").code == 400
            assert self.ask("POST", path).code == 405

    def test_stopping_node_is_healthy_but_not_ready(self) -> None:
        self.node.server.drain(1.0)
        assert self.ask("GET", "/healthz").code == 200
        answer = self.ask("GET", "/readyz")
        assert (answer.code, answer.json) == (
            503,
            {"error": "this node is stopping", "code": "stopping"},
        )
        assert "Retry-After" in answer.headers
        assert answer.headers["Cache-Control"] == "no-cache"

    def test_metrics_use_the_text_format_or_openmetrics_on_request(self) -> None:
        answer = self.ask("GET", "/metrics")
        assert answer.headers["Content-Type"].startswith("text/plain; version=")
        answer = self.ask("GET", "/metrics", Accept="application/openmetrics-text")
        assert answer.headers["Content-Type"].startswith("application/openmetrics-text")
        assert answer.body.endswith(b"# EOF\n")
        assert self.ask("GET", "/metrics?name[]=up").code == 400
        head = self.ask("HEAD", "/metrics")
        assert (head.code, head.body) == (200, b"")

    def test_metrics_agree_with_the_status_route(self) -> None:
        for key in ("a", "b"):
            self.ask("PUT", f"/key/{key}", b"1", **{"Idempotency-Key": key})
        status = self.ask("GET", "/status").json
        figures = self.figures()
        for name, figure in (
            ("term", "term"),
            ("commit_index", "commit_index"),
            ("last_applied", "applied_index"),
            ("first_log_index", "first_log_index"),
            ("last_log_index", "last_log_index"),
            ("snapshot_index", "snapshot_index"),
            ("snapshot_bytes", "snapshot_bytes"),
            ("keys", "keys"),
            ("tokens", "tokens"),
        ):
            assert figures[f"hraftd_{figure}", ()] == status[name], name
        assert status["tokens"] == 2
        assert figures["hraftd_role", (("role", "leader"),)] == 1
        assert figures["hraftd_role", (("role", "follower"),)] == 0
        assert figures["hraftd_has_leader", ()] == 1
        assert figures["hraftd_members", (("suffrage", "voter"),)] == 1
        cluster = status["cluster"]
        assert figures["hraftd_node_info", (("cluster", cluster), ("id", "node0"))] == 1
        assert figures["hraftd_elections_won_total", ()] == 1

    def test_syncs_and_applied_writes_are_counted_and_timed(self) -> None:
        before = self.figures()
        for number in range(3):
            self.ask("PUT", f"/key/{number}", b"1")
        after = self.figures()
        for name in ("synced_entries_total", "applied_entries_total"):
            assert after[f"hraftd_{name}", ()] == before[f"hraftd_{name}", ()] + 3
        for name in ("sync", "apply"):
            name = f"hraftd_{name}_duration_seconds"
            assert after[f"{name}_count", ()] == before[f"{name}_count", ()] + 3
            infinite = (("le", "+Inf"),)
            assert after[f"{name}_bucket", infinite] == after[f"{name}_count", ()]

    @pytest.mark.medium
    def test_expiry_metric_counts_expired_keys_but_not_deleted_ones(self) -> None:
        for key in ("a", "b", "c"):
            assert self.ask("PUT", f"/key/{key}?ttl=5", b"1").code == 200
        self.ask("DELETE", "/key/c")
        assert self.figure("hraftd_expiring_keys") == 2
        assert self.figure("hraftd_expired_keys_total") == 0
        expiry = Expiry(self.node.server, self.node.store, self.clock)
        expiry.startService()
        self.clock.pump([0.025] * 300)
        expiry.stopService()
        assert self.figure("hraftd_expiring_keys") == 0
        assert self.figure("hraftd_expired_keys_total") == 2

    def test_process_metrics_are_served_without_using_the_global_prometheus_registry(
        self,
    ) -> None:
        names = {name for name, _ in self.figures()}
        assert {"python_info", "python_gc_collections_total"} <= names
        assert not [n for n in REGISTRY._names_to_collectors if n.startswith("hraftd")]

    # HTTP.

    @pytest.mark.medium
    def test_requests_are_counted_and_timed_by_route_and_method(self) -> None:
        """The counter also has a label for the status."""
        for path in ("/key/a", "/key/a", "/key/b%2Fc", "/key/d/e/f"):
            self.ask("PUT", path, b"1")
        self.ask("GET", "/key/nobody")
        self.ask("DELETE", "/nodes/nobody")
        self.ask("GET", "/key?limit=7")
        total = "hraftd_http_requests_total"
        put = {"route": "/key/{key}", "method": "PUT"}
        assert self.figure(total, **put, status="200") == 4
        assert self.figure("hraftd_http_request_duration_seconds_count", **put) == 4
        assert self.figure(total, route="/key/{key}", method="GET", status="404") == 1
        assert (
            self.figure(total, route="/nodes/{id}", method="DELETE", status="404") == 1
        )
        assert self.figure(total, route="/key", method="GET", status="200") == 1
        # The request for the metrics is still in progress, so it is not counted.
        metrics = self.figure(total, route="/metrics", method="GET", status="200")
        assert self.figure(total, route="/metrics", method="GET", status="200") == (
            metrics + 1
        )

    @pytest.mark.medium
    def test_unknown_paths_and_methods_share_one_metric_label(self) -> None:
        """The number of labels stays bounded, whatever clients send."""
        for number in range(30):
            self.ask("GET", f"/nothing{number}")
            self.ask("GET", f"/nothing/{number}")
            self.ask("GET", f"/status/{number}")
            self.ask(f"M{number}", "/key/a")
            self.ask("GET", f"/key/{number}")
            self.ask("GET", f"/key/%{number}x")
        labels = [
            dict(labels)
            for name, labels in self.figures()
            if name == "hraftd_http_requests_total" and dict(labels)["status"] < "500"
        ]
        assert {one["route"] for one in labels} <= {OTHER, "/key/{key}", "/metrics"}
        assert {one["method"] for one in labels} == {"GET", OTHER}
        assert len(labels) < 10

    def test_refused_request_is_counted_even_if_its_body_never_arrives(self) -> None:
        """After a refusal, curl does not send the rest of the body."""
        channel, transport = connect(self.node.site)
        channel.dataReceived(
            b"PUT /key/a?ttl=5 HTTP/1.1\r\nHost: x\r\nContent-Length: 9999999\r\n\r\nx"
        )
        assert transport.value().startswith(b"HTTP/1.1 413 ")
        channel.connectionLost(Failure(ConnectionDone()))
        labels = {"route": "/key/{key}", "method": "PUT", "status": "413"}
        assert self.figure("hraftd_http_requests_total", **labels) == 1

    @pytest.mark.medium
    def test_open_connections_and_watchers_are_counted(self) -> None:
        assert self.figure("hraftd_http_connections") == 1
        assert self.figure("hraftd_watchers") == 0
        watching = Browser(self.node.site, self.clock)
        pending = watching.start("GET", "/watch")
        pending.addErrback(lambda _: None)
        figures = self.figures()
        assert figures["hraftd_watchers", ()] == 1
        assert figures["hraftd_http_connections", ()] == 2
        [channel] = [one for one in self.node.site.channels if one.requests]
        channel.connectionLost(Failure(ConnectionDone()))
        figures = self.figures()
        assert figures["hraftd_watchers", ()] == 0
        labels = (("method", "GET"), ("route", "/watch"), ("status", "none"))
        assert figures["hraftd_http_requests_total", labels] == 1
        # The duration of a watch says nothing about the node.
        assert not [
            labels
            for name, labels in figures
            if name.startswith("hraftd_http_request_d")
            and ("route", "/watch") in labels
        ]


class SlowTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.server = ScriptedServer()
        requests = build_gateway(self.server, KeyValueStore(), self.clock)
        self.site = build_site(requests, self.server, self.clock)
        self.browser = Browser(self.site, self.clock)
        self.pending = self.browser.start("PUT", "/key/a", b"1")
        self.browser.network.settle(0.3)
        assert not self.pending.called

    def figures(self) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
        answer = Browser(self.site, self.clock).start("GET", "/metrics")
        return samples(self.successResultOf(answer).body.decode())

    def test_request_duration_is_measured_from_request_end_to_response_end(
        self,
    ) -> None:
        [(_, proposed)] = self.server.proposed
        proposed.callback(Applied(7, None))
        self.browser.network.settle()
        self.successResultOf(self.pending)
        figures, name = self.figures(), "hraftd_http_request_duration_seconds"
        labels = (("method", "PUT"), ("route", "/key/{key}"))
        assert abs(figures[f"{name}_sum", labels] - 0.3) < 0.001
        assert figures[f"{name}_bucket", (("le", "0.25"), *labels)] == 0
        assert figures[f"{name}_bucket", (("le", "0.5"), *labels)] == 1

    def test_abandoned_request_is_counted_but_not_timed(self) -> None:
        self.pending.addErrback(lambda _: None)
        self.pending.cancel()
        self.browser.network.settle()
        figures, name = self.figures(), "hraftd_http_request_duration_seconds"
        labels = (("method", "PUT"), ("route", "/key/{key}"))
        lost = (*labels, ("status", "none"))
        assert figures["hraftd_http_requests_total", lost] == 1
        assert (f"{name}_count", labels) not in figures


class MembersTests(SynchronousTestCase):
    def test_leader_reports_the_progress_of_each_peer(self) -> None:
        server = ScriptedServer(leader=ME, role="leader")
        figures = samples(ask(server, ("GET", "/metrics")).body.decode())
        for peer in (LEADER, THIRD):
            label = (("peer", peer.id),)
            assert figures["hraftd_peer_match_index", label] == 7
            assert figures["hraftd_peer_lag_entries", label] == 1
            assert figures["hraftd_peer_last_contact_seconds", label] == 0.5
        assert ("hraftd_peer_lag_entries", (("peer", ME.id),)) not in figures

    def test_follower_metrics_have_peer_connections_and_last_contact_but_no_lag(
        self,
    ) -> None:
        server = ScriptedServer(leader=LEADER)
        figures = samples(ask(server, ("GET", "/metrics")).body.decode())
        names = {name for name, _ in figures}
        assert "hraftd_peer_linked" in names
        assert "hraftd_peer_lag_entries" not in names
        assert figures["hraftd_leader_last_contact_seconds", ()] == 0.0126

    def test_node_outside_a_cluster_reports_no_leader(self) -> None:
        server = ScriptedServer(
            leader=None,
            cluster_id=None,
            role="learner",
            last_contact=None,
            configuration=Configuration(),
        )
        figures = samples(ask(server, ("GET", "/metrics")).body.decode())
        assert figures["hraftd_has_leader", ()] == 0
        assert ("hraftd_leader_last_contact_seconds", ()) not in figures
        assert figures["hraftd_node_info", (("cluster", ""), ("id", "node0"))] == 1


def test_every_route_has_its_own_metric_label() -> None:
    """Unknown paths share one label."""
    rules = [rule for api in APIS for rule in api.app.url_map.iter_rules()]
    traffic = HttpMetrics()
    traffic.register_routes(rules)
    for rule in rules:
        path = rule.rule.replace("<segment>", "a").encode()
        assert traffic.route_of(path) == route_template(rule.rule)
    for path in (b"//", b"/x", b"/key/", b"/status/a", b"/\xff", b"/*"):
        assert traffic.route_of(path) == OTHER
    assert len(rules) > len(list(KeyAPI.app.url_map.iter_rules()))


def test_streaming_routes_are_counted_but_not_timed() -> None:
    """Backups and watches are counted, but their duration is not measured."""
    rules = [rule for api in APIS for rule in api.app.url_map.iter_rules()]
    traffic = HttpMetrics()
    traffic.register_routes(rules)
    for path in (b"/watch", b"/backup", b"/restore", b"/status"):
        traffic.record(b"GET", path, 200, 3.0)
    counted, timed = (
        {sample.labels["route"] for sample in family.samples if sample.value}
        for family in islice(traffic_metrics(traffic, 0, [], {}), 1, 3)
    )
    assert counted == {"/watch", "/backup", "/restore", "/status"}
    assert timed == {"/status"}


def test_failure_counters_start_at_zero() -> None:
    """Prometheus sees the first failure as an increase only if a 0 preceded it."""
    clock = Clock()
    site = OneNode(clock).site
    [requests, *_] = http_figures(site)
    zeros = {
        (sample.labels["route"], sample.labels["method"], sample.labels["status"])
        for sample in requests.samples
        if sample.value == 0 and sample.name.endswith("_total")
    }
    for of in (("/key/{key}", "GET"), ("/key", "POST"), ("/readyz", "HEAD")):
        for status in ("500", "503", "504"):
            assert (*of, status) in zeros
    site.traffic.record(b"GET", b"/key/a", 500, 0.1)
    [requests, *_] = http_figures(site)
    labels = {"route": "/key/{key}", "method": "GET", "status": "500"}
    [failed] = [sample for sample in requests.samples if sample.labels == labels]
    assert failed.value == 1
