"""Runs the soak test and reports on it; see :mod:`tests.soak`."""

from __future__ import annotations

import argparse
import asyncio
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import cycle
from pathlib import Path
from random import Random
from traceback import print_exc
from typing import TYPE_CHECKING

from tests import soak
from tests.tools.nodes import Processes
from tests.tools.processes import until

try:
    from .load import Load
except ModuleNotFoundError as error:
    sys.exit(f'{error}: pip install -e ".[test,bench]"')
from .monitor import Monitor, replica, resident_megabytes
from .operations import Operator

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.tools.nodes import Node

#: Seconds between two lines of the report, and between two polls of the nodes.
_REPORT_SECONDS, _POLL_SECONDS = 60.0, 1.0


class Soak:
    """One run. A failed check raises :exc:`AssertionError`."""

    def __init__(self, nodes: Sequence[Node], seed: int) -> None:
        self._nodes = nodes
        self._load = Load([node.http_port for node in nodes], seed)
        self._monitor = Monitor(nodes)
        self._operator = Operator(nodes, self._load, Random(seed))
        self._operations: Counter[str] = Counter()
        self._began = self._reported = time.monotonic()
        #: The totals at the time of the last line.
        self._totals: Counter[str] = Counter()

    def run(self, seconds: float, pause: float) -> None:
        """Run the load and the operations, and then check every node's data."""
        operations = cycle(self._operator.operations)
        with ThreadPoolExecutor() as pool:
            writing = pool.submit(asyncio.run, self._load.run())
            try:
                due = time.monotonic() + pause
                while time.monotonic() < self._began + seconds and not writing.done():
                    if time.monotonic() >= due:
                        operation = next(operations)
                        operation()
                        self._operations[operation.__name__] += 1
                        due = time.monotonic() + pause
                    wait([writing], _POLL_SECONDS)
                    self._check()
                    if time.monotonic() >= self._reported + _REPORT_SECONDS:
                        self._report()
            finally:
                self._load.stopping.set()
            self._report()
            writing.result()
        asyncio.run(self._load.check_every_node())
        self._check()
        # Keys may still expire, so the first comparisons can fail.
        until(self._are_replicas_equal, "the replicas are equal")

    def _check(self) -> None:
        assert not self._load.lost, f"lost a write: {self._load.lost[0]}"
        self._monitor.poll()

    def _are_replicas_equal(self) -> bool:
        first, *others = map(replica, self._nodes)
        return all(other == first for other in others)

    def _report(self) -> None:
        """Print the rates and counts since the last line, and the current sizes."""
        now, totals = time.monotonic(), self._load.writes.copy()
        totals["errors"] = self._load.errors.total() + self._operator.errors.total()
        totals["alarms"] = self._monitor.alarms.total()
        new, seconds = totals - self._totals, now - self._reported
        self._totals, self._reported = totals, now
        memory = (f"{node.id} {resident_megabytes(node)}" for node in self._nodes)
        print(
            f"{now - self._began:5.0f} s: writes/s {new['native'] / seconds:.0f} "
            f"native, {new['gRPC'] / seconds:.0f} gRPC; errors {new['errors']}; "
            f"alarms {new['alarms']}; keys {self._nodes[0].status().get('keys')}; "
            f"MB {', '.join(memory)}",
            flush=True,
        )

    def summarize(self) -> None:
        for title, counts in (
            ("acknowledged writes", self._load.writes),
            ("operations", self._operations),
            ("errors of writers", self._load.errors),
            ("errors of operations", self._operator.errors),
            ("alarms, counted at each poll", self._monitor.alarms),
        ):
            print(f"{title}: {counts.total()}")
            for name, number in counts.most_common():
                print(f"{number:11} {name}")
        print(f"lost writes: {len(set(self._load.lost))}")


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(
        "python -m tests.soak",
        description=soak.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seconds", type=float, default=3600, help="(default: 3600)")
    parser.add_argument(
        "--pause", type=float, default=20, help="between operations (default: 20 s)"
    )
    parser.add_argument("--seed", type=int, default=1, help="chooses keys and nodes")
    given = parser.parse_args()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="hraftd-soak-"))
    processes = Processes(directory)
    try:
        # In sessions of their own, the nodes do not get the terminal's Ctrl-C.
        nodes = processes.cluster(3, popen={"start_new_session": True})
        print(f"nodes at {','.join(node.http for node in nodes)}", flush=True)
        run = Soak(nodes, given.seed)
        try:
            run.run(given.seconds, given.pause)
        finally:
            run.summarize()
        processes.assert_no_alarm()
        status, verdict = 0, "passed"
    except KeyboardInterrupt:
        status, verdict = 130, "interrupted before the final check"
    except Exception as error:
        print_exc()
        print(f"FAILED: {error}\nthe nodes' data and logs are in {directory}")
        return 1
    finally:
        processes.end()
    shutil.rmtree(directory)
    print(verdict)
    return status


if __name__ == "__main__":
    sys.exit(main())
