"""Repeats runs with different faults; see :mod:`tests.faults`."""

import argparse
import shutil
import sys
import tempfile
import time
from itertools import count
from pathlib import Path
from random import Random, SystemRandom
from traceback import print_exc

from .kinds import KINDS, why_not
from .run import Plan, run_plan


def _plan(seed: int, given: argparse.Namespace, kinds: list[str]) -> Plan:
    """Return the plan for a seed, with a random subset of the fault kinds."""
    rng = Random(seed)
    chosen = [kind for kind in kinds if rng.random() < 0.5] or [rng.choice(kinds)]
    nodes = rng.choice([3, 3, 5])
    return Plan(
        seed,
        kinds if given.kinds else chosen,
        given.nodes or nodes,
        given.run_seconds,
    )


def main() -> int:
    """Run the command; return 1 as soon as a run fails."""
    parser = argparse.ArgumentParser("python -m tests.faults", description=__doc__)
    parser.add_argument(
        "--seconds", type=float, help="keep starting runs for this long"
    )
    parser.add_argument("--runs", type=int, help="the number of runs")
    parser.add_argument(
        "--seed", type=int, help="the first run's seed; later runs count up from it"
    )
    parser.add_argument("--nodes", type=int, help="the cluster size (default: 3 or 5)")
    parser.add_argument(
        "--run-seconds",
        type=float,
        default=25.0,
        help="how long each run injects faults",
    )
    parser.add_argument(
        "--kinds", help=f"a comma-separated list of: {', '.join(KINDS)}"
    )
    given = parser.parse_args()
    if unknown := set((given.kinds or "killed").split(",")) - set(KINDS):
        parser.error(f"unknown fault kinds: {', '.join(sorted(unknown))}")
    if given.seconds is None and given.runs is None:
        given.runs = 1
    kinds = []
    for kind in given.kinds.split(",") if given.kinds else KINDS:
        if (missing := why_not(kind)) is None:
            kinds.append(kind)
        else:
            print(f"skipping {kind}, which {missing}")
    first = SystemRandom().randrange(10**9) if given.seed is None else given.seed
    end = time.monotonic() + (given.seconds or float("inf"))
    for number in count():
        if number == given.runs or time.monotonic() > end:
            print(f"{number} runs passed")
            return 0
        plan = _plan(first + number, given, kinds)
        directory = Path(tempfile.mkdtemp(prefix="hraftd-faults-"))
        print(plan, flush=True)
        try:
            print(f"    {run_plan(plan, directory)}", flush=True)
        except BaseException:
            print_exc()
            print(f"the nodes' logs are in {directory}; to try again:\n{plan}")
            return 1
        # Only the files of a failed run are worth keeping.
        shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
