"""Short runs with faults: about fifteen seconds each."""

import sys
from typing import TYPE_CHECKING

import pytest

from tests.faults.durations import SECONDS
from tests.tools.seeds import SEED

from .kinds import KINDS, why_not
from .run import Plan, run_plan

if TYPE_CHECKING:
    from pathlib import Path


#: The fault kinds and the number of nodes for each run.
RUNS = {
    "kill": (["killed"], 3),
    "pause": (["frozen", "handed_over"], 3),
    "partition": (["parted", "one_way", "bridged"], 5),
    "wire": (["slowed", "torn"], 3),
    "disk": (["filled"], 3),
    "clock": (["jumped"], 3),
    "change": (["removed", "restarted"], 3),
    "all": ([kind for kind in KINDS if kind != "jumped"], 3),
    "slow": (["slow_disk", "throttled"], 3),
    "hung": (["hung_disk"], 3),
}


pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(
        sys.platform == "win32", reason="needs SIGSTOP, which Windows lacks"
    ),
]


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.every_change) if name == "all" else name
        for name in RUNS
    ],
)
def test_history_is_linearizable_and_nodes_converge_after_faults(
    name: str, tmp_path: Path
) -> None:
    """
    Every write that got a 200 is present, and no declined write is (redisraft 14, 28,
    44).
    """
    kinds, nodes = RUNS[name]
    missing = {kind: why for kind in kinds if (why := why_not(kind)) is not None}
    can = [kind for kind in kinds if kind not in missing]
    if not can:
        pytest.skip(f"{name} {next(iter(missing.values()))}")
    plan = Plan(SEED + list(RUNS).index(name), can, nodes, SECONDS)
    # pytest shows this output if the test fails.
    print(f"the nodes' logs are in {tmp_path}; to try again: {plan}")
    report = run_plan(plan, tmp_path)
    print(report)
    assert report.faults
    # Otherwise too little happened during the faults to prove anything.
    assert report.operations > 50
