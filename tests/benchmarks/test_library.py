"""The library scenario: its figures, its check of the counter, and its table."""

from itertools import count
from typing import TYPE_CHECKING

import pytest

from benchmarks.library import TUNED, CounterCluster
from benchmarks.library_node import time_calls
from benchmarks.loads import MEASUREMENTS
from benchmarks.measurements import Trial
from benchmarks.systems import SYSTEMS
from benchmarks.tables import library_table
from tests.benchmarks.results import results, turn

if TYPE_CHECKING:
    from pathlib import Path


RATES = {"hraftd": 900.0, "pysyncobj": 100.0, TUNED: 1000.0}


def test_failed_calls_count_as_errors_and_not_towards_the_rate() -> None:
    numbers = count()

    def call() -> None:
        if next(numbers) % 2:
            raise TimeoutError

    figures = time_calls(call, (TimeoutError,), callers=1, seconds=0.1)
    assert figures["calls"] + figures["errors"] == next(numbers)
    assert figures["calls"] - figures["errors"] in (0, 1)
    assert figures["rate"] <= figures["calls"] / 0.1


def test_library_table_compares_the_per_round_speedup_with_its_target() -> None:
    rates = {"hraftd": (600, 1800), "pysyncobj": (100, 200), TUNED: (1200, 1800)}
    run = results(
        *(
            turn("library-leader-32", name, number, rate=float(rate), p50_ms=2.0)
            for name, both in rates.items()
            for number, rate in enumerate(both, 1)
        )
    )
    assert [row[1:] for row in library_table(run).rows[1:]] == [
        ["hraftd", "1,200", "2.00", "-", "-"],
        ["pysyncobj", "150", "2.00", "7.50 (6.00 to 9.00)", "5, met"],
        [TUNED, "1,500", "2.00", "0.75 (0.50 to 1.00)", "1, **missed**"],
    ]


@pytest.mark.release
def test_libraries_are_measured_in_alternating_order_without_errors(
    tmp_path: Path,
) -> None:
    pytest.importorskip("pysyncobj")
    systems = [SYSTEMS["hraftd"], SYSTEMS["pysyncobj"]]
    trial = Trial(1, tmp_path, rounds=2)
    turns = list(MEASUREMENTS["library-follower-1"].measure(systems, trial))
    assert [each.contender for each in turns] == [*RATES, *reversed(RATES)]
    for each in turns:
        assert each.figures["rate"] > 0 == each.figures["errors"]
        assert each.figures["p50_ms"] > 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.release
def test_counter_verification_detects_a_lost_or_duplicated_call(tmp_path: Path) -> None:
    with CounterCluster(tmp_path) as cluster:
        cluster.start(3)
        calls = cluster.call(cluster.until_led(), callers=4, seconds=0.2)["calls"]
        cluster.verify()
        for miscount in (calls - 1, calls + 1):
            cluster.answered = miscount
            with pytest.raises(ValueError, match=f"after {miscount} answered"):
                cluster.verify(seconds=0.2)
        # A call that failed may have run.
        cluster.answered, cluster.failed = calls - 1, 1
        cluster.verify()
