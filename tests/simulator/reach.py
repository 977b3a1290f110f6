"""
Measures how much of the product ``python -m hraftd.simulator --whole`` executes.

Run ``python -m tests.simulator.reach --help``. The share is that of all statements in a
package, apart from :data:`EXCLUDED`.
"""

import ast
import subprocess
import sys
from argparse import ArgumentParser
from fnmatch import fnmatchcase
from itertools import groupby
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from attrs import frozen
from coverage import Coverage

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

ROOT = Path(__file__).resolve().parent.parent.parent

PACKAGES = (
    *("client", "node", "node/etcd_api", "node/gateway", "node/kv", "node/web"),
    *("peers", "raft", "replicated", "server", "storage"),
)

#: The percentage of each package's statements that must be executed.
TARGET = 90

#: What cannot run in the simulator, and why. A pattern matches a file below ``hraftd``,
#: and may be followed by a colon and a pattern for a class or a function in that file.
EXCLUDED = {
    "TLS needs OpenSSL's randomness, and users and their rights need TLS": (
        "client/transport/auth.py",
        "client/transport/connector.py:_connect_securely",
        "client/transport/tls_sockets.py",
        "node/secure_agent.py",
        "node/secure_setup.py",
        "node/web/access/authentication.py",
        "node/web/access/file_users.py",
        "node/web/access/login_throttle.py",
        "node/web/access/permissions.py",
    ),
    "the blocking and asyncio clients need threads and real sockets": (
        "client/aio.py",
        "client/blocking.py",
        "client/exclusive.py:ExclusiveFunctions",
        "client/exclusive.py:_BlockingGuard",
        "client/threaded/*",
        "client/transport/socket_transport.py",
        "client/transport/sockets.py",
        "replicated/member.py:_event_loop",
    ),
    "log files are written by a thread": (
        "node/logs/audit_file.py",
        "node/logs/log_files.py",
        "node/logs/log_lines.py",
        "node/logs/log_writer.py",
        "node/web/access/audit.py",
    ),
    "the disk's thread, and the thread that hosts a member, are replaced": (
        "replicated/runtime/hosting.py",
        "replicated/member.py:Member",
        "replicated/member.py:__*__",
        "replicated/member.py:_failed",
        "replicated/member.py:_start*",
        "replicated/member.py:_stop*",
        "replicated/remote/caller.py:Remote",
        "storage/sqlite_storage.py:DiskThread",
    ),
    "only another thread can read a replicated object while calls are applied": (
        "replicated/journal/replica.py:_wait_for_readers",
        "replicated/runtime/service.py:_readers_left",
    ),
    "this is another simulator": ("replicated/testing.py",),
    "signals, process ids and resource limits belong to a real process": (
        "node/resources/fd_limits.py:_raised_limit",
        "node/pid_file.py",
        "node/signals.py",
    ),
}

_SETTINGS = """
[run]
source_pkgs = hraftd
omit = */hraftd/simulator/*
concurrency = multiprocessing
parallel = true
data_file = {directory}/data
"""


@frozen
class FileReach:
    """The statements of one file, by their line numbers."""

    name: str
    counted: list[int]
    missed: set[int]
    #: The number of excluded statements, by reason.
    excluded: dict[str, int]

    def missed_ranges(self) -> str:
        runs = groupby(self.counted, self.missed.__contains__)
        ranges = (list(lines) for is_missed, lines in runs if is_missed)
        return " ".join(
            f"{lines[0]}-{lines[-1]}" if lines[1:] else f"{lines[0]}"
            for lines in ranges
        )


def measure(words: Sequence[str], data: Path, *, append: bool) -> int:
    """Run the simulator with these options, and return its exit status."""
    with TemporaryDirectory() as directory:
        settings = Path(directory, "settings")
        settings.write_text(_SETTINGS.format(directory=directory), "utf-8")
        command = [sys.executable, "-m", "coverage", "run", f"--rcfile={settings}"]
        command += ["-m", "hraftd.simulator", "--whole", *words]
        status = subprocess.run(command, cwd=ROOT, check=False).returncode
        combined = Coverage(str(data), config_file=False)
        if append:
            combined.load()
        else:
            combined.erase()
        combined.combine([str(path) for path in Path(directory).glob("data.*")])
        combined.save()
    return status


