"""One run of the soak test: the load, the operations, the checks and the report."""

import asyncio
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import cycle
from random import Random
from typing import TYPE_CHECKING

from tests.faults.run import check_log
from tests.tools.processes import until

from .load import Load
from .monitor import Monitor, are_replicas_equal, check_levels_off, resident_megabytes
from .operations import Operator

if TYPE_CHECKING:
    from collections.abc import Sequence
    from concurrent.futures import Future

    from tests.faults.cluster import FaultyCluster

#: Seconds between two lines of the report, and between two polls of the nodes.
_REPORT_SECONDS, _POLL_SECONDS = 60.0, 1.0

#: In a shorter run, the histories may still be filling during the second half.
_LEVEL_SECONDS = 1800.0


class Soak:
    """One run. A failed check raises :exc:`AssertionError`."""

    def __init__(self, cluster: FaultyCluster, seed: int, fault_seconds: float) -> None:
        """:param fault_seconds: how long a node stays down, or an old node runs."""
        self._cluster = cluster
        self._nodes = cluster.nodes
        self._load = Load(self._nodes, seed)
        self._monitor = Monitor(self._nodes)
        self._operator = Operator(
            cluster, self._load, Random(seed), lambda: self._wait(fault_seconds)
        )
        self._writing: Future[None]
        self._operations: Counter[str] = Counter()
        self._began = self._reported = time.monotonic()
        #: The totals at the time of the last line.
        self._totals: Counter[str] = Counter()

    def run(self, seconds: float, pause: float, operations: Sequence[str]) -> None:
        """Run the load and repeat the operations, and then check every node's data."""
        names = cycle(operations)
        with ThreadPoolExecutor() as pool:
            self._writing = pool.submit(asyncio.run, self._load.run())
            try:
                due = time.monotonic() + pause
                while time.monotonic() < self._began + seconds:
                    if time.monotonic() >= due:
                        self._operate(next(names))
                        due = time.monotonic() + pause
                    self._wait(_POLL_SECONDS)
                    self._monitor.poll()
            finally:
                self._load.stopping.set()
            self._report()
            self._writing.result()
        asyncio.run(self._load.check_every_node())
        self._check_writes()
        self._monitor.poll()
        # Keys may still expire, so the first comparisons can fail.
        until(lambda: are_replicas_equal(self._nodes), "the replicas are equal")
        self._cluster.assert_no_alarm()
        for node in self._nodes:
            check_log(node)
        if seconds >= _LEVEL_SECONDS:
            check_levels_off(self._monitor.megabytes)

    def _operate(self, name: str) -> None:
        """Carry out an operation, after which the cluster must recover by itself."""
        self._operations[name] += 1
        getattr(self._operator, name)()

        def has_recovered() -> bool:
            self._wait(_POLL_SECONDS)
            self._monitor.poll()
            return self._cluster.is_healthy()

        until(has_recovered, f"the cluster is healthy after {name}")
        self._load.wait_for_more(100)

    def _wait(self, seconds: float) -> None:
        """Let the load run; fail if a write is lost, and report once a minute."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            if wait([self._writing], _POLL_SECONDS).done:
                # The load ends early only with an exception.
                self._writing.result()
            self._check_writes()
            if time.monotonic() >= self._reported + _REPORT_SECONDS:
                self._report()

    def _check_writes(self) -> None:
        assert not self._load.lost, f"lost a write: {self._load.lost[0]}"

    def _report(self) -> None:
        """Print the rates and counts since the last line, and the current sizes."""
        now, totals = time.monotonic(), self._load.writes.copy()
        totals["errors"] = self._load.errors.total() + self._operator.errors.total()
        totals["alarms"] = self._monitor.alarms.total()
        new, seconds = totals - self._totals, now - self._reported
        self._totals, self._reported = totals, now
        running = (node for node in self._nodes if node.is_running)
        memory = (f"{node.id} {resident_megabytes(node)}" for node in running)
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
