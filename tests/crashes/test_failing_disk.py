"""
After a disk fails, nothing more is acknowledged and nothing acknowledged is lost.

Each test runs all of :mod:`tests.crashes.workload` in a real process, and makes one
file system call fail: the first call in the first run, the second in the second, and so
on. An ordinary run tries a sample, :mod:`tests.tools.seeds` picks other samples, and
``HRAFTD_CRASHES=all`` tries them all.

Read-only directories are mounted read-only in a private namespace, because root can
write to anything else.
"""

import errno
import shutil
import subprocess
import sys
from contextlib import closing
from random import Random
from typing import TYPE_CHECKING

import pytest

from hraftd.raft.messages import Entry, HardState
from hraftd.storage.database import Database
from tests.crashes import workload
from tests.crashes.moments import Opener, by_directory, check, moments, record
from tests.crashes.power_cuts import Disk
from tests.crashes.recording import ROOT, plain_environment
from tests.crashes.workload import Fault
from tests.tools.disks import FILE, NODE, WAL, crash_image, filled, reload
from tests.tools.seeds import SEED

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.crashes.recording import Call

pytestmark = pytest.mark.slow

STATES = workload.states([workload.WHOLE])


def run_with(
    faults: Sequence[Fault], shim: Path, memory: Path
) -> dict[str, tuple[Fault, list[Call]]]:
    """
    Run the workload once per fault, and return the calls by directory.

    Faults that were never triggered are left out.
    """
    calls = record(shim, memory, "badly", *map(str, faults))
    lives = by_directory(calls)
    assert len(lives) == len(faults)
    return {
        name: (fault, own)
        for fault, (name, own) in zip(faults, lives.items(), strict=True)
        if any(call.operation == "failure" for call in own)
    }


def texts(calls: Sequence[Call], beginning: str) -> list[str]:
    return [
        call.path.removeprefix(beginning).strip()
        for call in calls
        if call.operation == "note" and call.path.startswith(beginning)
    ]


def check_all(
    lives: dict[str, tuple[Fault, list[Call]]], memory: Path, random: Random
) -> None:
    """Check that each process stopped in time and kept what it acknowledged."""
    opener = Opener(memory / "copy")
    for name, (fault, calls) in lives.items():
        data_dir = memory / "root" / name / NODE
        failed = next(
            number for number, call in enumerate(calls) if call.operation == "failure"
        )
        errors, latched = texts(calls, "error"), texts(calls, "again")
        done, asked = len(texts(calls, "done")), len(texts(calls, "asked"))
        if errors:
            assert str(data_dir) in errors[0], fault
            assert not texts(calls[failed:], "done"), fault
            assert set(latched) <= set(errors), fault
        else:
            # Only a cleanup step failed, which SQLite and hraftd can do without.
            assert asked == done == len(STATES) - 1, fault
        assert reload(data_dir) in STATES[done : asked + 1], fault
        # If a directory cannot be synced, an old mark may reappear after its log is
        # gone. The node refuses that, and never loses data silently.
        may_be_refused = calls[failed].path.endswith(NODE)
        later = range(failed, len(calls))
        looked_at = {*later[:5], *random.sample(later, min(len(later), 20))}
        for is_forgetful in (False, True):
            disk = Disk(is_forgetful)
            for moment in moments(calls, random, 1, disk, looked_at):
                found = opener.open(moment.image)
                if may_be_refused and isinstance(found, str):
                    assert "is damaged" in found
                else:
                    check(moment, found, STATES)


def chosen(faults: Sequence[Fault], random: Random, exhaustive: bool) -> list[Fault]:
    if exhaustive:
        return list(faults)
    return random.sample(faults, min(len(faults), 16))


def without_faults(shim: Path, memory: Path, runs: int = 1) -> list[list[Call]]:
    """Return the calls of each run, if none fails."""
    (memory / "counting").mkdir()
    never = Fault("sync", "nowhere", 0, 0, errno.EIO, is_closed=True)
    calls = record(shim, memory / "counting", "badly", *[str(never)] * runs)
    return list(by_directory(calls).values())


def counted(shim: Path, memory: Path, operation: str, path: str) -> int:
    """Return how many calls of that kind there are if none fails."""
    [calls] = without_faults(shim, memory)
    return sum(
        call.operation == operation and call.path.endswith(path) for call in calls
    )


def test_every_run_makes_the_same_calls(shim: Path, memory: Path) -> None:
    """Otherwise a seed would not determine which call fails. Only the salts differ."""
    runs = {
        tuple((call.operation, call.path, call.offset, len(call.data)) for call in run)
        for run in without_faults(shim, memory, runs=10)
    }
    assert len(runs) == 1


@pytest.mark.parametrize("times", [1, -1], ids=["once", "for ever"])
def test_a_failed_sync_is_fatal(
    shim: Path, memory: Path, exhaustive: bool, times: int
) -> None:
    """
    The first failed sync is fatal, even for a vote (rostam 94, RaftKeeper 287).

    Nothing is acknowledged after it, even though the next sync succeeds. Whether or not
    the kernel has dropped the unwritten data ("fsyncgate"), a new process finds
    everything that was acknowledged.
    """
    random = Random(SEED)
    count = counted(shim, memory, "sync", "")
    faults = [
        Fault("sync", "", after, times, errno.EIO, is_closed=after % 2 == 0)
        for after in range(count)
    ]
    lives = run_with(chosen(faults, random, exhaustive), shim, memory)
    assert lives
    check_all(lives, memory, random)


