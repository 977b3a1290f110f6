"""
What may be on the disk, and what must be, at each moment of a recording.

A :class:`Moment` is one of the many directory states that a kill or a power cut can
leave after a call. An :class:`Opener` opens it with the production storage, and
:func:`check` verifies the result. The tests of power cuts and of failing disks share
this code.
"""

import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

from attrs import define, evolve, field, frozen

from hraftd.interfaces import StorageError
from hraftd.storage.sqlite_storage import SqliteStorage
from tests.crashes.power_cuts import Disk, Image, write_image
from tests.crashes.recording import ROOT, environment, read_recording
from tests.tools.disks import NODE, Turns

if TYPE_CHECKING:
    from collections.abc import Container, Iterator, Sequence
    from pathlib import Path
    from random import Random

    from hraftd.interfaces import PersistentState
    from tests.crashes.recording import Call


@frozen
class Moment:
    """One possible state of the directory after a call."""

    #: The position of the call in the recording.
    number: int
    call: Call
    #: How many steps had been acknowledged, and how many had been requested.
    done: int
    asked: int
    image: Image


def moments(
    calls: Sequence[Call],
    random: Random,
    samples: int,
    disk: Disk | None = None,
    looked_at: Container[int] | None = None,
) -> Iterator[Moment]:
    """
    Yield the states that a kill or a power cut can leave after each call.

    :param looked_at: the numbers of the calls that matter; ``None`` for all.
    """
    disk = disk or Disk()
    done = asked = 0
    for number, call in enumerate(calls):
        if call.operation == "note":
            asked += call.path == "asked"
            done += call.path == "done"
        disk.follow(call)
        if looked_at is not None and number not in looked_at:
            continue
        yield Moment(number, call, done, asked, disk.killed())
        for image in disk.cut_off(random, samples):
            yield Moment(number, call, done, asked, image)


@define
class Opener:
    directory: Path
    #: How many distinct images have been opened.
    opened: int = 0
    _known: dict[int, PersistentState | str] = field(factory=dict)

    def open(self, image: Image) -> PersistentState | str:
        """Return what a storage loads from an image, or why it refuses to."""
        key = hash(tuple(image.items()))
        if key not in self._known:
            self.opened += 1
            self._known[key] = self._open(image)
        return self._known[key]

    def _open(self, image: Image) -> PersistentState | str:
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir()
        write_image(image, self.directory)
        turns = Turns()
        storage = SqliteStorage(self.directory / NODE, NODE, turns)
        try:
            stored = storage.load()
            return evolve(stored, pieces=tuple(stored.pieces))
        except StorageError as error:
            return str(error)
        finally:
            turns.wait_for(storage.close())


def check(
    moment: Moment, found: PersistentState | str, states: Sequence[PersistentState]
) -> None:
    """Check that the loaded state is allowed at this moment."""
    legal = states[moment.done : moment.asked + 1]
    assert found in legal, (
        f"after call {moment.number}, {moment.call.operation} of {moment.call.path} at "
        f"{moment.call.offset}, with {moment.done} steps done and {moment.asked} asked "
        f"for, there is {found}"
    )


def record(
    shim: Path, directory: Path, task: str = "all", *faults: str
) -> Sequence[Call]:
    """Return all calls of the workload, in the subdirectory ``root``."""
    root, recording = directory / "root", directory / "recording"
    root.mkdir(exist_ok=True)
    subprocess.run(
        [sys.executable, "-m", "tests.crashes.workload", task, str(root), *faults],
        env=environment(shim, root, recording),
        cwd=ROOT,
        check=True,
    )
    return tuple(read_recording(recording))


def by_directory(calls: Sequence[Call]) -> dict[str, list[Call]]:
    """Group the calls by directory, with paths relative to that directory."""
    found: dict[str, list[Call]] = {}
    name = ""
    for call in calls:
        if call.path.startswith("in "):
            name = call.path.removeprefix("in ")
            found[name] = []
            continue
        # A node may sync the directory's parent, whose path is empty.
        if call.operation == "sync" and not call.path:
            continue
        if call.operation != "note" and call.path:
            prefix = f"{name}/" if call.path != name else name
            assert call.path.startswith(prefix), call
            data = call.data
            if call.operation == "rename":
                data = data.removeprefix(prefix.encode())
            call = evolve(call, path=call.path.removeprefix(prefix), data=data)
        found[name].append(call)
    return found
