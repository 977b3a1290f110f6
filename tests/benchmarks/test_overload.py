"""Three real nodes under a flood, measured as the benchmarks do."""

import pytest
from attrs import evolve

from benchmarks.loads import MEASUREMENTS
from benchmarks.measurements import Trial
from benchmarks.systems.hraftd import Hraftd

pytestmark = pytest.mark.slow


def test_flood_costs_no_bystander_its_lease(tmp_path):
    """The flood outlasts the leases' TTL. Other figures depend on the machine."""
    scenario = evolve(MEASUREMENTS["overload-transactions-5"], seconds=12)
    figures = scenario.run(Hraftd(), Trial(1, tmp_path))
    assert figures["lost_leases"] == 0
    assert figures["goodput"] > 0
    assert figures["recovery_s"] < float("inf")
