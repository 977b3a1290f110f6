"""A data directory stays locked while it is open, and no longer."""

import errno
import os
import subprocess
import sys
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

from hraftd.storage import directory_lock
from hraftd.storage.database import Database
from hraftd.storage.database_file import is_in_use
from hraftd.storage.directory_lock import DirectoryLock
from tests.tools.disks import FILE, NODE, refusal, reload

pytestmark = pytest.mark.skipif(os.name == "nt", reason="SQLite's lock suffices")

OWNER = f"""
import ctypes, os, pathlib, sys
from hraftd.storage.database import Database
folder = pathlib.Path(sys.argv[1])
database = Database(folder, {NODE!r})
database.open()
exec(sys.argv[2])
os.write(1, b"ready\\n")
sys.stdin.read()
os._exit(0)
"""


@contextmanager
def owner(folder, statement, processes):
    """Open a database in another process, and run a statement that may fork."""
    command = [sys.executable, "-c", OWNER, folder, statement]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as it:
        for _ in range(processes):
            assert it.stdout.readline() == b"ready\n"
        yield it


def contents(folder):
    return {it: (it.read_bytes(), it.stat().st_mtime_ns) for it in folder.iterdir()}


@pytest.mark.medium
def test_lock_survives_reads_and_forks_but_not_its_owner(tmp_path):
    statement = "[it.read_bytes() for it in folder.iterdir()]; os.fork()"
    with owner(tmp_path, statement, processes=2) as parent:
        before = contents(tmp_path)
        assert is_in_use(tmp_path / FILE)
        assert "in use by another process" in refusal(tmp_path)
        assert contents(tmp_path) == before
        parent.kill()
        parent.wait()
        reload(tmp_path)


@pytest.mark.medium
def test_child_that_was_forked_without_hooks_does_not_prevent_a_restart(tmp_path):
    with owner(tmp_path, "ctypes.PyDLL(None).fork() and database.close()", processes=2):
        reload(tmp_path)


@pytest.mark.medium
@pytest.mark.parametrize("platform", [sys.platform, "freebsd"])
def test_lock_has_one_holder_at_a_time(tmp_path, monkeypatch, platform):
    monkeypatch.setattr(directory_lock, "sys", SimpleNamespace(platform=platform))
    first, second = DirectoryLock(tmp_path), DirectoryLock(tmp_path)
    assert first.acquire()
    assert [second.acquire(), second.acquire()] == [False, False]
    first.release()
    assert second.acquire()
    second.release()


def test_file_system_without_directory_locks_relies_on_sqlite(tmp_path, monkeypatch):
    def unsupported(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr("fcntl.fcntl", unsupported)
    monkeypatch.setattr("fcntl.flock", unsupported)
    with closing(Database(tmp_path, NODE)) as database:
        database.open()
        assert "in use by another process" in refusal(tmp_path)
    reload(tmp_path)


def test_file_system_without_any_locks_is_not_said_to_be_in_use(tmp_path, monkeypatch):
    def unsupported(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    # SQLite reports that error as a conflict.
    monkeypatch.setattr("hraftd.storage.database_file._is_locked_by_sqlite", bool)
    assert "in use by another process" in refusal(tmp_path)
    monkeypatch.setattr("fcntl.lockf", unsupported)
    assert "does not support locks" in refusal(tmp_path)


def test_start_that_loses_a_race_creates_nothing(tmp_path):
    winner = DirectoryLock(tmp_path)
    assert winner.acquire()
    assert "in use by another process" in refusal(tmp_path)
    winner.release()
    assert contents(tmp_path) == {}


def test_start_outlasts_a_rival_that_gives_way(tmp_path, monkeypatch):
    rival = DirectoryLock(tmp_path)
    assert rival.acquire()
    time = SimpleNamespace(sleep=lambda _: rival.release())
    monkeypatch.setattr(directory_lock, "time", time)
    reload(tmp_path)


def test_python_need_not_know_the_kind_of_lock(tmp_path, monkeypatch):
    for name in "F_OFD_GETLK", "F_OFD_SETLK":
        monkeypatch.delattr(f"fcntl.{name}", raising=False)
    reload(tmp_path)
