"""The arithmetic and the reporting of the slow-disk and distance scenarios."""

import json
import math
from typing import TYPE_CHECKING

import pytest

from benchmarks.measurements import Trial
from benchmarks.open_loop import Sample, longest_gap, percentile, poisson_schedule
from benchmarks.relay_server import Link, Shaper
from benchmarks.scenario import Scenario
from benchmarks.systems import SYSTEMS
from benchmarks.tables import tables
from tests.benchmarks.results import results, turn

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.systems.cluster import System

FAILED = math.inf


def test_the_schedule_is_repeatable_and_has_the_requested_rate() -> None:
    schedule = poisson_schedule(1000, 4)
    assert schedule == poisson_schedule(1000, 4) == sorted(schedule)
    assert len(schedule) == pytest.approx(4000, rel=0.05)
    assert schedule[-1] < 4


def test_percentiles_treat_failed_requests_as_infinitely_slow() -> None:
    samples = [Sample(0, latency) for latency in (FAILED, FAILED, *range(1, 99))]
    assert percentile(samples, 50) == 50
    assert percentile(samples, 98) == 98
    assert percentile(samples, 99) == math.inf


@pytest.mark.parametrize(
    ("requests", "gap"),
    [
        pytest.param([(0, 1), (1, FAILED), (4, 1), (5, 1)], 4, id="in the middle"),
        pytest.param([(0, FAILED), (2, 1), (3, 1)], 3, id="at the start"),
        pytest.param([(0, 4), (1, 1)], 2, id="responses out of order"),
        pytest.param([(0, 3), (4, FAILED)], 3, id="only the last request fails"),
        pytest.param([(0, 1), (9, FAILED)], math.inf, id="writes never resume"),
        pytest.param([(1, FAILED)], math.inf, id="nothing succeeds"),
    ],
)
def test_longest_gap_is_the_longest_time_without_a_successful_request(
    requests: list[tuple[float, float]], gap: float
) -> None:
    assert longest_gap([Sample(*request) for request in requests]) == gap


def test_link_without_a_bandwidth_limit_delays_data_by_half_a_round_trip() -> None:
    data = bytes(100_000)
    assert list(Shaper().schedule(Link(500), data, 7)) == [(7.25, data)]


def test_bandwidth_limited_link_queues_data_and_allows_no_bursts() -> None:
    shaper, link = Shaper(), Link(500, mbit_per_second=1)
    one_second = bytes(range(250)) * 500

    packets = list(shaper.schedule(link, one_second, 0))
    assert b"".join(packet for _, packet in packets) == one_second
    assert packets[0][0] < 0.3

    def last_delivery(data: bytes, now: float) -> float:
        return max(due for due, _ in shaper.schedule(link, data, now))

    assert last_delivery(one_second, 0.5) == pytest.approx(2.25)
    assert last_delivery(b"", 0.5) == pytest.approx(2.25)
    assert last_delivery(one_second, 10) == pytest.approx(11.25)


def test_outage_that_never_ends_is_stored_in_json_as_the_string_never(
    tmp_path: Path,
) -> None:
    class Endless(Scenario):
        def run(self, system: System, trial: Trial) -> dict[str, float]:
            return {"outage_s": math.inf, "elections": 2}

    [only] = Endless("", "", ()).measure([SYSTEMS["hraftd"]], Trial(1, tmp_path))
    assert json.dumps(only.figures) == '{"outage_s": "never", "elections": 2}'


def test_scenario_table_has_one_column_per_system() -> None:
    found = results(
        turn("disk-hung", "hraftd", outage_s="never"),
        turn("disk-hung", "etcd", 1, outage_s=1.5),
        turn("disk-hung", "etcd", 2, outage_s="never"),
        turn("disk-hung", "etcd", 3, outage_s=2.5),
    )
    head, row = tables(found)[-1].rows
    assert list(head[2:]) == ["hraftd", "etcd"]
    assert list(row[2:]) == ["never", "2.50 (1.50 to never)"]


def test_failover_table_shows_the_median_and_range_of_the_failover_times() -> None:
    [table] = tables(results(turn("failover", "hraftd", failover_s=[0.5, 0.9, 0.7])))
    assert table.rows[1][2] == "0.70 (0.50 to 0.90)"
