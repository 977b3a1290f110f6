"""
The alerts in ``conf/hraftd.rules.yml`` fire when they should, and only then.

``promtool``, from Debian's ``prometheus`` package, evaluates them on the metrics of
real clusters (:mod:`tests.project.record_metrics`), and on invented ones.
``tests/web/test_metrics.py`` checks that the metrics exist.
"""

import re
import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
import yaml

from tests.project.record_metrics import SCENARIOS, load

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

RULES = Path(__file__).parents[2] / "conf" / "hraftd.rules.yml"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not RULES.exists(), reason="needs the checkout"),
    pytest.mark.skipif(
        not shutil.which("promtool"), reason="in Debian: apt install prometheus"
    ),
]

#: The alerts that fire at any time during each recording.
RECORDED = {
    "idle_node": [],
    "small_cluster": [],
    "large_cluster": [],
    "rolling_restart": [],
    "dead_follower": [
        "HraftdNodeDown",
        "HraftdMemberGone",
        "HraftdMemberLags",
        "HraftdToleratesNoFailure",
    ],
    "lost_majority": [
        "HraftdNodeDown",
        "HraftdNoLeader",
        "HraftdKnowsNoLeader",
        "HraftdRequestsFail",
    ],
    "crashing_node": ["HraftdRestarts"],
    "restless_leadership": ["HraftdLeaderChanges"],
    "full_quota": ["HraftdQuotaNearlyFull", "HraftdQuotaFull"],
    "full_disk": ["HraftdLogIsNotShortened", "HraftdDiskFull"],
    "slow_disk": ["HraftdSlowDisk", "HraftdDiskHangs"],
}

