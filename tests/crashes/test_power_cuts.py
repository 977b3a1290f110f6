"""
After a power cut at any moment, acknowledged data is there, and nothing invalid.

A process exercises everything a storage does (:mod:`tests.crashes.workload`), and its
file system calls are recorded. From the recording, the data directory is rebuilt as it
could be after each call: as a kill leaves it, and as power cuts leave it, with any part
of the unsynced data (:mod:`tests.crashes.power_cuts`). The production storage opens
each of these directories, and must find the state after the last acknowledged step, or
after a step that had been started. That rules out a state between two steps, a gap in
the log, a term that goes backwards and half a snapshot. No directory may be reported as
damaged.

An ordinary run tries a sample of the power cuts at each moment, in well under a minute;
:mod:`tests.tools.seeds` picks other samples. ``HRAFTD_CRASHES=all`` tries many more,
and second power cuts after many of the first ones. ``pytest -s`` shows the number of
states.
"""

from random import Random
from typing import TYPE_CHECKING

import pytest

from tests.crashes import workload
from tests.crashes.moments import Opener, by_directory, check, moments, record
from tests.crashes.power_cuts import Disk, write_image
from tests.tools.seeds import SEED

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow


def test_disk_model_matches_the_real_file_system(shim: Path, memory: Path) -> None:
    disk = Disk()
    for call in record(shim, memory):
        disk.follow(call)
    image = disk.killed()
    assert image
    for path, content in image.items():
        if content is not None:
            assert (memory / "root" / path).read_bytes() == content, path
    real = {
        str(path.relative_to(memory / "root")) for path in (memory / "root").rglob("*")
    }
    assert real == set(image)


def test_no_power_cut_loses_acknowledged_data(
    shim: Path, memory: Path, exhaustive: bool
) -> None:
    """
    No power cut loses acknowledged data, whatever was left unsynced.

    See etcd 14370, 6368, 6378 and 5230, amelie 17, NATS 2.12.1 and PySyncObj 84.
    """
    calls = record(shim, memory)
    states = workload.states()
    opener = Opener(memory / "copy")
    count = 0
    last = None
    for moment in moments(calls, Random(SEED), 300 if exhaustive else 2):
        check(moment, opener.open(moment.image), states)
        count += 1
        last = moment
    assert last is not None
    assert last.done == last.asked == len(states) - 1
    assert opener.opened > 1000
    print(f"{len(calls)} calls, {count} power cuts, {opener.opened} directories opened")


def test_second_power_cut_during_recovery_loses_nothing(
    shim: Path, memory: Path, exhaustive: bool
) -> None:
    """
    The power may also fail during the next start, or the saves after it.

    The remains of a torn tail are never mistaken for a later transaction (amelie 17).
    """
    random = Random(SEED)
    (memory / "first").mkdir()
    firsts = [*moments(record(shim, memory / "first"), random, 2)]
    opener = Opener(memory / "copy")
    root = memory / "root"
    root.mkdir()
    chosen = {
        f"{number:06}": moment.image
        for number, moment in enumerate(
            random.sample(firsts, len(firsts) // 2 if exhaustive else 8)
        )
    }
    for name, image in chosen.items():
        (root / name).mkdir()
        write_image(image, root / name)
    calls = record(shim, memory, "again")
    count = 0
    for name, own in by_directory(calls).items():
        stored = opener.open(chosen[name])
        assert not isinstance(stored, str), stored
        states = workload.states_again(stored)
        disk = Disk.holding(chosen[name])
        last = None
        for moment in moments(own, random, 10 if exhaustive else 1, disk):
            check(moment, opener.open(moment.image), states)
            count += 1
            last = moment
        assert last is not None
        assert last.done == len(states) - 1
    print(f"{len(chosen)} times {count} power cuts, {opener.opened} directories opened")
