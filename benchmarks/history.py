"""
Times the commands for the lasting history, against a single node whose table is full.

::

    python -m benchmarks.history
"""

from __future__ import annotations

from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.commands import RUNS, run, store
from hraftd import Client

#: Three writes of each of these keys are more than the table holds.
_KEYS = 10_000
_KEYS_PER_WRITE = 1000


def main() -> None:
    """Print the time and the memory of each command."""
    with (
        TemporaryDirectory() as name,
        store(Path(name), 0, 0) as address,
        Client(address, timeout=60) as client,
    ):
        client.keep_history("app/")
        for value in "abc":
            for first in range(0, _KEYS, _KEYS_PER_WRITE):
                numbers = range(first, first + _KEYS_PER_WRITE)
                last = client.set_all({f"app/k{it}": value * 20 for it in numbers})
        found = client.history("app/")
        print(f"{len(found.changes)} changes")
        for line in (
            "history app/",
            "history app/k1",
            f"export app/ --at {found.complete_after}",
            f"undo {last} --dry-run",
            "history app/k1 --erase",
        ):
            figures = [
                it for _ in range(RUNS) if (it := run(line, Path(name), address))
            ]
            seconds, megabytes = map(median, zip(*figures, strict=True))
            print(f"{line},{seconds:.1f} s / {megabytes:.0f} MB", flush=True)


if __name__ == "__main__":
    main()
