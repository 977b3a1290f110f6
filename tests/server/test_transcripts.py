"""Transcripts of servers and their clients, in the format of ``tests/scenarios``."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.scenarios.script import check

HERE = Path(__file__).parent


@pytest.mark.parametrize("name", sorted(path.name for path in HERE.glob("*.txt")))
def test_transcript_matches_the_actual_output(
    name: str, request: pytest.FixtureRequest
) -> None:
    check(HERE / name, request)
