"""
The revisions, compactions and leases of etcd that a released version has stored.

``make_revisions.py`` says how the data was made, and what is in it.
"""

import json
import shutil
from pathlib import Path

import pytest

from hraftd.node.kv.codec import decode_command
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.layout import KEYS
from tests.integration.releases import before
from tests.released.stored import (
    chunks_of,
    commands_of,
    expected,
    load,
    node,
    start,
    unwrapped,
)
from tests.tools.disks import reload
from tests.tools.etcd_json import call, encoded, prefix

__all__ = ["node"]

ARCHIVES = sorted(Path(__file__).parent.glob("*/revisions.zip"))


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.parent.name)
def data(request, tmp_path):
    """Return a folder with all the data that a version left."""
    shutil.unpack_archive(request.param, tmp_path / "data")
    return tmp_path / "data"


def test_archive_has_the_record_of_revisions_and_the_marker_files(data):
    assert chunks_of(data / "log") == []
    assert b"\0etcd revisions 1\n" in b"".join(chunks_of(data / "snapshot"))
    for marker in "quota", "revisions":
        assert (data / "snapshot" / f"hraftd.sqlite3-{marker}").exists()


@pytest.mark.parametrize(
    "data",
    [archive for archive in ARCHIVES if archive.parent.name not in before("1.2.0")],
    ids=lambda archive: archive.parent.name,
    indirect=True,
)
def test_log_has_an_entry_that_several_puts_share(data):
    commands = map(decode_command, map(unwrapped, commands_of(data / "log").values()))
    [batch] = [each for each in commands if isinstance(each, EtcdBatch)]
    assert {each.put.key for each in batch.commands} == {
        b"app/shared/%d" % number for number in range(3)
    }


@pytest.mark.parametrize(
    "data",
    [archive for archive in ARCHIVES if archive.parent.name not in before("1.3.0")],
    ids=lambda archive: archive.parent.name,
    indirect=True,
)
def test_bumped_import_jumps_to_the_same_index_as_in_its_release(data):
    """Each member computes the jump by itself, so all releases have to agree."""
    chunks, seen = reload(data / "imported", "a").pieces, expected(data / "imported")
    assert chunks[0][0] == 7
    store = load(chunks)
    assert store.apply_no_op(seen["index"], seen["term"])
    assert store.history_start == seen["start"]
    assert store.get(f"{KEYS}k").index == 100


@pytest.mark.slow
@pytest.mark.parametrize("name", ["log", "snapshot"])
def test_node_keeps_the_revision_the_compaction_and_a_negative_lease(node, data, name):
    seen = json.loads((data / "expected.json").read_text("utf-8"))
    (data / name).rename(node.data_dir)
    start(node)

    found = call(node, "kv/range", prefix("app/"))
    assert found["kvs"] == seen["etcd"]
    assert found["header"]["revision"] == seen["revision"]

    again = encoded({"revision": seen["compacted"]})
    assert "compacted" in node.ask("POST", "/v3/kv/compaction", again).content["error"]

    call(node, "lease/revoke", {"ID": seen["lease"]})
    left = call(node, "kv/range", prefix("app/"))["kvs"]
    assert left == [each for each in seen["etcd"] if each["key"] != "app/leased"]
