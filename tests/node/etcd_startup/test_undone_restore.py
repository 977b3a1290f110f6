"""A member that is left over from an earlier restore does not undo one silently."""

import shutil
from typing import TYPE_CHECKING
from unittest.mock import patch

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraftd.node.kv.store import KeyValueStore
from tests.etcd_api.etcd_files import database, key_value, log, position, restore
from tests.tools.virtual_cluster import VirtualCluster, host_of

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.medium

MEMBERS = {name: f"http://{host_of(name)}:2380" for name in "abc"}


def start_restored(cluster: VirtualCluster, names: str, **flags: str) -> None:
    for name in names:
        shutil.rmtree(cluster.directory / name, ignore_errors=True)
        data = database(key={position(5): key_value(b"k", 5)})
        restore(cluster.directory / name, data, log(MEMBERS))
    cluster.start(names, **flags)


@pytest.mark.parametrize("snapshot_count", ["1", "1000"])
def test_only_a_restore_that_is_undone_is_reported(
    tmp_path: Path, snapshot_count: str
) -> None:
    cluster = VirtualCluster(tmp_path)
    cluster.flags["snapshot-count"] = snapshot_count
    with capturedLogs() as events:

        def warnings() -> list[str]:
            cluster.wait(1)
            return [it for it in map(formatEvent, events) if "earlier restore" in it]

        for names in ("ab", "c"):
            start_restored(cluster, names)
            cluster.until_published()
        assert not warnings()
        # Without a write, the earlier restore has the same keys. That holds even if
        # its snapshot, like those of 1.1.0, does not say where the history starts.
        cluster.kill("a")
        with patch.object(KeyValueStore, "history_start", None):
            start_restored(cluster, "a")
            cluster.until_published()
            assert not warnings()
        cluster.write("c", "etcd/key/later")
        cluster.kill("a")
        start_restored(cluster, "a")
        assert cluster.has("a", "etcd/key/later")
        [warning] = warnings()
        assert "so a now has its newer keys" in warning

        cluster.kill("a")
        cluster.start("a")
        assert cluster.has("a", "etcd/key/later")
        assert warnings() == [warning]
    cluster.kill("abc")


def test_member_that_merely_missed_the_first_writes_reports_nothing(
    tmp_path: Path,
) -> None:
    cluster = VirtualCluster(tmp_path)
    start_restored(cluster, "c")
    cluster.kill("c")
    start_restored(cluster, "ab")
    cluster.write("a", "etcd/key/later")
    with capturedLogs() as events:
        cluster.start("c")
        assert cluster.has("c", "etcd/key/later")
        cluster.wait(1)
    assert not any("earlier restore" in it for it in map(formatEvent, events))
    cluster.kill("abc")


def test_leftover_minority_blocks_a_restore_until_that_is_repeated(
    tmp_path: Path,
) -> None:
    cluster = VirtualCluster(tmp_path)
    start_restored(cluster, "abc")
    cluster.until_published()
    cluster.write("c", "etcd/key/later")
    cluster.wait(2)
    cluster.kill("ab")
    cluster.wait(2)
    with capturedLogs() as events:
        start_restored(cluster, "ab")
        cluster.wait(10)
        # The operator may be stopping it in order to recover it.
        cluster.kill("c")
        cluster.wait(10)
    lines = [formatEvent(event) for event in events]
    assert not any("leads term" in line for line in lines)
    advised = {line[0] for line in lines if "a new --initial-cluster-token" in line}
    assert advised >= set("abc")
    cluster.kill("ab")
    start_restored(cluster, "ab")
    cluster.wait(10)
    assert not cluster.has("a", "etcd/key/later")
    cluster.kill("ab")
