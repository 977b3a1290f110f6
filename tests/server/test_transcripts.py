"""Transcripts of servers and their clients, in the format of ``tests/scenarios``."""

from __future__ import annotations

from pathlib import Path

import pytest

from hraftd.server import preloading
from tests.scenarios.script import check

HERE = Path(__file__).parent


@pytest.mark.parametrize("name", sorted(path.name for path in HERE.glob("*.txt")))
def test_transcript_matches_the_actual_output(
    name: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Snapshots are restored from the disk, so that a slow read can hold a restore up.
    monkeypatch.setattr(preloading, "MAX_QUEUED_BYTES", 0)
    check(HERE / name, request)
