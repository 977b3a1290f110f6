"""
Damage to any byte of a small data directory never causes silent data loss.

Each byte of each file is changed, and each file is truncated to each length or removed.
This is done to the directory of a stopped node, and to that of a killed node, whose
write-ahead log holds its last acknowledged writes. The node must either find everything
it acknowledged, because the damaged part is not needed, or refuse the directory and
name it. That is stricter than tolerating a torn tail: this tail *was* acknowledged, as
the mark file next to it records (:mod:`hraftd.storage.wal_mark`).

An ordinary run flips one bit in each of a sample of the bytes; :mod:`tests.tools.seeds`
picks other samples. ``HRAFTD_CRASHES=all`` tries every bit and every length.
"""

import shutil
from random import Random
from typing import TYPE_CHECKING

import pytest
from attrs import frozen

from hraftd.interfaces import PersistentState, StorageError
from hraftd.raft.messages import Entry, HardState, NoOp
from hraftd.storage import database_file
from hraftd.storage.database import Database
from tests.crashes.workload import WAL_GROWTH
from tests.tools.disks import (
    CLUSTER,
    FILE,
    MARK,
    MEMBERS,
    NODE,
    WAL,
    commands,
    crash_image,
    pieces_of,
    reload,
    take,
)
from tests.tools.seeds import SEED

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow

#: How many of the meaningful bytes of each file an ordinary run changes.
SHARE = 800

PIECES = pieces_of(b"a snapshot", b"\xa5" * 5000, b"of three pieces")


@frozen
class Victim:
    """A data directory as a process left it."""

    directory: Path
    stored: PersistentState

    def changed(self, name: str, content: bytes | None) -> PersistentState | None:
        """
        Return the state with one file changed, or ``None`` if it is refused.

        :param content: ``None`` to remove the file.
        """
        copy = self.directory.with_name("copy")
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(self.directory, copy)
        (copy / name).unlink()
        if content is not None:
            (copy / name).write_bytes(content)
        try:
            return reload(copy)
        except StorageError as error:
            sentence = str(error)
        assert str(copy / name) in sentence or (
            name == WAL and f"{copy / FILE} is damaged (" in sentence
        )
        assert name in sentence
        return None


@pytest.fixture(params=["stopped", "killed"])
def victim(
    request: pytest.FixtureRequest, memory: Path, monkeypatch: pytest.MonkeyPatch
) -> Victim:
    """Return the directory of a process that has done a bit of everything."""
    monkeypatch.setattr(database_file, "_WAL_GROWTH", WAL_GROWTH)
    database = Database(memory / NODE, NODE)
    database.open()
    database.write(HardState(1, NODE), [Entry(1, 1, MEMBERS)], CLUSTER)
    database.write(None, [Entry(2, 1, NoOp()), *commands(3, 6)], None)
    take(database, PIECES, 6, trailing_entries=2)
    database.close()
    if request.param == "killed":
        database.open()
        database.write(HardState(2, "node1"), commands(8, 2, term=2), None)
        database.write(HardState(3), (), None)
        database.write(None, commands(10, 1, term=3), None)
        database.write(None, [Entry(11, 3, b"large" * 900)], None)
        database.write(HardState(4, "node2"), (), None)
    image = crash_image(memory / NODE, memory / "image")
    database.close()
    stored = reload(memory / NODE)
    assert stored.entries[-1].index == (11 if request.param == "killed" else 8)
    names = {path.name for path in image.iterdir()}
    assert names == ({FILE, WAL, MARK} if request.param == "killed" else {FILE})
    return Victim(image, stored)


def places(data: bytes, random: Random, exhaustive: bool) -> list[int]:
    """Return which bytes to change, preferring meaningful ones."""
    if exhaustive:
        return [*range(len(data))]
    idle = [place for place, byte in enumerate(data) if byte in (0, 0xA5)]
    busy = [place for place, byte in enumerate(data) if byte not in (0, 0xA5)]
    return [
        *random.sample(busy, min(len(busy), SHARE)),
        *random.sample(idle, min(len(idle), SHARE // 4)),
    ]


def test_flipped_bit_is_either_harmless_or_detected(
    victim: Victim, exhaustive: bool
) -> None:
    """A flipped bit loses nothing, or is refused (unistore 567, redisraft)."""
    random = Random(SEED)
    refused = tried = 0
    for path in sorted(victim.directory.iterdir()):
        data = path.read_bytes()
        for place in places(data, random, exhaustive):
            for bit in range(8) if exhaustive else [random.randrange(8)]:
                changed = bytearray(data)
                changed[place] ^= 1 << bit
                found = victim.changed(path.name, bytes(changed))
                assert found in (None, victim.stored), (path.name, place, bit)
                refused += found is None
                tried += 1
    assert 0 < refused < tried
    print(f"{tried} changes of one bit, {refused} refused")


def test_truncated_file_is_either_harmless_or_detected(
    victim: Victim, exhaustive: bool
) -> None:
    random = Random(SEED)
    for path in sorted(victim.directory.iterdir()):
        data = path.read_bytes()
        count = len(data) if exhaustive else min(len(data), SHARE // 4)
        lengths = {*random.sample(range(len(data)), count), 0, len(data) - 1}
        lengths |= {*range(32, len(data), 4120), *range(0, len(data), 4096)}
        for length in sorted(lengths):
            found = victim.changed(path.name, data[:length])
            if path.name == MARK:
                # A truncated mark records nothing, and there is no other risk.
                assert found == victim.stored, length
            elif path.name == WAL and not data[length:].strip(b"\0"):
                # The zeros after the last frame carry no data.
                assert found in (None, victim.stored), length
            else:
                assert found is None, (path.name, length)


def test_any_missing_file_except_the_wal_sync_marker_is_detected(
    victim: Victim,
) -> None:
    """With no files at all the node looks new, which only the cluster can detect."""
    for path in sorted(victim.directory.iterdir()):
        found = victim.changed(path.name, None)
        if path.name == MARK:
            assert found == victim.stored
        elif path.name == FILE and not (victim.directory / WAL).exists():
            assert found == PersistentState()
        else:
            assert found is None, path.name


def test_extra_bytes_at_the_end_of_a_file_are_ignored(victim: Victim) -> None:
    """
    Bytes after the end are harmless, as some file systems preallocate space.

    etcd 5230.
    """
    for path in sorted(victim.directory.iterdir()):
        for more in (bytes(1), bytes(5000), b"\xff" * 5000):
            found = victim.changed(path.name, path.read_bytes() + more)
            assert found == victim.stored, (path.name, len(more))


def test_zeroed_sector_is_either_harmless_or_detected(victim: Victim) -> None:
    for path in sorted(victim.directory.iterdir()):
        data = path.read_bytes()
        for start in range(0, len(data), 512):
            changed = data[:start] + bytes(len(data[start : start + 512]))
            found = victim.changed(path.name, changed + data[start + 512 :])
            assert found in (None, victim.stored), (path.name, start)
