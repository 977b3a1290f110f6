"""
Measures what the lasting history costs, for the tables in the manual.

The first table has the processor time of three nodes for one ``PUT``, against a cluster
that keeps no history and runs the other checkout, if one is given. The second times the
commands against a single node whose table is full::

    python -m benchmarks.history [OTHER_CHECKOUT]
"""

from __future__ import annotations

import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory

from benchmarks.commands import RUNS, run, store
from benchmarks.plain_reads import Cluster, Load
from benchmarks.processes import ROOT
from hraftd import Client

ROUNDS = 41

#: Three writes of each of these keys are more than the table holds.
_KEYS = 10_000
_KEYS_PER_WRITE = 1000

_PUT = b"PUT /key/%b%%d HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n%b"


def _load(prefix: str, clients: int, requests: int) -> Load:
    name = f"under {prefix}, {clients} clients"
    request = _PUT % (prefix.encode(), b"x" * 100)
    return Load(name, 0, clients, requests, False, request, period=1000)


def measure_writes(other: Path) -> None:
    """Print the cost of writes outside and inside a kept prefix."""
    with ExitStack() as stack:
        ours, theirs = Cluster(stack, ROOT), Cluster(stack, other)
        with Client(ours.address) as client:
            client.keep_history("kept/")
        for prefix in ("other/", "kept/"):
            for load in (_load(prefix, 64, 6400), _load(prefix, 1, 500)):
                pairs = [
                    (ours.measure(load), theirs.measure(load)) for _ in range(ROUNDS)
                ]
                costs = [f"{median(it):.0f} us" for it in zip(*pairs, strict=True)]
                low, middle, high = quantiles(first / second for first, second in pairs)
                ratio = f"{middle:.2f} ({low:.2f} to {high:.2f})"
                print(f'"{load.name}",{",".join(costs)},{ratio}', flush=True)


def measure_commands() -> None:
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
    measure_writes(Path(sys.argv[1]) if sys.argv[1:] else ROOT)
    measure_commands()
