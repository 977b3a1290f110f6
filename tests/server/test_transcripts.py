"""Transcripts of servers and their clients, in the format of ``tests/scenarios``."""

from pathlib import Path

import pytest

from hraftd.common.tuning import Tuning
from tests.scenarios.script import check

pytestmark = pytest.mark.medium

HERE = Path(__file__).parent


@pytest.mark.parametrize("name", sorted(path.name for path in HERE.glob("*.txt")))
def test_transcript_matches_the_actual_output(
    name: str, request: pytest.FixtureRequest
) -> None:
    # Snapshots are restored from the disk, so that a slow read can hold a restore up.
    check(HERE / name, request, Tuning(preload_bytes=0))