#: How each invented case differs from :data:`HEALTHY` over 40 minutes, and which alerts
#: fire at the end. Prometheus records ``stale`` for all metrics of a node that does not
#: respond.
CASES = {
    "nothing is wrong": ({}, []),
    "watchers near their share of the descriptors": (
        {
            "process_open_fds{job='hraftd', instance='a'}": "640x40",
            "process_max_fds{job='hraftd', instance='a'}": "1024x40",
        },
        ["HraftdFilesRunOut"],
    ),
    "watchers near their own limit": (
        {
            "hraftd_http_connections{instance='a'}": "46000x40",
            "hraftd_watchers{instance='a'}": "46000x40",
        },
        ["HraftdFilesRunOut"],
    ),
    "many watchers share a few connections": (
        {
            "hraftd_http_connections{instance='a'}": "100x40",
            "hraftd_watchers{instance='a'}": "46000x40",
        },
        [],
    ),
    "the leader is down": (
        {
            "up{job='hraftd', instance='a'}": "1x35 0x5",
            "hraftd_role{job='hraftd', instance='a', role='leader'}": "1x35 stale",
        },
        ["HraftdNoLeader", "HraftdNodeDown"],
    ),
    "all nodes are down": (
        {
            "up{job='hraftd', instance='a'}": "1x35 0x5",
            "up{job='hraftd', instance='b'}": "1x35 0x5",
            "hraftd_role{job='hraftd', instance='a', role='leader'}": "1x35 stale",
            "hraftd_role{job='hraftd', instance='b', role='leader'}": "0x35 stale",
        },
        ["HraftdNoLeader", "HraftdNodeDown"],
    ),
    "the nodes are not in the settings any more": (
        {
            "up{job='hraftd', instance='a'}": "1x30 stale",
            "up{job='hraftd', instance='b'}": "1x30 stale",
            "hraftd_role{job='hraftd', instance='a', role='leader'}": "1x30 stale",
            "hraftd_role{job='hraftd', instance='b', role='leader'}": "0x30 stale",
        },
        ["HraftdNotCollected"],
    ),
    "a node cannot start": (
        {
            "up{job='hraftd', instance='b'}": "1x30 0 1 0 1 0 1 0 1 0 1",
            "process_start_time_seconds{job='hraftd', instance='b'}": (
                "1x30 stale 2 stale 3 stale 4 stale 5 stale 6"
            ),
        },
        ["HraftdRestarts"],
    ),
    "a second cluster has formed": (
        {"hraftd_other_clusters{instance='a'}": "0x35 1x5"},
        ["HraftdSecondCluster"],
    ),
    "the second cluster is gone": (
        {"hraftd_other_clusters{instance='a'}": "1x35 0x5"},
        [],
    ),
    "the first fault": (
        {"hraftd_http_requests_total{status='500', instance='a'}": "_x35 1x5"},
        ["HraftdFaults"],
    ),
    "a fault of long ago": (
        {"hraftd_http_requests_total{status='500', instance='a'}": "_x5 1x35"},
        [],
    ),
    "a node is always busy with the next snapshot": (
        {
            "hraftd_snapshot_due{instance='a'}": "1x40",
            "hraftd_snapshot_index{instance='a'}": "0+9000x40",
        },
        [],
    ),
    "a disk is nearly full": (
        {
            "node_filesystem_avail_bytes{mountpoint='/var', instance='a:9100'}": "9x40",
            "node_filesystem_size_bytes{mountpoint='/var', instance='a:9100'}": "99x40",
        },
        ["HraftdDiskFills"],
    ),
    "a disk is nearly full, and the addresses are in IPv6": (
        {
            "up{job='hraftd', instance='[::1]:11000'}": "1x40",
            "node_filesystem_avail_bytes{mountpoint='/', instance='[::1]:9'}": "9x40",
            "node_filesystem_size_bytes{mountpoint='/', instance='[::1]:9'}": "99x40",
        },
        ["HraftdDiskFills"],
    ),
    "a disk is nearly full on a machine without hraftd": (
        {
            "up{job='node', instance='ab:9100'}": "1x40",
            "node_filesystem_avail_bytes{mountpoint='/', instance='ab:9100'}": "9x40",
            "node_filesystem_size_bytes{mountpoint='/', instance='ab:9100'}": "99x40",
        },
        [],
    ),
    "a member lags by a few large entries": (
        {
            "hraftd_peer_lag_entries{instance='a', peer='b'}": "300x40",
            "hraftd_peer_lag_seconds{instance='a', peer='b'}": "20x40",
            "hraftd_peer_linked{instance='a', peer='b'}": "1x40",
        },
        ["HraftdMemberLags"],
    ),
    "a member is gone": (
        {
            "hraftd_peer_linked{instance='a', peer='c'}": "0x40",
            "hraftd_failures_tolerated{instance='a'}": "0x40",
            "hraftd_members{instance='a', suffrage='voter'}": "3x40",
        },
        ["HraftdMemberGone", "HraftdToleratesNoFailure"],
    ),
    "a link lets no entries through": (
        {
            "hraftd_slow_seconds{instance='a', part='link', member='b'}": "_x35 9x5",
            "hraftd_staleness_seconds{instance='b'}": "0x35 60x5",
            "hraftd_has_leader{instance='b'}": "1x40",
            "hraftd_leaderships_given_up_total{instance='a'}": "0x38 1x2",
        },
        ["HraftdSlowLink", "HraftdStaleNode", "HraftdLeaderGaveUp"],
    ),
    "each figure is beyond its limit": (
        {
            "hraftd_has_leader{instance='a'}": "0x40",
            "hraftd_leader_changes_total{instance='a'}": "0+1x40",
            "hraftd_peer_lag_entries{instance='a', peer='c'}": "20000x40",
            "hraftd_sync_duration_seconds_bucket{instance='a', le='0.2'}": "0x40",
            "hraftd_sync_duration_seconds_bucket{instance='a', le='+Inf'}": "0+9x40",
            "hraftd_sync_under_way_seconds{instance='a'}": "9x40",
            "hraftd_snapshot_due{instance='a'}": "1x40",
            "hraftd_snapshot_index{instance='a'}": "9x40",
            "hraftd_output_waiting{instance='a'}": "9x40",
            "hraftd_proposals_pending{instance='a'}": "9000x40",
            "hraftd_requests_shed_total{instance='a'}": "0+900x40",
            "hraftd_http_requests_total{status='503', instance='a'}": "0+9x40",
            "hraftd_data_bytes{instance='a'}": "99x40",
            "hraftd_quota_bytes{instance='a'}": "100x40",
            "hraftd_quota_full{instance='a'}": "1x40",
            "hraftd_disk_full{instance='a'}": "1x40",
            "hraftd_outvoted{instance='a'}": "1x40",
            "hraftd_replicas_disputed{instance='a'}": "1x40",
            "process_open_fds{job='hraftd', instance='a'}": "90x40",
            "process_max_fds{job='hraftd', instance='a'}": "100x40",
            "hraftd_certificate_expires_seconds{instance='a'}": "86400x40",
            "hraftd_credentials_checksum{instance='a'}": "1x40",
            "hraftd_credentials_checksum{instance='b'}": "2x40",
            "hraftd_security_outdated{instance='a'}": "1x40",
        },
        [
            "HraftdKnowsNoLeader",
            "HraftdLeaderChanges",
            "HraftdMemberLags",
            "HraftdSlowDisk",
            "HraftdDiskHangs",
            "HraftdLogIsNotShortened",
            "HraftdWritesWait",
            "HraftdOverloaded",
            "HraftdResponsesWait",
            "HraftdRequestsFail",
            "HraftdQuotaNearlyFull",
            "HraftdQuotaFull",
            "HraftdDiskFull",
            "HraftdReplicaOutvoted",
            "HraftdReplicasDisputed",
            "HraftdFilesRunOut",
            "HraftdCertificateExpires",
            "HraftdCredentialsDiffer",
            "HraftdSecurityOutdated",
        ],
    ),
}

