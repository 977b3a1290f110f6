"""A terminal that runs the commands of a documentation page in order."""

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from tests.cli.real import free_base
from tests.tools.nodes import NodeProcess
from tests.tools.processes import Program, environment, until

if TYPE_CHECKING:
    from tests.project.pages import Command

#: Stand-ins for programs that may be missing or would need another machine.
_TOOLS = {
    "scp": """#!/bin/sh
mkdir "${3%:}" && cp -rp "$2" "${3%:}"
""",
    "sqlite3": f"""#!{sys.executable}
import sqlite3, sys
for row in sqlite3.connect(sys.argv[1]).execute(sys.argv[2]):
    print(*("" if value is None else value for value in row), sep="|")
""",
}

_STARTS_NODE = re.compile(r"(?:venv/bin/)?(?:twistd .*)?hraftd .*--id (\w+)")
_STARTS_CLUSTER = re.compile(r"(?:venv/bin/)?hraftd dev\b")
_NEVER_ENDS = re.compile(r"curl -N|hraftd watch")

#: Passwords, cluster ids and digest prefixes.
_RANDOM = re.compile(
    r"hraftd_[\w-]{32}|\b[0-9a-f]{8}(?:(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})?\b"
)
_WORD = re.compile(rf"{_RANDOM.pattern}|\w+|[^\w\s]")
#: Times, sizes, indexes derived from the wall clock, and a node's number of unapplied
#: entries, which precedes the time of its last contact. Also hraftd's version.
_MEASURED = re.compile(
    r"\d+(?= ms ago| bytes| +(?:-|\d+ ms ago)  )"
    r'|(?<="last_contact_ms": )\d+|(?<="bytes": )\d+|(?<="quota_bytes": )\d+'
    r"|\b\d{13,14}\b"
    r'|(?<="log": )\{[^}]*\}'
    r'|(?:(?<=Version: )|(?<="version": "))\d+\.\d+\.\d+(?:\.dev0)?'
)

#: What curl prints after each request.
_ANSWERED = re.compile(r"^HTTP (\d+)\n", re.M)

#: In a cluster of three the first write has this index.
_FIRST_WRITE = 8
#: The time limit for all commands of a page, in seconds.
_MOST_SECONDS = 300


