"""The table of the library scenario in the documentation, which a run can replace."""

from __future__ import annotations

import re
from textwrap import fill
from typing import TYPE_CHECKING

from benchmarks.loads import LIBRARY
from benchmarks.tables import library_table

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.results import Results

__all__ = ["update_page"]

_START = ".. Written by python -m benchmarks library --publish: do not edit."
_END = ".. End of the generated figures."

_WIDTH = 100


def _caption(results: Results) -> str:
    record = results.record
    machine, versions = record["machine"], record["versions"]
    failed = sum(
        results.total(calls.name, contender, "errors")
        for calls in LIBRARY
        for contender in results.contenders(calls.name)
    )
    text = (
        f"These figures were measured on {record['date']} with hraftd "
        f"{versions['hraftd']}, Python {machine['Python']} and PySyncObj "
        f"{versions['pysyncobj']}. There were {record['rounds']} rounds, in which each "
        f"cluster ran for {record['seconds']} s, and {failed:,} calls failed. The "
        f"machine had {machine['cores']} {machine['processor']} cores. Disk: "
        f"{machine['disk']}."
    )
    return fill(text, _WIDTH, break_on_hyphens=False)


def update_page(results: Results, page: Path) -> None:
    """
    Replace the table and its caption in the page.

    :raises LookupError: if the run is incomplete, or the page has no such table.
    """
    if problems := results.record["problems"]:
        raise LookupError(problems[0])
    for calls in LIBRARY:
        for contender in calls.systems:
            if contender not in results.contenders(calls.name):
                raise LookupError(f"{calls.name} was not measured on {contender}")
    parts = (_START, _caption(results), library_table(results).as_rst(), _END)
    text, count = re.subn(
        f"{re.escape(_START)}.*?{re.escape(_END)}",
        lambda _: "\n\n".join(parts),
        page.read_text("utf-8"),
        flags=re.DOTALL,
    )
    if count != 1:
        raise LookupError(f"expected one comment {_START!r} in {page}")
    page.write_text(text, "utf-8")
