"""Turning measurements into ratios, verdicts, tables and a plot."""

import math
import re
from typing import TYPE_CHECKING

import pytest

from benchmarks.headline import headline
from benchmarks.load import BASELINE
from benchmarks.loads import GROUPS
from benchmarks.report import as_rst, as_text, write_report
from benchmarks.results import Results, Summary
from benchmarks.systems.hraftd import OTHER_CHECKOUT
from benchmarks.tables import _faster, number, tables
from tests.benchmarks.results import everything, results, turn

if TYPE_CHECKING:
    from pathlib import Path

LOST_LEASES = "Leases and locks lost in all runs"


def test_ratios_compare_results_from_the_same_round() -> None:
    """A round that is slow for both changes nothing; an incomplete one is ignored."""
    rounds = [(9000, 3000), (900, 300), (4000, 2000), (10, 0)]
    found = results(
        *(turn("post", "hraftd", n, rate=rate) for n, (rate, _) in enumerate(rounds)),
        *(turn("post", "etcd", n, rate=rate) for n, (_, rate) in enumerate(rounds)),
        turn("post", "hraftd", len(rounds), rate=1),
    )
    assert found.ratio("post", "hraftd", "etcd") == Summary(3, 2, 3)
    assert found.ratio("post", "hraftd", "pysyncobj") is None


def test_separate_runs_are_summarized_by_the_median_of_each() -> None:
    """An outlier within a run does not widen the range, but a slow run does."""
    rates_by_run = (1, 20, 900), (30, 30, 30), (10, 10, 900)
    runs = [
        results(
            *(turn("post", "hraftd", n, rate=rate) for n, rate in enumerate(rates)),
            *(turn("post", "etcd", n, rate=10) for n in range(len(rates))),
        )
        for rates in rates_by_run
    ]
    found = Results.combine(runs)
    assert found.summary("post", "hraftd", "rate") == Summary(20, 10, 30)
    assert found.ratio("post", "hraftd", "etcd") == Summary(2, 1, 3)


@pytest.mark.parametrize(
    ("name", "other", "rate", "verdict"),
    [
        ("txn", "etcd", 1001.0, "hraftd"),
        ("txn", "etcd", 999.0, "**etcd**"),
        ("grpc-put-spread", "etcd", 850.0, "0.85, met"),
        ("grpc-put-spread", "etcd", 849.0, "0.85, **missed**"),
        ("txn", BASELINE, 400.0, "0.4, met"),
        ("txn", BASELINE, 399.0, "0.4, **missed**"),
        ("get", OTHER_CHECKOUT, 900.0, "0.9, met"),
        ("single-client", OTHER_CHECKOUT, 899.0, "0.9, **missed**"),
        ("remote-call", OTHER_CHECKOUT, 1.0, "-"),
    ],
)
def test_comparison_row_names_the_faster_system_or_says_if_the_target_is_met(
    name: str, other: str, rate: float, verdict: str
) -> None:
    found = results(turn(name, "hraftd", rate=rate), turn(name, other, rate=1000.0))
    [table] = tables(found)
    assert table.rows[1][-1] == verdict


def test_systems_are_even_if_each_was_faster_in_some_run() -> None:
    assert _faster(Summary(0.93, 0.92, 1.2)) == "even"
    assert _faster(Summary(1.01, 0.68, 1.12)) == "even"


def test_rows_with_proxy_headers_are_not_compared_with_a_plain_request() -> None:
    rates = {"hraftd": 1.0, BASELINE: 2.0}
    [table] = tables(
        results(
            *(
                turn(name, contender, rate=rate)
                for name in ("get-proxy", "get-close")
                for contender, rate in rates.items()
            )
        )
    )
    assert [row[2] for row in table.rows] == ["Share of plain", "-", "0.50"]


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (12345, "12,345"),
        (12345.6, "12,300"),
        (12.34, "12.3"),
        (0.456, "0.46"),
        (math.inf, "never"),
    ],
)
def test_numbers_are_rounded_and_formatted_for_display(value: float, text: str) -> None:
    assert number(value) == text


def test_report_lists_errors_elections_and_skipped_systems() -> None:
    found = results(
        turn("post", "hraftd", 1, rate=1.0, errors=5),
        turn("post", "hraftd", 2, rate=1.0, errors=7),
        turn("post", "etcd", rate=1.0, elections=1),
        problems=["skipped pysyncobj"],
    )
    for text in (as_text(found), as_rst(found)):
        assert "errors in post (hraftd): 12" in text
        assert "elections in post (etcd): 1" in text
        assert "skipped pysyncobj" in text
        assert "no request failed" not in text


@pytest.mark.medium
def test_targets_and_other_checkouts_appear_only_in_the_terminal() -> None:
    run = everything()
    run.record["turns"].append(turn("txn", "hraftd", rate=1.0))
    text, page = as_text(run), as_rst(run)
    for words in "Target", ", met", "missed", "0.3.0", "That version":
        assert words in text
        assert words not in page


@pytest.mark.medium
def test_every_published_measurement_has_a_row() -> None:
    found = tables(everything())
    for table in found:
        assert {len(row) for row in table.rows} == {len(table.rows[0])}
    titles = {row[0] for table in found for row in table.rows}
    titles |= {table.title.lower() for table in found}
    assert {each.title for group in GROUPS.values() for each in group} <= titles


