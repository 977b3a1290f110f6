"""Describes the machine and software versions that a run's figures came from."""

from __future__ import annotations

import os
import platform
import re
import shutil
import sysconfig
import time
from importlib.metadata import version
from pathlib import Path
from statistics import median
from tempfile import NamedTemporaryFile

from benchmarks.processes import ROOT, run

__all__ = ["checkout_version", "describe_machine", "has_pgo", "sync_ms"]

_SYNCS = 100


def checkout_version(root: Path = ROOT) -> str:
    """Return the version of a checkout of hraftd, with its commit if it has one."""
    # Up to 0.3.0 the version is in setup.py.
    files = (root / "hraftd" / "__init__.py", root / "setup.py")
    source = "".join(file.read_text("utf-8") for file in files)
    found = re.search(r'version(?:__ = |=)"(.+?)"', source)
    assert found is not None
    commit = run("git", "-C", str(root), "describe", "--always", "--dirty").strip()
    return f"{found[1]} ({commit})" if re.fullmatch(r"[\w-]+", commit) else found[1]


def sync_ms(folder: Path) -> float:
    """Return the median time to write and sync 4 kB, in milliseconds."""
    taken = []
    with NamedTemporaryFile(dir=folder) as file:
        for number in range(_SYNCS):
            start = time.perf_counter()
            os.pwrite(file.fileno(), bytes(4096), 4096 * number)
            os.fdatasync(file)
            taken.append(time.perf_counter() - start)
    return median(taken) * 1000


def _first(path: str, pattern: str) -> str:
    try:
        text = Path(path).read_text()
    except OSError:
        text = ""
    found = re.search(pattern, text, re.M)
    return found[1] if found else "unknown"


def _file_system(folder: Path) -> str:
    """Return the kind of file system that a folder is on."""
    best = ("", "unknown")
    resolved = str(folder.resolve())
    for line in Path("/proc/mounts").read_text().splitlines():
        _, place, kind, *_ = line.split()
        inside = place == "/" or f"{resolved}/".startswith(f"{place}/")
        if inside and len(place) >= len(best[0]):
            best = (place, kind)
    return best[1]


def has_pgo() -> str:
    """Say whether this Python was built with profile-guided optimization."""
    if "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or ""):
        return "yes"
    # Debian and Ubuntu optimize the executable, but their sysconfig describes a
    # separate build of the shared library.
    if "deb_system" in sysconfig.get_scheme_names():
        return "yes (Debian's build)"
    return "no"


def describe_machine(folder: Path) -> dict[str, str]:
    """
    Return the facts about this machine that are printed with the figures.

    :param folder: where the clusters keep their data.
    """
    wrk = run("wrk", "--version") if shutil.which("wrk") else "missing"
    kilobytes = _first("/proc/meminfo", r"MemTotal: +(\d+)")
    memory = f"{int(kilobytes) / 2**20:.0f} GB" if kilobytes.isdigit() else kilobytes
    return {
        "processor": _first("/proc/cpuinfo", r"model name\s*: (.+)"),
        "cores": str(len(os.sched_getaffinity(0))),
        "memory": memory,
        "system": f"{platform.system()} {platform.release()}",
        "disk": f"{_file_system(folder)}, 4 kB written and synced in "
        f"{sync_ms(folder):.2f} ms (median of {_SYNCS})",
        "Python": platform.python_version(),
        "Python with PGO": has_pgo(),
        "Twisted": version("twisted"),
        "wrk": wrk.partition("Copyright")[0].strip(),
    }
