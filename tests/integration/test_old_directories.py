"""The machine of a replaced member boots again, with the release that it ran then."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest

from tests.tools.nodes import ask_leader
from tests.tools.processes import until

from .releases import released

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import ProcessCluster

pytestmark = pytest.mark.release

__all__ = ["released"]


@pytest.mark.parametrize("released", ["0.6.0", "0.9.0"], indirect=True)
def test_earlier_release_does_not_vote_for_its_successor_and_is_repaired(
    processes: ProcessCluster, released: Path
) -> None:
    a, b = processes.cluster(2)
    old = processes.start("c", join=[a.http], prefix=[sys.executable, str(released)])
    until(old.is_voter, "c votes")
    old.kill()
    until(lambda: ask_leader([a, b], "DELETE", "/nodes/c").status == 200, "a removal")
    ports = {"http_port": old.http_port, "raft_port": old.raft_port}
    new = processes.start("c", folder="new", join=[a.http, b.http], **ports)
    until(new.is_voter, "its successor votes")
    until(lambda: ask_leader([a, b], "POST", "/key", {"x": "old"}).status == 200, "x")
    a.learns("x", "old")
    a.stop()
    until(lambda: ask_leader([b, new], "POST", "/key", {"x": "new"}).status == 200, "x")
    b.kill()
    new.kill()

    a.start()
    old.start()
    until(lambda: "old data directory" in (a.status()["leaderless"] or ""), "a refuses")
    b.start()
    old.learns("x", "new")
    until(lambda: "loses its vote until it has caught up" in b.log, "c is demoted")
    until(old.is_voter, "c votes again")
    a.learns("x", "new")
