"""
Times the commands for settings as whole processes, for the table in the manual.

Each store is a single node on disk, whose keys share one prefix::

    python -m benchmarks.commands
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from hraftd import Client

if TYPE_CHECKING:
    from collections.abc import Iterator

RUNS = 3

#: The number of keys and the size of a value, by the heading of their column.
STORES = {
    "2,000 keys": (2_000, 20),
    "200,000 keys": (200_000, 20),
    "100 MB": (100_000, 1000),
}

#: The commands run in this order, in a folder that has what earlier ones have written.
COMMANDS = {
    "export": "export app/",
    "import --check --prune": "import export.out --prefix app/ --check --prune",
    "import two.env": "import two.env --prefix app/ --dry-run",
    "history": "history app/",
    "run": "run --env app/ -- true",
    "render": "render all.j2 all.conf --prefix app/",
    "lock --hold": "lock job --hold 100ms -- true",
    "backup": "backup nightly.backup --force",
    "inspect": "inspect nightly.backup",
    "get --backup": "get app/k0 --backup nightly.backup",
    "export --backup": "export app/ --backup nightly.backup",
}

_HRAFTD = sys.executable, "-m", "hraftd"
_KEYS_PER_WRITE = 1000


def _free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


@contextmanager
def store(folder: Path, keys: int, value_bytes: int) -> Iterator[str]:
    """Run a node with this many keys, and yield its address."""
    address = _free_address()
    options = "--id", "a", "--haddr", address, "--raddr", _free_address()
    line = [*_HRAFTD, *options]
    with subprocess.Popen(line, cwd=folder, stdout=subprocess.DEVNULL) as node:
        try:
            with Client(address, timeout=60) as client:
                for first in range(0, keys, _KEYS_PER_WRITE):
                    numbers = range(first, min(first + _KEYS_PER_WRITE, keys))
                    client.set_all({f"app/k{it}": "x" * value_bytes for it in numbers})
            yield address
        finally:
            node.terminate()


def run(line: str, folder: Path, address: str) -> tuple[float, float] | None:
    """Return a command's seconds and peak megabytes, or ``None`` if it refuses."""
    words = line.split()
    began = time.monotonic()
    with (folder / f"{words[0]}.out").open("wb") as output:
        process = subprocess.Popen(
            [*_HRAFTD, *words],
            cwd=folder,
            env={**os.environ, "HRAFTD_ENDPOINTS": address},
            stdout=output,
        )
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = status
    return None if status else (time.monotonic() - began, usage.ru_maxrss / 1000)


def measure(keys: int, value_bytes: int, runs: int = RUNS) -> dict[str, str]:
    """Return each command's median time and memory, for one store."""
    cells = {}
    with TemporaryDirectory() as name, store(Path(name), keys, value_bytes) as address:
        folder = Path(name)
        (folder / "two.env").write_text("a=1\nz=1\n", "utf-8")
        template = "{% for it in keys.items() %}{{ it | join(' ') }};\n{% endfor %}"
        (folder / "all.j2").write_text(template, "utf-8")
        for label, line in COMMANDS.items():
            figures = [it for _ in range(runs) if (it := run(line, folder, address))]
            cells[label] = "refused"
            if len(figures) == runs:
                seconds, megabytes = map(median, zip(*figures, strict=True))
                cells[label] = f"{seconds:.1f} s / {megabytes:.0f} MB"
    return cells


def main() -> None:
    """Print the table as CSV. The reason for each refusal goes to standard error."""
    columns = [measure(*sizes) for sizes in STORES.values()]
    print(",".join(["Command", *(f'"{heading}"' for heading in STORES)]))
    for label in COMMANDS:
        print(",".join([f"``{label}``", *(column[label] for column in columns)]))


if __name__ == "__main__":
    main()
