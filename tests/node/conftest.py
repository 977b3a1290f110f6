"""Fixtures for the tests of a node's parts."""

import pytest

from hraftd.node.logs import log_writer
from tests.tools.processes import DEADLINE


@pytest.fixture
def patient_log_writer(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, the log's thread may not even start within the usual wait."""
    monkeypatch.setattr(log_writer, "WAIT_SECONDS", DEADLINE)