def excluded_lines(pattern: str, name: str) -> Iterator[int]:
    """Yield the numbers of the lines that a pattern excludes from a file."""
    files, _, definitions = pattern.partition(":")
    if not fnmatchcase(name, files):
        return
    source = (ROOT / "hraftd" / name).read_text("utf-8")
    if not definitions:
        yield from range(1, source.count("\n") + 1)
        return
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                if fnmatchcase(node.name, definitions):
                    yield from range(node.lineno, (node.end_lineno or 0) + 1)


def reach_of(coverage: Coverage, path: Path) -> FileReach:
    name = path.relative_to(ROOT / "hraftd").as_posix()
    _, statements, _, missed, _ = coverage.analysis2(str(path))
    counted, excluded = set(statements), {}
    for reason, patterns in EXCLUDED.items():
        lines = {line for each in patterns for line in excluded_lines(each, name)}
        excluded[reason] = len(counted & lines)
        counted -= lines
    return FileReach(name, sorted(counted), counted.intersection(missed), excluded)


def files_of(package: str) -> list[Path]:
    """Return a package's files, without those of listed packages inside it."""
    inner = [ROOT / "hraftd" / it for it in PACKAGES if it.startswith(f"{package}/")]
    paths = sorted((ROOT / "hraftd" / package).rglob("*.py"))
    return [path for path in paths if not any(map(path.is_relative_to, inner))]


def report(data: Path, missing: Sequence[str]) -> bool:
    """Print the table, and return whether every package has reached the target."""
    coverage = Coverage(str(data), config_file=False)
    coverage.load()
    write, is_reached = sys.stdout.write, True
    everything: list[FileReach] = []
    write(f"{'package':14}{'lines':>7}{'missed':>8}{'executed':>10}{'excluded':>10}\n")
    for package in PACKAGES:
        files = [reach_of(coverage, path) for path in files_of(package)]
        everything += files
        lines = sum(len(file.counted) for file in files)
        missed = sum(len(file.missed) for file in files)
        excluded = sum(sum(file.excluded.values()) for file in files)
        share = 100 * (lines - missed) / lines
        is_reached &= share >= TARGET
        remark = "" if share >= TARGET else f"  below {TARGET}%"
        write(f"{package:14}{lines:7}{missed:8}{share:9.1f}%{excluded:10}{remark}\n")
    write("excluded lines:\n")
    for reason in EXCLUDED:
        write(f"{sum(file.excluded[reason] for file in everything):7} {reason}\n")
    for file in everything:
        if file.missed and file.name.startswith(tuple(missing)):
            write(f"{file.name} misses {len(file.missed)}: {file.missed_ranges()}\n")
    return is_reached


def main(arguments: Sequence[str]) -> int:
    parser = ArgumentParser(
        prog="python -m tests.simulator.reach",
        description="Run whole schedules, and print the share of each package's lines "
        "that they execute. Other options, such as --seed, --jobs and --only, go to "
        f"the simulator. Exits with 1 if a schedule fails or a share is below "
        f"{TARGET} percent.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--schedules", type=int, default=300, metavar="N", help="default: 300")
    text = "list the missed lines of a package or a file, such as node/kv/store.py"
    add("--missing", action="append", default=[], metavar="PATH", help=text)
    text = "where the measurements are saved (default: .coverage.reach)"
    add("--data", type=Path, default=ROOT / ".coverage.reach", help=text)
    add("--append", action="store_true", help="add to the saved measurements")
    add("--saved", action="store_true", help="only report the saved measurements")
    options, others = parser.parse_known_args(arguments)
    status = 0
    if not options.saved:
        words = ["--schedules", str(options.schedules), *others]
        status = measure(words, options.data, append=options.append)
    if status not in (0, 1):
        return status
    if not options.data.exists():
        parser.error(f"{options.data} does not exist")
    return status if report(options.data, options.missing) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