HEALTHY = {
    "up{job='hraftd', instance='a'}": "1x40",
    "up{job='hraftd', instance='b'}": "1x40",
    "hraftd_role{job='hraftd', instance='a', role='leader'}": "1x40",
    "hraftd_role{job='hraftd', instance='b', role='leader'}": "0x40",
}


def test_each_scenario_fires_exactly_the_expected_alerts(tmp_path: Path) -> None:
    """Every alert is covered by at least one case."""
    fired = {alert for _, firing in CASES.values() for alert in firing}
    assert fired == set(re.findall("alert: (.*)", RULES.read_text("utf-8")))
    firing_now = "ALERTS{alertstate='firing'}"
    tests = [
        promtool_test(name, HEALTHY | changed, 60, firing_now, 40, firing)
        for name, (changed, firing) in CASES.items()
    ]
    run_tests(tests, "1m", tmp_path)


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_real_cluster_fires_exactly_the_expected_alerts(
    scenario: str, tmp_path: Path
) -> None:
    recording = load(scenario)
    metrics = set(re.findall(r"\w+", RULES.read_text("utf-8")))
    # The counters of unused routes are all 0, and would take most of promtool's time.
    routes = {route_of(name) for name, values in recording.items() if any(values)}
    series = {
        name: " ".join("stale" if value is None else f"{value:f}" for value in values)
        for name, values in recording.items()
        if name.partition("{")[0] in metrics and route_of(name) in routes
    }
    last = max(map(len, recording.values())) - 1
    ever_fired = "count_over_time(ALERTS{alertstate='firing'}[1d])"
    test = promtool_test(scenario, series, 15, ever_fired, last, RECORDED[scenario])
    run_tests([test], "15s", tmp_path)


def route_of(series: str) -> str | None:
    found = re.search(r'route="(.*?)"', series)
    return found[1] if found else None


def test_recordings_have_every_metric_that_an_alert_uses() -> None:
    """Otherwise that alert would be silent on any recording; record them again."""
    recorded = {name.partition("{")[0] for each in SCENARIOS for name in load(each)}
    used = set(re.findall(r"\b(?:hraftd|process)_\w+", RULES.read_text("utf-8")))
    # Only secure nodes have these.
    assert used - recorded == {
        "hraftd_certificate_expires_seconds",
        "hraftd_credentials_checksum",
        "hraftd_security_outdated",
    }


def promtool_test(
    name: str,
    series: Mapping[str, str],
    interval: int,
    query: str,
    scrape: int,
    alerts: Sequence[str],
) -> dict[str, object]:
    """Return a test that a query finds exactly these alerts at the given scrape."""
    return {
        "name": name,
        "interval": f"{interval}s",
        "input_series": [
            {"series": each, "values": values} for each, values in series.items()
        ],
        "promql_expr_test": [
            {
                "expr": f"group by (alertname) ({query})",
                "eval_time": f"{scrape * interval}s",
                "exp_samples": [
                    {"labels": f'{{alertname="{alert}"}}', "value": 1}
                    for alert in alerts
                ],
            }
        ],
    }


def run_tests(tests: Sequence[object], interval: str, directory: Path) -> None:
    file = directory / "tests.yml"
    content = {"rule_files": [str(RULES)], "evaluation_interval": interval}
    file.write_text(yaml.safe_dump({**content, "tests": tests}))
    promtool("test", "rules", str(file))


def test_sample_prometheus_configuration_is_valid() -> None:
    """``conf/prometheus.yml`` also loads the alerts."""
    promtool("check", "config", str(RULES.with_name("prometheus.yml")))


def promtool(*arguments: str) -> None:
    ran = subprocess.run(["promtool", *arguments], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
