"""Three real nodes under a flood, measured as the benchmarks do."""

import pytest
from attrs import evolve

from benchmarks.loads import MEASUREMENTS
from benchmarks.measurements import Trial
from benchmarks.processes import allow_many_files
from benchmarks.systems.hraftd import Hraftd
from tests.tools.proxies import PROXIES

pytestmark = pytest.mark.slow


def test_flood_costs_no_bystander_its_lease(tmp_path):
    """The flood outlasts the leases' TTL. Other figures depend on the machine."""
    scenario = evolve(MEASUREMENTS["overload-transactions-5"], seconds=12)
    figures = scenario.run(Hraftd(), Trial(1, tmp_path))
    assert figures["lost_leases"] == 0
    assert figures["goodput"] > 0
    assert figures["recovery_s"] < float("inf")


@pytest.mark.release
@pytest.mark.parametrize("route", ["direct", *PROXIES])
def test_flood_of_the_guides_cluster_costs_no_bystander_its_lease(route, tmp_path):
    scenario = evolve(MEASUREMENTS[f"secure-overload-posts-{route}"], seconds=12)
    if missing := scenario.why_missing():
        pytest.skip(missing)
    allow_many_files()
    figures = scenario.run(Hraftd(), Trial(1, tmp_path))
    assert (figures["lost_leases"], figures.get("nodes_out", 0)) == (0, 0)
    assert figures["goodput"] > 0
