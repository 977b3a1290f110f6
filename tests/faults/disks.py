"""
Disks that a test can fill, slow down or hang, each for one node.

:class:`SmallDisk` is a tmpfs of a few megabytes in a mount namespace that only its node
is in, so it needs either root or the right to create a user namespace. An idle process
keeps the namespace, and with it the disk, while the node is down. That process ends
with the test, however the test ends.

:class:`SyncDelay` preloads ``sync_delay.c`` into the node, which delays its syncs.
"""

import errno
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

#: Mounts a tmpfs of size ``$2`` on ``$1``, and waits for the end of its input.
_KEEPER = 'mount -t tmpfs -o "size=$2,mode=700" tmpfs "$1" && echo ready && exec cat'

#: Ways to create the mount namespace: inside a user namespace, or else as root.
_WAYS: tuple[tuple[str, ...], ...] = (
    ("--user", "--map-root-user", "--mount"),
    ("--mount",),
)

#: One memory page, the unit in which a tmpfs allocates.
_BLOCK = bytes(4096)

_COMPILER = shutil.which("cc") or shutil.which("gcc")

#: A delay that outlasts any test, in seconds.
_FOREVER = 86_400

#: Why this machine cannot use a :class:`SyncDelay`, or ``None`` if it can.
WHY_NO_SYNC_DELAY = (
    None
    if sys.platform == "linux" and _COMPILER is not None
    else "needs Linux and a C compiler (Debian: apt install gcc libc6-dev)"
)


def _keeper(way: Sequence[str], directory: Path, size: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        ["unshare", *way, "sh", "-c", _KEEPER, "sh", str(directory), size],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )


def _end(keeper: subprocess.Popen[bytes]) -> None:
    assert keeper.stdin is not None
    assert keeper.stdout is not None
    keeper.stdin.close()
    keeper.wait(10)
    keeper.stdout.close()


def _is_ready(keeper: subprocess.Popen[bytes]) -> bool:
    assert keeper.stdout is not None
    return keeper.stdout.readline() == b"ready\n"


@cache
def _way() -> tuple[str, ...] | None:
    """Return a way to create a namespace on this machine."""
    if sys.platform != "linux" or not all(map(shutil.which, ("unshare", "nsenter"))):
        return None
    for way in _WAYS:
        # Any directory will do, as the mount is private and ends with that process.
        keeper = _keeper(way, Path("/mnt"), "1m")
        ready = _is_ready(keeper)
        _end(keeper)
        if ready:
            return way
    return None


def why_no_small_disk() -> str | None:
    """Return why this machine cannot create a small disk, or ``None`` if it can."""
    if _way() is not None:
        return None
    return (
        "needs Linux with unshare and nsenter (Debian: apt install util-linux), and "
        "either root that may mount or unprivileged user namespaces "
        "(sysctl kernel.unprivileged_userns_clone=1, and on Ubuntu "
        "kernel.apparmor_restrict_unprivileged_userns=0)"
    )


class SmallDisk:
    """
    A file system on one directory, visible only inside its namespace.

    :ivar prefix: a command prefix that runs a process inside the namespace.
    """

    def __init__(self, directory: Path, size: str = "8m") -> None:
        way = _way()
        assert way is not None, why_no_small_disk()
        directory.mkdir(parents=True)
        self._keeper = _keeper(way, directory, size)
        self._directory = directory
        assert _is_ready(self._keeper), f"no tmpfs over {directory}"
        #: The directory as it is seen from outside.
        self.path = Path(f"/proc/{self._keeper.pid}/root") / directory.relative_to("/")
        into_user = ("--user", "--preserve-credentials") if "--user" in way else ()
        self.prefix = (
            *("nsenter", "--target", str(self._keeper.pid), *into_user, "--mount"),
            f"--wd={directory.parent}",
        )

    def fill(self) -> None:
        with (self.path / "filler").open("ab", buffering=0) as filler:
            while True:
                try:
                    filler.write(_BLOCK)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    return

    def free(self) -> None:
        (self.path / "filler").unlink(missing_ok=True)

    def enlarge(self, size: str) -> None:
        self.remount(f"size={size}")

    def remount(self, options: str) -> None:
        # The current options name a user that the namespace may not have.
        remount = "mount", "--options-mode=ignore", "-o", f"remount,{options}"
        subprocess.run([*self.prefix, *remount, self._directory], check=True)

    def close(self) -> None:
        """Release the disk, which disappears once no process uses it."""
        _end(self._keeper)


class SyncDelay:
    """
    The delay of every sync in the processes that have this environment.

    A change also applies to a sync that is already waiting.
    """

    def __init__(self, directory: Path) -> None:
        """
        Start without a delay.

        :param directory: created for the library and the files that control it.
        """
        assert _COMPILER is not None, WHY_NO_SYNC_DELAY
        directory.mkdir(parents=True)
        library = directory / "sync_delay.so"
        source = Path(__file__).with_name("sync_delay.c")
        subprocess.run(
            [_COMPILER, "-O1", "-shared", "-fPIC", "-o", library, source], check=True
        )
        self._delay_file = directory / "delay"
        self._count_file = directory / "count"
        self._count_file.touch()
        self.environment = {
            "LD_PRELOAD": str(library),
            "SYNC_DELAY_FILE": str(self._delay_file),
            "SYNC_COUNT_FILE": str(self._count_file),
        }

    @property
    def count(self) -> int:
        """How many syncs have been delayed, including any that are still waiting."""
        return self._count_file.stat().st_size

    def set(self, seconds: float) -> None:
        # Replace the file, so that the library never reads half of it.
        replacement = self._delay_file.with_suffix(".new")
        replacement.write_text(str(round(seconds * 1000)))
        replacement.replace(self._delay_file)

    def hang(self) -> None:
        self.set(_FOREVER)

    def clear(self) -> None:
        self.set(0)
