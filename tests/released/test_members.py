"""
The records of members and the ``witness`` marker that a released version has stored.

``make_members.py`` says how the data was made, and what is in it.
"""

import json
import shutil
from pathlib import Path

import pytest

from hraftd.common.markers import MarkerFile
from hraftd.node.replica_monitor import _name_of
from tests.released.stored import node, start
from tests.tools.disks import reload
from tests.tools.etcd_json import call

__all__ = ["node"]

ARCHIVES = sorted(Path(__file__).parent.glob("*/members.zip"))


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.parent.name)
def data(request, tmp_path):
    """Return a folder with all the data that a version left."""
    shutil.unpack_archive(request.param, tmp_path / "data")
    return tmp_path / "data"


def test_witness_marker_still_names_the_snapshot(data):
    """Otherwise an upgraded node would take its own snapshot for a copy."""
    snapshot = reload(data / "node0").snapshot
    assert MarkerFile(data / "node0", "witness").read() == _name_of(snapshot)


@pytest.mark.slow
def test_node_keeps_an_added_member_and_refuses_a_removed_one(node, data):
    seen = json.loads((data / "expected.json").read_text("utf-8"))
    (data / "node0").rename(node.data_dir)
    start(node)

    assert seen["unstarted"] in call(node, "cluster/member/list", {})["members"]
    answer = node.ask("POST", "/join", seen["removed"])
    assert answer.status == 409
    assert "etcdctl member add node1" in answer.content["error"]
