"""Finds all descendants of a process on Linux, even those that have daemonized."""

from __future__ import annotations

import ctypes
import os
import re
import signal
import sys
from collections import defaultdict
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36

#: Marks the command line of a guard whose program only its own hraftd may terminate.
#: Python ignores this option.
SHIELD = "-Xhraftd_shield"


def _prctl(option: int, value: int) -> bool:
    arguments = map(ctypes.c_ulong, (value, 0, 0, 0))
    return bool(ctypes.CDLL(None).prctl(option, *arguments) == 0)


def without_coerced_locale(environment: Mapping[str, str]) -> dict[str, str]:
    """
    Return an environment without the ``LC_CTYPE`` that Python adds in the C locale.

    See PEP 538. The variable is kept if ``/proc`` does not reveal this process's
    original environment.
    """
    restored = dict(environment)
    with suppress(OSError), open("/proc/self/environ", "rb") as file:
        was_given = b"\0LC_CTYPE=" in b"\0" + file.read()
        if not was_given and restored.get("LC_CTYPE") == os.environ.get("LC_CTYPE"):
            restored.pop("LC_CTYPE", None)
    return restored


def has_proc() -> bool:
    """Return whether :func:`descendants` works on this system."""
    # In a container, /proc may be missing, or may not show this process.
    return sys.platform == "linux" and os.path.exists("/proc/self/status")


def become_subreaper() -> bool:
    """
    Become a subreaper, so that this process adopts its orphaned descendants.

    :return: whether the system supports subreapers. If it does, :func:`descendants`
        also finds orphaned processes.
    """
    return sys.platform == "linux" and _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def die_with_parent() -> None:
    """Have the kernel kill this process when its parent dies."""
    if sys.platform == "linux":
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def descendants(excluded: Collection[int] = ()) -> list[int]:
    """
    Return the descendants of this process, parents before their children.

    :param excluded: processes to leave out, along with their descendants.
    """
    # /proc may belong to an outer PID namespace, in which the ids are different.
    _, own_ids = _ids_of("self")
    depth = len(own_ids) - 1
    children = defaultdict(list)
    for name in filter(str.isdecimal, os.listdir("/proc")):
        # The process may end at any moment, or be outside this namespace.
        with suppress(OSError, LookupError):
            parent, ids = _ids_of(name)
            if ids[depth] not in excluded:
                children[parent].append(ids)
    found = children.pop(own_ids[0], [])
    for ids in found:
        found.extend(children.pop(ids[0], []))
    return [ids[depth] for ids in found]


def is_shield(pid: int) -> bool:
    """Return whether a process was started with :data:`SHIELD`."""
    with suppress(OSError), open(f"/proc/{pid}/cmdline", "rb") as file:
        return file.read().split(b"\0")[1:2] == [SHIELD.encode()]
    return False


def _ids_of(name: str) -> tuple[int, list[int]]:
    """Return a process's parent, and its id in each namespace, outermost first."""
    with open(f"/proc/{name}/status", "rb") as status:
        fields = dict(re.findall(rb"(?m)^(Pid|PPid|NSpid):(.*)", status.read()))
    ids = fields.get(b"NSpid") or fields[b"Pid"]
    return int(fields[b"PPid"]), [*map(int, ids.split())]
