"""
Advice about a data directory that cannot be used.

``tests/integration/test_full_disks.py`` follows the advice about a full disk.
"""

import shutil
import sys
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from hraftd.storage import database, tables
from hraftd.storage.tables import FORMAT
from tests.storage.histories import read_files, write_files
from tests.tools.disks import FILE, MARK, WAL, change

if TYPE_CHECKING:
    from tests.advice.hosts import Host, Hosts

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("size", [1, 3])
def test_check_the_disk_and_restart_the_node(hosts: Hosts, size: int) -> None:
    nodes = leader, *_ = hosts.cluster("abc"[:size])
    # This fault ends with the process.
    leader.storage._database._file.connection.execute("PRAGMA query_only = ON")
    leader.ask("POST", "/key", {"unknown": "1"})
    assert "could not be written" in leader.refuses("check the disk, then restart")
    leader.start()
    hosts.until_healthy(*nodes)


@pytest.mark.skipif(sys.platform == "win32", reason="open files cannot be moved")
def test_move_a_renamed_directory_back(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    # This interval is measured by the real clock.
    monkeypatch.setattr("hraftd.storage.wal_mark.POLL_SECONDS", 0)
    [node] = hosts.cluster("a")
    moved = node.data_dir.rename(hosts.directory / "moved")
    node.ask("POST", "/key", {"unknown": "1"})
    node.refuses("move its directory back")
    moved.rename(node.data_dir)
    hosts.until_healthy(node.start())


def test_restore_an_intact_copy(hosts: Hosts) -> None:
    [node] = hosts.cluster("a")
    node.kill()
    copy = shutil.copytree(node.data_dir, hosts.directory / "copy")
    for file in node.data_dir.glob(f"{FILE}*"):
        file.write_bytes(b"damaged" * 1000)
    node.start().refuses("restore an intact copy that includes the node's latest")
    shutil.copytree(copy, node.data_dir, dirs_exist_ok=True)
    hosts.until_healthy(node.start())


def kill_and_keep_files(node: Host) -> None:
    """Leave a directory as a real kill does. ``Host.kill`` closes the database."""
    files = read_files(node.data_dir)
    node.kill()
    write_files(node.data_dir, files)


def test_copy_all_files_into_an_empty_directory(hosts: Hosts) -> None:
    """A second pass of copying leaves the write-ahead log of the first one behind."""
    [node] = hosts.cluster("a")
    original, moved = node.data_dir, hosts.directory / "moved"
    shutil.copytree(original, moved)
    hosts.write(node, late="1")
    node.kill()
    node.data_dir = shutil.copytree(original, moved, dirs_exist_ok=True)
    node.start().refuses("copy all of that node's files into an empty directory")
    shutil.rmtree(moved)
    shutil.copytree(original, moved)
    hosts.until_healthy(node.start())
    assert node.ask("GET", "/key/late") == {"late": "1"}
    assert not any("cannot verify" in line for line in node.log)


def test_delete_the_files_that_an_earlier_copy_left(hosts: Hosts) -> None:
    """The manual suggests this if the original directory is gone."""
    [node] = hosts.cluster("a")
    leftovers = read_files(node.data_dir)
    hosts.write(node, late="1")
    node.kill()
    write_files(node.data_dir, leftovers | read_files(node.data_dir))
    node.start().refuses("is from another moment")
    for name in WAL, MARK:
        (node.data_dir / name).unlink()
    hosts.until_healthy(node.start())
    assert node.ask("GET", "/key/late") == {"late": "1"}


@pytest.mark.parametrize("is_refused", [True, False], ids=["refusal", "warning"])
def test_rejoin_if_a_killed_nodes_write_ahead_log_is_gone(
    hosts: Hosts, is_refused: bool
) -> None:
    a, b, c = hosts.cluster()
    kill_and_keep_files(c)
    advice = f"remove the node from the cluster, delete {c.data_dir} and let the node"
    if is_refused:
        for name in WAL, MARK:
            (c.data_dir / name).unlink()
        assert "the latest writes are in a missing" in c.start().refuses(advice)
    else:
        # Another program merges the write-ahead log into the database.
        change(c.data_dir, "PRAGMA wal_checkpoint")
        assert "cannot verify that the files" in c.start().logs(advice)
    hosts.change(a, "DELETE", f"/nodes/{c.id}")
    hosts.until_healthy(a, b, c.empty().start())


def test_copy_the_original_again_after_a_warning(hosts: Hosts) -> None:
    [node] = hosts.cluster("a")
    hosts.write(node, late="1")
    kill_and_keep_files(node)
    original = read_files(node.data_dir)
    change(node.data_dir, "PRAGMA wal_checkpoint")
    node.start().logs("stop the node and copy the original again")
    node.kill()
    write_files(node.data_dir, original)
    hosts.until_healthy(node.start())
    assert node.ask("GET", "/key/late") == {"late": "1"}


def test_only_node_is_told_to_keep_its_directory(hosts: Hosts) -> None:
    [node] = hosts.cluster("a")
    kill_and_keep_files(node)
    (node.data_dir / WAL).unlink()
    node.start().refuses("if no other node has the data, keep the directory")


def test_run_the_version_that_wrote_the_directory(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The refusal leaves the directory usable, even after a crash."""

    def run_format(version: int) -> None:
        for module in tables, database:
            monkeypatch.setattr(module, "FORMAT", version)

    run_format(FORMAT + 1)
    [node] = hosts.cluster("a")
    node.kill()
    run_format(FORMAT)
    node.start().refuses("run the version of hraftd that wrote it")
    run_format(FORMAT + 1)
    hosts.until_healthy(node.start())


def test_use_another_directory_than_one_of_an_unknown_format(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    c.kill()
    change(c.data_dir, "UPDATE meta SET format = ?", FORMAT + 1)
    c.start().refuses("or use another directory")
    c.data_dir = hosts.directory / "another"
    c.start().logs("Remove the old member first")
    hosts.change(a, "DELETE", f"/nodes/{c.id}")
    hosts.until_healthy(a, b, c)


@pytest.mark.skipif(sys.platform != "linux", reason="needs posix_fallocate")
def test_free_some_space_for_the_reserve(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The reserve is an eighth of the disk, and needs 1.5 times its size to be free.
    # Below 1.25 times its size, the disk would be full.
    disk = SimpleNamespace(total=512 << 20, free=90 << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
    [node] = hosts.cluster("a")
    assert "could not reserve disk space" in node.logs("until you free some space")
    disk.free = 128 << 20
    hosts.until(lambda: node.storage.reserve, "the node has a reserve")
    hosts.until_healthy(node)