class Terminal:
    """A folder with a ``venv``, and the processes started in it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.nodes: dict[str, NodeProcess] = {}
        #: Resources that the test itself has started, for :meth:`end` to close.
        self.resources = ExitStack()
        self._programs: list[Program] = []
        #: ``hraftd dev``, while it runs.
        self._cluster: Program | None = None
        self._base = free_base()
        here = Path(sys.executable).parent
        (folder / "venv").mkdir(parents=True)
        (folder / "venv/bin").symlink_to(here)
        (folder / "bin").mkdir()
        for name, program in _TOOLS.items():
            (folder / "bin" / name).write_text(program)
            (folder / "bin" / name).chmod(0o755)
        # Make curl print the HTTP status on standard error.
        (folder / ".curlrc").write_text(
            'silent\nshow-error\nwrite-out = "%{stderr}HTTP %{http_code}\\n"\n'
        )
        self._environment = environment({"HOME": str(folder)})
        self._environment["PATH"] = f"{folder}/bin:{here}:{self._environment['PATH']}"
        self._exported = {"HRAFTD_ENDPOINTS": self.here("localhost:11000")}
        #: How far an index may exceed the one shown. While any key has a TTL, the
        #: leader writes an entry each second.
        self._more_entries = 0
        #: The page's placeholders for randomly generated words.
        self._random: dict[str, str] = {}

    def here(self, text: str) -> str:
        """Return text from the page, with its ports replaced by free ones."""
        text = re.sub(r"\b10\.0\.0\.1(\d):(1\d00)0\b", r"localhost:\2\1", text)
        return re.sub(
            r"\b1[12]0\d\d\b",
            lambda port: str(int(port[0]) - 11_000 + self._base),
            text,
        )

    def type(self, command: Command) -> None:
        """Run a command, and compare its output with the page."""
        line = self.here(command.line)
        for shown, real in self._random.items():
            line = line.replace(shown, real)
        if "ttl" in line:
            self._more_entries = _MOST_SECONDS
        if found := _STARTS_NODE.match(line):
            self._start_node(found[1], line.removesuffix("&"))
        elif _STARTS_CLUSTER.match(line):
            self._start_cluster(line)
        elif line.startswith("export "):
            words = shlex.split(line)[1:]
            self._exported |= dict(word.split("=", 1) for word in words)
        elif command.shown is None:
            # An election may be under way.
            until(lambda: self._run(line)[0] == 0, line)
        elif _NEVER_ENDS.match(line):
            self._watch(line, command.shown)
        else:
            self._until_caught_up()
            status, printed = self._run(line)
            assert self._is_as_shown(printed, command.shown), f"{line}\n{printed}"
            assert status == command.status, line

    def _run(self, line: str) -> tuple[int, str]:
        """Return a command's exit status or HTTP status, and its output."""
        done = subprocess.run(
            ["sh", "-c", line],
            cwd=self.folder,
            env=self._environment | self._exported,
            input="yes\n",
            capture_output=True,
            text=True,
            # A model check or a benchmark can take minutes on a busy machine.
            timeout=_MOST_SECONDS,
        )
        *_, answered = ["200", *_ANSWERED.findall(done.stderr)]
        status = int(answered) if answered not in ("000", "200") else done.returncode
        return status, done.stdout + _ANSWERED.sub("", done.stderr)

    def _watch(self, line: str, shown: str) -> None:
        """Wait until a command that never exits has printed the expected output."""
        watching = Program(
            self.folder / "watching",
            line=["sh", "-c", f"exec {line}"],
            environment=self._environment | self._exported,
        )
        self._programs.append(watching)
        watching.launch()
        until(lambda: self._is_as_shown(watching.log, shown), line)
        watching.kill()

    def _is_as_shown(self, printed: str, shown: str) -> bool:
        """Compare word by word, ignoring values that vary between runs."""
        if shown.startswith("HTTP/"):
            # The page shows only the most important headers.
            head, _, body = printed.partition("\n\n")
            names = {line.partition(":")[0] for line in shown.splitlines()}
            kept = [
                line for line in head.splitlines() if line.partition(":")[0] in names
            ]
            printed = "\n".join([*kept, body])
        ours, theirs = (
            _WORD.findall(_MEASURED.sub("N", self.here(text)))
            for text in (shown, printed)
        )
        return len(ours) == len(theirs) and all(
            map(self._is_same, ours, theirs, strict=False)
        )

    def _is_same(self, shown: str, printed: str) -> bool:
        if _RANDOM.fullmatch(shown) and _RANDOM.fullmatch(printed):
            return self._random.setdefault(shown, printed) == printed
        if shown.isdigit() and printed.isdigit() and int(shown) >= _FIRST_WRITE:
            return 0 <= int(printed) - int(shown) <= self._more_entries
        return shown == printed

    def _start_node(self, name: str, line: str) -> None:
        if self._cluster is not None:
            # It has the node's ports, so the README says to stop it first.
            self._cluster.send(signal.SIGINT)
            self._cluster.ended()
            self._cluster = None
        if "--haddr" not in line:
            line += self.here(" --haddr localhost:11000 --raddr localhost:12000")
        [port] = re.findall(r"--haddr localhost:(\d+)", line)
        node = NodeProcess(
            self.folder,
            name,
            line=shlex.split(line),
            environment=self._environment,
            http_port=int(port),
        )
        self.nodes[name] = node
        self._programs.append(node)
        node.launch()
        scheme = "https" if "--secure" in line else "http"
        ready = f"curl --insecure {scheme}://localhost:{port}/readyz"
        until(lambda: self._run(ready)[0] == 0, line)

    def _start_cluster(self, line: str) -> None:
        words = shlex.split(f"{line} --port {self._base}")
        cluster = Program(self.folder, line=words, environment=self._environment)
        self._programs.append(cluster)
        self._cluster = cluster
        cluster.launch()
        until(lambda: "Ctrl-C stops it" in cluster.log, "the cluster is there")

    def _until_caught_up(self) -> None:
        """Wait until all members have caught up, as they would while a reader types."""

        def is_caught_up() -> bool:
            found = [node.status() for node in self.nodes.values() if node.is_running]
            return (
                len(
                    {
                        one["last_applied"]
                        for one in found
                        if one.get("role") in ("leader", "follower", "nonvoter")
                    }
                )
                < 2
            )

        until(is_caught_up, "all have applied the same")

    def was_disturbed(self) -> bool:
        """Whether a leader was so slow that the other nodes elected a new one."""
        return any(
            "has not heard from a leader" in program.log for program in self._programs
        )

    def end(self) -> None:
        """Stop all remaining processes, and show their logs."""
        self.resources.close()
        ended = {program.pid for program in self._programs}
        for program in self._programs:
            program.kill()
        for file in self.folder.glob("twistd.pid"):
            if (pid := int(file.read_text())) not in ended:
                # A node that twistd has daemonized.
                os.kill(pid, signal.SIGKILL)
        for log in {program.log for program in self._programs}:
            print(log)
