"""
Error codes keep their names and statuses.

:mod:`tests.web.test_error_codes` and :mod:`tests.web.test_refusals` check which
situation gives which code.
"""

from __future__ import annotations

from pathlib import Path

from hraftd.server.requests.error_codes import ErrorCode


def promised() -> set[tuple[str, int]]:
    """Return each pair of a code and a status in ``error_codes.txt``."""
    text = Path(__file__).with_name("error_codes.txt").read_text("utf-8")
    rows = [line.split() for line in text.splitlines() if not line.startswith("#")]
    return {(code, int(status)) for code, *statuses in rows for status in statuses}


def current() -> set[tuple[str, int]]:
    return {(code.value, status) for code in ErrorCode for status in code.statuses}


def test_no_error_code_is_renamed_or_removed_or_loses_a_status() -> None:
    assert promised() - current() == set()


def test_new_error_codes_are_added_to_the_list() -> None:
    assert current() - promised() == set()
