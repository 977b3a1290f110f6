"""Fixtures for the tests of the course."""

import sys

import pytest

from hraftd.course.marking.examiner import Examiner
from hraftd.course.program import Program


@pytest.fixture
def examiner_of(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])

    def examiner(source, step, seed=0):
        (file := tmp_path / "raft.py").write_text(source, "utf-8")
        return Examiner(Program(file), step, seed)

    return examiner
