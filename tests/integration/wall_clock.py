"""
A wall clock for nodes that a test can set: libfaketime, where it is installed.

Twisted's timers follow the wall clock, so setting it back two hours would stop
heartbeats and elections for two hours. A node's timers use a monotonic clock, which is
left alone here.

Under libfaketime, a thread that waits for the interpreter lock spins instead of
sleeping. A busy node therefore serves only a tenth of its usual requests, and may be
late for an election. That is caused by libfaketime's overhead, not by the jumps.
"""

import glob
import os
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path

_LIBRARY: Final = next(
    iter(
        glob.glob("/usr/lib/*/faketime/libfaketime.so.1")
        + glob.glob("/usr/lib*/faketime/libfaketime.so.1")
        + glob.glob("/usr/local/lib/faketime/libfaketime.so.1")
    ),
    None,
)

#: A one-line reason why the clock cannot be faked here, or ``None`` if it can.
WHY_NO_WALL_CLOCK: Final = (
    "needs libfaketime; in Debian: apt install libfaketime"
    if _LIBRARY is None
    else None
)


class WallClock:
    """The time of day of all processes that have this environment."""

    def __init__(self, directory: Path, name: str = "faketime") -> None:
        """
        Start at the real time.

        :param directory: where to keep the file from which processes read the time.
        """
        self._file = directory / name
        self._file.write_text("+0")
        self.environment = {
            "LD_PRELOAD": str(_LIBRARY),
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            # In seconds. Reading the file on every call would dominate the run time.
            "FAKETIME_CACHE_DURATION": "1",
            # Fake only the clock behind Python's time.time().
            "DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }

    def jump(self, hours: int) -> None:
        """
        Set the clock this many hours ahead of the real time, or behind it.

        Processes notice within two seconds.
        """
        following = self._file.with_suffix(".next")
        # Replace the file, so that it is never read half written.
        following.write_text(f"{hours:+}h")
        os.replace(following, self._file)
