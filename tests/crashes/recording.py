"""
Records the calls with which a process changes a directory, and makes them fail.

``disk_shim.c`` sits between a process and the C library. :func:`environment` makes a
process load it, the process controls it through :class:`Shim`, and
:func:`read_recording` reads the result.
"""

import ctypes
import os
import shutil
import subprocess
import sys
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING

import pytest
from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

ROOT = Path(__file__).parent.parent.parent

_HEADER = Struct("=B3xIQQ")


@frozen
class Call:
    """A call that succeeded or was made to fail, or a note from the process."""

    #: ``create``, ``write``, ``truncate``, ``sync``, ``rename``, ``unlink`` or
    #: ``mkdir``; ``failure`` of any of them; or ``note``.
    operation: str
    #: The path relative to the root, or the text of a note.
    path: str
    #: The offset of a write, or the length after a truncation.
    offset: int = 0
    #: What was written, or the new name.
    data: bytes = b""


_OPERATIONS = {
    "c": "create",
    "w": "write",
    "t": "truncate",
    "s": "sync",
    "r": "rename",
    "u": "unlink",
    "m": "mkdir",
    "f": "failure",
    "n": "note",
}


def read_recording(file: Path) -> Iterator[Call]:
    """
    Yield the recorded calls in order.

    :raises AssertionError: if the process did something that cannot be modelled.
    """
    data = file.read_bytes()
    place = 0
    while place < len(data):
        letter, path_length, offset, data_length = _HEADER.unpack_from(data, place)
        place += _HEADER.size
        path = data[place : place + path_length].decode()
        place += path_length
        assert chr(letter) in _OPERATIONS, f"{path} was written through a memory map"
        yield Call(
            _OPERATIONS[chr(letter)], path, offset, data[place : place + data_length]
        )
        place += data_length


def build_shim(directory: Path) -> Path:
    """Compile the shim, or skip the test that asks for it."""
    if sys.platform != "linux":
        pytest.skip("recording the calls of a process needs Linux")
    compiler = shutil.which("cc") or shutil.which("gcc")
    if compiler is None:
        pytest.skip("there is no C compiler: apt-get install gcc libc6-dev")
    library = directory / "disk_shim.so"
    source = Path(__file__).with_name("disk_shim.c")
    subprocess.run(
        [compiler, "-O1", "-shared", "-fPIC", "-o", library, source, "-ldl"],
        check=True,
    )
    return library


def plain_environment() -> dict[str, str]:
    """Return an environment in which another Python finds this code."""
    paths = os.pathsep.join([str(ROOT), *filter(None, sys.path)])
    return {**os.environ, "PYTHONPATH": paths}


def environment(
    shim: Path, root: Path, recording: Path | None = None
) -> Mapping[str, str]:
    """
    Return this process's environment, extended to load the shim.

    :param root: the directory whose calls are recorded.
    :param recording: the file that is appended to.
    """
    ours = plain_environment() | {"LD_PRELOAD": str(shim), "CRASHES_ROOT": str(root)}
    if recording is not None:
        ours["CRASHES_RECORD"] = str(recording)
    return ours


class Shim:
    def __init__(self) -> None:
        self._library = ctypes.CDLL(None)

    def record(self, text: str) -> None:
        self._library.disk_note(text.encode())

    def fail(
        self, operation: str, path: str, after: int, times: int, error: int
    ) -> None:
        """
        Make calls fail from now on.

        :param operation: as in :class:`Call`.
        :param path: the suffix that the path must have.
        :param after: how many matching calls succeed first.
        :param times: how many then fail; negative for all of them.
        :param error: the error number.
        """
        letter = next(key for key, name in _OPERATIONS.items() if name == operation)
        self._library.disk_fails(
            ctypes.c_char(letter.encode()), path.encode(), after, times, error
        )
