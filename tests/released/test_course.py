"""
The state that a released version's course has saved must always stay readable.

``make_course.py`` says how the data was made, and what is in it.
"""

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest
from twisted.internet.testing import MemoryReactorClock

from hraftd.course.node import Node
from tests.released.make_course import STATES

ARCHIVES = sorted(Path(__file__).parent.glob("*/course.zip"))


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.parent.name)
def test_students_server_starts_with_the_saved_term_vote_and_log(
    archive: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.unpack_archive(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    nodes = len(list(tmp_path.glob("node*.saved")))
    assert nodes >= 2
    for number, state in enumerate(STATES[:nodes]):
        program = Mock()
        Node(MemoryReactorClock(), program, number, 0).start(lambda _: None)
        *_, saved = program.start.call_args.args
        assert saved == state
        assert saved.snapshot.members >= state.snapshot.members
