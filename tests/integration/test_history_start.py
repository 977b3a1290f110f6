"""The previous release and this one each take over after the other's import."""

import json
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from typing import TYPE_CHECKING

import pytest

from hraftd.node.kv.snapshot_header import BUMP_FORMAT
from tests.integration.mixed_members import Members
from tests.tools.disks import reload
from tests.tools.nodes import until_caught_up
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release


def attempt(node: NodeProcess, key: str, since: int) -> int:
    """Return the status of a write, once a leader has decided on it."""

    def decided() -> int | None:
        headers = {"Idempotency-Key": key, "Hraftd-Since": str(since)}
        with closing(HTTPConnection(node.http, timeout=DEADLINE)) as connection:
            connection.request("POST", "/key?forward", json.dumps({key: ""}), headers)
            status = connection.getresponse().status
        return status if status < 500 else None

    return until(decided, f"{node.id} decides on {key}")


@pytest.mark.parametrize("importers", ["b", "ab"])
@pytest.mark.parametrize("bump", [0, 10**9])
def test_import_survives_a_rollback_and_an_upgrade(
    processes: ProcessCluster, released: Path, importers: str, bump: int
) -> None:
    """:param importers: the members that import with the older release."""
    members = Members(processes, released)
    nodes, revision = members.nodes, 100
    members.import_snapshot(revision, bump)
    highest, version = revision + bump, released.parent.name
    for older in (importers, "ab", "a", ""):
        index = members.start(older)
        assert index > highest
        highest = index
        until_caught_up(nodes)
        for node in nodes:
            assert (node.status()["version"] == version) == (node.id in older)
            key = {"key": b64encode(b"k").decode()}
            [found] = node.ask("POST", "/v3/kv/range", key).content["kvs"]
            assert int(found["mod_revision"]) == revision
            assert attempt(node, "late", revision - 1) == 409
        # Nobody asks for a snapshot, and the nodes get no time to stop.
        for node in nodes:
            node.kill()
    processes.assert_no_alarm()


def test_previous_release_completes_a_bumped_import_that_has_had_no_leader(
    processes: ProcessCluster, released: Path
) -> None:
    members = Members(processes, released)
    revision, bump = 100, 10**9
    members.import_snapshot(revision, bump)
    for node in members.nodes:
        node.start()
        node.kill()
        assert reload(node.data_dir, node.id).pieces[0][0] == BUMP_FORMAT
    assert members.start("a") > revision + bump
    until_caught_up(members.nodes)
    [start] = {node.status()["history_start"] for node in members.nodes}
    assert start > revision + bump
    processes.assert_no_alarm()