def test_files_are_accepted_if_the_last_commit_before_a_checkpoint_fails(
    shim: Path, memory: Path
) -> None:
    """
    That commit may reach the disk, although the process has rolled it back.

    Closing the database then merges the log without it, and may be interrupted.
    """
    [calls] = without_faults(shim, memory)
    syncs = [call.path for call in calls if call.operation == "sync"]
    # A checkpoint syncs the log once more, and then the database.
    commits = [
        after
        for after in range(len(syncs))
        if syncs[after : after + 3] == [f"{NODE}/{name}" for name in (WAL, WAL, FILE)]
    ]
    faults = [
        Fault("sync", "", after, 1, errno.EIO, is_closed=True)
        for after in (commits[1], commits[-1])
    ]
    lives = run_with(faults, shim, memory)
    assert len(lives) == 2
    check_all(lives, memory, Random(SEED))


def test_new_database_is_not_renamed_into_place_if_its_sync_fails(
    shim: Path, memory: Path
) -> None:
    """
    A database gets its final name only once its content is synced.

    SQLite checkpoints the write-ahead log when it closes a file, and does not report a
    failure. The renamed file used to have no tables then, and was permanently damaged.
    """
    random = Random(0)
    faults = [
        Fault("sync", path, after, times, errno.EIO, is_closed=True)
        for path in (".new", ".new-wal", ".new-journal")
        for after in range(4)
        for times in (1, -1)
    ]
    lives = run_with(faults, shim, memory)
    assert len(lives) > 8
    check_all(lives, memory, random)


@pytest.mark.parametrize(
    ("operation", "path", "error"),
    [
        ("write", "", errno.ENOSPC),
        ("write", "", errno.EIO),
        ("truncate", "", errno.EIO),
        ("create", "", errno.ENOSPC),
        ("unlink", "", errno.EIO),
        ("rename", "", errno.EIO),
        ("mkdir", "", errno.ENOSPC),
        ("write", "", errno.EROFS),
    ],
)
def test_full_disk_and_other_io_errors_lose_no_acknowledged_data(
    shim: Path,
    memory: Path,
    exhaustive: bool,
    operation: str,
    path: str,
    error: int,
) -> None:
    """
    A full disk accepts half of a write that does not fit.

    Once there is space again, a new process continues (RaftKeeper 287, arcadedb 5345).
    """
    random = Random(SEED)
    faults = [
        Fault(operation, path, after, times, error, is_closed=after % 2 == 0)
        for after in range(counted(shim, memory, operation, path))
        for times in (1, -1)
    ]
    lives = run_with(chosen(faults, random, exhaustive), shim, memory)
    assert lives
    check_all(lives, memory, random)
    for name in lives:
        database = Database(memory / "root" / name / NODE, NODE)
        database.open()
        index = database.last_index + 1
        database.write(None, [Entry(index, 99, b"room again")], None)
        database.close()


def mounted(script: str, *arguments: object) -> str:
    """Run a shell script that may mount anything, and return what it prints."""
    unshare = shutil.which("unshare")
    if sys.platform != "linux" or unshare is None:
        pytest.skip("there is no unshare: apt-get install util-linux")
    command = [unshare, "--mount", "--map-root-user", "sh", "-ec"]
    possible = subprocess.run(
        [*command, "mount -t tmpfs none /mnt"], capture_output=True, text=True
    )
    if possible.returncode != 0:
        pytest.skip(
            "this user may not mount anything in a namespace of its own: run as root, "
            f"or allow user namespaces ({possible.stderr.strip()})"
        )
    ran = subprocess.run(
        [*command, script, "sh", *map(str, arguments)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        env=plain_environment(),
    )
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


#: Mounts the second path read-only, and loads the storage in the first.
MOUNT_AND_LOAD = f"""
mount --bind "$2" "$2"
mount -o remount,bind,ro "$2"
"{sys.executable}" -m tests.tools.storage_process load "$1"
"""


@pytest.mark.parametrize("read_only", [".", FILE], ids=["directory", "file"])
def test_read_only_data_directory_or_database_is_refused_and_left_intact(
    tmp_path: Path, read_only: str
) -> None:
    data_dir = filled(tmp_path / NODE)
    intact, before = reload(data_dir), (data_dir / FILE).read_bytes()
    said = mounted(MOUNT_AND_LOAD, data_dir, data_dir / read_only)
    assert said.startswith(f"refused: {data_dir / FILE} cannot be opened")
    assert (data_dir / FILE).read_bytes() == before
    assert [path.name for path in data_dir.iterdir()] == [FILE]
    assert reload(data_dir) == intact


def test_new_directory_on_a_read_only_file_system_is_refused(tmp_path: Path) -> None:
    """So is a new database file in an existing directory."""
    for new in (tmp_path, tmp_path / "new", tmp_path / "new" / "below"):
        said = mounted(MOUNT_AND_LOAD, new, tmp_path)
        assert said.startswith(f"refused: {new / FILE} cannot be opened")
    assert [*tmp_path.iterdir()] == []


def test_crashed_nodes_data_directory_is_refused_if_a_file_is_read_only(
    tmp_path: Path,
) -> None:
    data_dir = filled(tmp_path / NODE)
    with closing(Database(data_dir, NODE)) as database:
        database.open()
        database.write(HardState(9, NODE), [Entry(22, 9, b"last")], None)
        image = crash_image(data_dir, tmp_path / "image")
    for name in (FILE, WAL):
        said = mounted(MOUNT_AND_LOAD, image, image / name)
        assert said.startswith(f"refused: {image / FILE}")
    assert reload(image).hard_state == HardState(9, NODE)
