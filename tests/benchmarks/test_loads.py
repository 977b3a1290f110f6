"""The loads against real nodes: every request succeeds, and failures are noticed."""

import shutil
from typing import TYPE_CHECKING

import pytest
from attrs import evolve

from benchmarks.load import Load
from benchmarks.loads import MEASUREMENTS
from benchmarks.measurements import Setting, Trial
from benchmarks.requests import Keys, Kind, Workload
from benchmarks.systems.hraftd import Features, Hraftd
from benchmarks.wrk import INSTALL

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(shutil.which("wrk") is None, reason=INSTALL),
]


@pytest.mark.parametrize(
    "name",
    ["put-ttl", "put-if-absent", "delete", "txn", "put-forwarded", "list", "tls"],
)
def test_every_request_succeeds_after_the_warm_up(tmp_path: Path, name: str) -> None:
    """The warm-up consumes keys, so this needs fresh keys and a refilled store."""
    load = MEASUREMENTS[name]
    assert isinstance(load, Load)
    setting = Setting(nodes=2 if load.at_follower else 1)
    small = evolve(load, baseline=None, setting=setting)
    [turn] = small.measure([Hraftd()], Trial(1, tmp_path))
    assert turn.figures["rate"] > 0 == turn.figures["errors"]
    assert 0 < turn.figures["p50_ms"] <= turn.figures["p99_ms"]
    assert turn.figures["node_cpu_us"] > 0


def test_requests_that_have_no_effect_count_as_failures(tmp_path: Path) -> None:
    """All of these except the last get status 200."""
    system = Hraftd()
    with Setting(nodes=1, keys=9).cluster(system, Trial(1, tmp_path)) as cluster:
        port = cluster.until_led().http
        present, absent = Keys(9), Keys(10, first=100)
        for kind, keys in (
            (Kind.DELETE, absent),
            (Kind.TRANSACTION, absent),
            (Kind.LIST, present),
            (Kind.CREATE, present),
        ):
            result = system.run_load(port, Workload(kind, 4, 1, keys, "x"))
            assert result.good == 0 < result.bad, kind


def test_secure_benchmark_cluster_requires_login_and_keeps_an_audit_log(
    tmp_path: Path,
) -> None:
    system = Hraftd(features=Features(tls=True, user=True, audit_log=True))
    with Setting(nodes=1).cluster(system, Trial(1, tmp_path)) as cluster:
        leader = cluster.until_led()
        result = Hraftd().run_load(leader.http, Workload(Kind.PUT, 4, 1, Keys(9), "x"))
        assert result.good == 0 < result.bad
        assert "benchmark" in (leader.child.directory / "audit.log").read_text()
