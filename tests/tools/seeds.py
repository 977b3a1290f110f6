"""
The seed of all randomized tests, and the command that explores other seeds.

The seed is fixed, so that a change cannot fail by chance. ``python -m
tests.tools.seeds`` runs the randomized tests with a fresh seed, and ``python -m
tests.tools.seeds SEED`` repeats such a run. Any further arguments go to pytest, and can
select tests.
"""

import os
import re
import subprocess
import sys
from pathlib import Path
from random import SystemRandom

#: Passes the seed to pytest's processes. Nodes refuse unknown ``HRAFTD_`` variables.
VARIABLE = "TEST_SEED"

SEED = int(os.environ.get(VARIABLE, "1"))

_RANDOMIZED = re.compile(r"^from (hypothesis|tests\.tools\.seeds) import", re.MULTILINE)


def randomized_tests() -> list[str]:
    """Return the test files whose cases depend on the seed."""
    files = sorted(Path(__file__).parents[1].rglob("test_*.py"))
    return [str(file) for file in files if _RANDOMIZED.search(file.read_text("utf-8"))]


def fresh_seed() -> int:
    return SystemRandom().randrange(10**9)


def main(arguments: list[str]) -> int:
    """Run the tests with the given seed or a fresh one, and return pytest's status."""
    if arguments and arguments[0].isdecimal():
        seed, *arguments = arguments
    else:
        seed = str(fresh_seed())
    selection = arguments or ["--numprocesses=auto", *randomized_tests()]
    status = subprocess.call(
        [sys.executable, "-m", "pytest", f"--hypothesis-seed={seed}", *selection],
        env={**os.environ, VARIABLE: seed},
    )
    print("To repeat this run: python -m tests.tools.seeds", seed, *arguments)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