def test_overload_has_one_row_for_each_scenario_that_was_measured() -> None:
    [table] = tables(
        results(
            turn("overload-puts-2", "hraftd", capacity=500.0, lost_leases=0),
            turn("overload-puts-2", "etcd", capacity=700.0, lost_leases=3),
            turn("overload-posts-5", "hraftd", capacity=300.0),
        )
    )
    assert table.title == "Overload: hraftd / etcd"
    head, *rows = table.rows
    columns = [head.index(it) for it in ("Capacity, requests/s", LOST_LEASES)]
    cells = [[row[it] for it in columns] for row in rows]
    assert cells == [["500 / 700", "0 / 3"], ["300", ""]]


def test_lease_that_is_lost_in_only_one_of_three_runs_is_reported() -> None:
    runs = [
        results(turn("overload-puts-2", "hraftd", capacity=500.0, lost_leases=lost))
        for lost in (0, 1, 0)
    ]
    [table] = tables(Results.combine(runs))
    head, row = table.rows
    assert row[head.index(LOST_LEASES)] == "1"


@pytest.mark.parametrize(
    ("worst", "title", "count"),
    [
        ("grpc-txn", "Txn (gRPC)", 6),
        ("txn", "POST /txn", 6),
        ("single-client", "Writes from one client", 5),
    ],
)
def test_readme_table_ends_with_the_worst_row(
    worst: str, title: str, count: int
) -> None:
    run = everything()
    for each in run.record["turns"]:
        if each["contender"] == "etcd":
            each["figures"]["rate"] = 4321.0 if each["measurement"] == worst else 500.0
    *_, table = headline(run).split("\n\n")
    _, header, _, *rows, _ = (re.split("  +", line) for line in table.splitlines())
    assert header == ["Per second", "hraftd", "etcd 3.5.1"]
    assert rows[0] == ["Writes", "1,000", "500"]
    assert rows[-1] == [title, "1,000", "4,300"]
    assert len(rows) == count


def _last_row(run: Results) -> list[str]:
    return re.split("  +", headline(run).splitlines()[-2])


@pytest.mark.parametrize(
    ("name", "figure", "ours", "theirs", "row"),
    [
        (
            "overload-pages-2",
            "capacity",
            600.0,
            1800.0,
            ["Range of 1,000 keys from 24 clients (etcd's API)", "600", "1,800"],
        ),
        (
            "overload-puts-5",
            "goodput",
            5.0,
            20.0,
            ["Puts, 5 times the capacity: answered in time", "50", "200"],
        ),
        (
            "wan-snapshot",
            "catch_up_s",
            1.62,
            0.84,
            ["Snapshot of 100 MB, 80 ms: time to catch up", "1.6 s", "0.84 s"],
        ),
        (
            "disk-hung",
            "outage_s",
            "never",
            2.0,
            ["Leader's disk hangs: longest gap between writes", "never", "2 s"],
        ),
        ("post", "p99_ms", 30.0, 10.0, ["POST /key: p99", "30 ms", "10 ms"]),
    ],
)
def test_worst_row_can_come_from_any_table(
    name: str, figure: str, ours: object, theirs: float, row: list[str]
) -> None:
    run = everything()
    for each in run.record["turns"]:
        figures, is_ours = each["figures"], each["contender"] == "hraftd"
        figures["capacity"] = 1000.0
        # A tenfold difference between two negligible waits is not the worst.
        figures["recovery_s"] = 0.01 if is_ours else 0.001
        if each["measurement"] == name:
            figures[figure] = ours if is_ours else theirs
    assert _last_row(run) == row


def test_worst_row_can_be_that_of_a_python_client() -> None:
    run = everything()
    rates = {"asyncio": 900.0, "aetcd": 3000.0, "http.client": 1.0}
    for client, rate in rates.items():
        run.record["turns"].append(turn("client-get", client, rate=rate))
    assert _last_row(run) == ["Get (asyncio client and aetcd)", "900", "3,000"]


def test_headline_needs_no_figures_for_a_new_scenario_of_overload() -> None:
    run = everything()
    turns = [it for it in run.record["turns"] if it["measurement"] != "overload-puts-5"]
    assert headline(results(*turns)) == headline(run)


def test_readme_does_not_hide_the_worst_overload() -> None:
    run = everything()
    assert "lost none of its clients' leases and locks" in _unwrapped(headline(run))
    for each in run.record["turns"]:
        if each["measurement"] == "overload-posts-5":
            each["figures"] |= {"goodput": 12.0, "lost_leases": 2, "recovery_s": 3.01}
    text = _unwrapped(headline(run))
    assert "(POST of 1,000 keys, 5 times the capacity)" in text
    assert "fell to 12% of the cluster's capacity" in text
    assert "lost 2 of" in text
    assert "within 3.1 s" in text


@pytest.mark.parametrize(
    ("measured_later", "versions"),
    [
        ("post", "hraftd 0.4 and 9.9 on Python 3.15"),
        ("failover", "hraftd 0.4 and 9.9 on Python 3.15"),
        ("overload-puts-5", "hraftd 0.4 and 9.9 on Python 3.15"),
        ("grpc-pages", "hraftd 0.4 on Python 3.15"),
    ],
)
def test_readme_names_the_versions_of_the_rows_that_it_quotes(
    measured_later: str, versions: str
) -> None:
    run = everything()
    facts = {"hraftd": "9.9.0.dev0 (0123abcd)"}
    run.record["updates"] = [{"measurements": [measured_later], "facts": facts}]
    assert f"measured with {versions}." in _unwrapped(headline(run))


def _unwrapped(text: str) -> str:
    return " ".join(text.split())


def test_report_files_are_identical_for_identical_results(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib", reason='pip install ".[bench]"')
    written = []
    for _ in range(2):
        write_report(everything(), tmp_path)
        written.append({file.name: file.read_bytes() for file in tmp_path.iterdir()})
    assert written[0] == written[1]
    assert sorted(written[0]) == ["figures.rst", "requests.svg"]
