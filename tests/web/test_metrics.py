"""A node's metrics, and the documents and alerts that refer to them."""

import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from twisted.internet.task import Clock

from hraftd import __version__
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.context import Urls
from hraftd.node.web.monitoring.metrics import ROLES, histogram
from hraftd.server.monitoring.stats import Durations
from tests.project.pages import literals, text_of
from tests.tools.sites import build_gateway, build_site
from tests.web import FakeReplicaChecks, OneNode, ScriptedServer
from tests.web.monitoring import families, our_families, served
from tests.web.secure import SecureNodes

ROOT = Path(__file__).parents[2]

#: The labels that Prometheus adds to every metric.
ADDED = {"job", "instance"}


@pytest.mark.parametrize(
    "page", ["docs/reference/operations.rst", "docs/reference/node.rst"]
)
def test_documented_metrics_are_served(page: str) -> None:
    found = re.findall(r"\bhraftd_[a-z_]+", " ".join(literals(text_of(page))))
    assert found
    assert set(found) <= {name.partition("{")[0] for name in served()}


def test_metric_names_follow_the_prometheus_conventions() -> None:
    """Names use base units, and each metric has a help text."""
    for family in our_families():
        assert re.fullmatch(r"hraftd(_[a-z]+)+", family.name)
        assert not re.search(r"_(ms|milliseconds|kb|mb|percent)\b", family.name)
        assert family.documentation.endswith(".")
        if family.type == "histogram":
            assert family.name.endswith("_seconds")


def test_role_metric_has_one_series_per_role() -> None:
    role = families()["hraftd_role"]
    assert [one.labels["role"] for one in role.samples] == list(ROLES)
    assert sum(one.value for one in role.samples) == 1


def test_member_metric_has_the_version_of_each_connected_member() -> None:
    samples = families()["hraftd_member_info"].samples
    assert {one.labels["member"]: one.labels["version"] for one in samples} == {
        "node0": __version__,
        "node1": "unknown",
        "node2": "unknown",
    }


def test_unacknowledged_bytes_metric_is_reported_per_peer() -> None:
    unanswered = families()["hraftd_peer_unanswered_bytes"]
    assert {one.labels["peer"]: one.value for one in unanswered.samples} == {
        "node1": 1024,
        "node2": 0,
    }


@pytest.mark.parametrize("store", [False, True])
@pytest.mark.parametrize("application", [None, False, True])
def test_dispute_is_reported_for_the_store_or_the_application(
    store: bool, application: bool | None
) -> None:
    server = ScriptedServer(replica_checks=FakeReplicaChecks(is_disputed=store))
    gateway = build_gateway(server, KeyValueStore(), Clock())
    hosted = None if application is None else SimpleNamespace(is_disputed=application)
    gateway.application.attach(hosted, None)
    metrics = build_site(gateway, server, Clock()).metrics
    lines = metrics.exposition("")[1].decode().splitlines()
    assert f"hraftd_replicas_disputed {float(store or bool(application))}" in lines


@pytest.mark.parametrize("load_error", [[], ["cannot read users"]])
@pytest.mark.parametrize("is_file_outdated", [False, True])
def test_security_is_outdated_if_its_files_are_unreadable_or_differ(
    load_error: list[str], is_file_outdated: bool
) -> None:
    nodes = SecureNodes()
    nodes.directory.load_error = load_error
    nodes.directory.is_file_outdated = is_file_outdated
    lines = nodes.nodes[0].site.metrics.exposition("")[1].decode().splitlines()
    expected = float(bool(load_error) or is_file_outdated)
    assert f"hraftd_security_outdated {expected}" in lines
    assert "hraftd_insecure_requests_total 0.0" in lines


def test_certificate_that_a_node_has_signed_itself_reports_its_expiry() -> None:
    node = OneNode(Clock())
    urls = Urls("https", "http", self_signed=SimpleNamespace(seconds_left=60))
    site = build_site(node.gateway, node.server, node.clock, urls=urls)
    assert (
        b"\nhraftd_certificate_expires_seconds 60.0" in site.metrics.exposition("")[1]
    )


def test_histogram_bounds_are_ascending_and_end_with_infinity() -> None:
    durations = Durations()
    durations.record(0.002)
    family = histogram("a_seconds", "A.", ("b",), {("c",): durations})
    bounds = [one.labels["le"] for one in family.samples if "le" in one.labels]
    assert bounds[0] == "0.0001"
    assert bounds[-1] == "+Inf"
    assert [float(bound) for bound in bounds] == sorted(map(float, bounds))


# The sample configuration that operators copy.


def alerts() -> list[dict[str, Any]]:
    text = (ROOT / "conf" / "hraftd.rules.yml").read_text("utf-8")
    [group] = yaml.safe_load(text)["groups"]
    return list(group["rules"])


def unknown_in(expression: str) -> list[str]:
    """Return the metrics and labels in an expression that do not exist."""
    labels: dict[str, set[str]] = {"up": set()}
    for family in families().values():
        if family.type == "gauge":
            # It has no sample while its value is unknown.
            labels[family.name] = set()
        for one in family.samples:
            labels.setdefault(one.name, set()).update(one.labels)
    unknown = []
    for name, _, matchers in re.findall(
        r"\b(up|hraftd_\w+|process_\w+)(\{([^}]*)\})?", expression
    ):
        if name not in labels:
            unknown.append(name)
            continue
        for label in re.findall(r"(\w+)\s*(?:=~|!~|!=|=)", matchers):
            if label not in labels[name] | ADDED:
                unknown.append(f"{name}{{{label}}}")
    return unknown


@pytest.mark.medium
@pytest.mark.parametrize("alert", alerts(), ids=lambda alert: alert["alert"])
def test_alerts_use_only_metrics_that_are_served(alert: dict[str, Any]) -> None:
    """An alert on any other metric would never fire, and nobody would notice."""
    assert unknown_in(alert["expr"]) == []
    assert re.search(r"\bup\b|hraftd_|process_|node_", alert["expr"])
    assert alert["labels"]["severity"] in ("warning", "critical")
    assert alert["annotations"]["summary"]


def test_alert_check_detects_an_unknown_metric_or_label() -> None:
    assert unknown_in("rate(hraftd_nothing_total[5m]) > 1") == ["hraftd_nothing_total"]
    assert unknown_in('hraftd_term{peer="a"}') == ["hraftd_term{peer}"]
    assert unknown_in("hraftd_elections_won > 3") == ["hraftd_elections_won"]


def test_sample_prometheus_config_loads_the_rules_and_scrapes_nodes() -> None:
    text = (ROOT / "conf" / "prometheus.yml").read_text("utf-8")
    settings = yaml.safe_load(text)
    for name in settings["rule_files"]:
        assert (ROOT / "conf" / name).exists()
    [scrape] = settings["scrape_configs"]
    assert scrape["metrics_path"] == "/metrics"
    assert {f'job="{scrape["job_name"]}"'} == {
        found for alert in alerts() for found in re.findall(r'job="\w+"', alert["expr"])
    }
