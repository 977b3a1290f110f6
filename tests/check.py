"""``python -m tests.check`` runs the linter, mypy, and the quick and medium tests."""

import subprocess
import sys
from pathlib import Path

#: Each is the arguments of ``python -m``. The quickest come first.
CHECKS = ("ruff check .", "ruff format --check .", "mypy", "pytest", "pytest -m medium")


def main() -> int:
    """Run the checks until one fails, and return its exit status."""
    root = Path(__file__).parents[1]
    for check in CHECKS:
        print(f"== {check}", flush=True)
        if status := subprocess.call([sys.executable, "-m", *check.split()], cwd=root):
            return status
    return 0


if __name__ == "__main__":
    sys.exit(main())
