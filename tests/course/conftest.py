"""Fixtures for the tests of the course."""

import sys

import pytest

from hraftd.course.marking.marker import Marker
from hraftd.course.program import Program


@pytest.fixture
def marker_of(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])

    def marker(source, step, seed=0):
        (file := tmp_path / "raft.py").write_text(source, "utf-8")
        return Marker(Program(file), step, seed)

    return marker
