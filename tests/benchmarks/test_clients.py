"""The benchmark of the Python clients, against real nodes."""

from typing import TYPE_CHECKING

import pytest

from benchmarks.clients import aetcd_version, run_client
from benchmarks.loads import MEASUREMENTS
from benchmarks.locks import Handovers
from benchmarks.measurements import Setting, Trial
from benchmarks.systems import SYSTEMS

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.release


@pytest.mark.parametrize(
    "client", ["http.client", "blocking", "asyncio", "Twisted", "aetcd"]
)
def test_client_benchmark_reports_results_only_if_its_requests_succeed(
    tmp_path: Path, client: str
) -> None:
    system = SYSTEMS["etcd" if client == "aetcd" else "hraftd"]
    if system.why_missing() or (client == "aetcd" and aetcd_version() is None):
        pytest.skip("needs etcd and aetcd")
    setting = Setting(nodes=1, keys=1)
    with setting.cluster(system, Trial(1, tmp_path)) as cluster:
        port = cluster.until_led().http
        with pytest.raises(ValueError, match="unexpected response for key"):
            run_client(client, "get", 2, port, 0.1)

        setting.fill(system, cluster, Setting().keys)
        for method in ("set", "get", "local-get"):
            figures = run_client(client, method, 2, port, 0.1)
            assert figures["rate"] > 0 < figures["cpu_us"]


def test_every_single_operation_is_timed_on_both_systems(tmp_path: Path) -> None:
    scenario, systems = MEASUREMENTS["idle"], [SYSTEMS["hraftd"], SYSTEMS["etcd"]]
    if reason := scenario.why_missing() or systems[1].why_missing():
        pytest.skip(reason)
    turns = [*scenario.measure(systems, Trial(1, tmp_path))]
    assert [turn.contender for turn in turns] == ["hraftd", "etcd"]
    for turn in turns:
        assert turn.figures.keys() == scenario.LABELS.keys()
        assert min(turn.figures.values()) > 0


def test_lock_benchmark_drains_its_queue(tmp_path: Path) -> None:
    queue = Handovers("lock", "lock", ("hraftd",), waiters=101)
    turns = queue.measure([SYSTEMS["hraftd"]], Trial(1, tmp_path))
    served = [turn.contender for turn in turns if turn.figures["rate"] > 0]
    assert served == ["hraftd"]
