"""
Runs nodes as child processes, and collects their log lines.

Each child is in its own process group, so Ctrl-C reaches only the parent. The parent
then stops the children by closing their standard input (see
:mod:`hraftd.lab.node.child`). One thread per child reads its log lines into a shared,
bounded queue. If the queue fills up because the terminal is paused, lines are dropped,
so a node never blocks on its log. A second thread reads the child's reports
(:mod:`hraftd.lab.node`) from its standard error.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections import Counter, deque
from contextlib import suppress
from pathlib import Path
from queue import Empty, Queue
from typing import TYPE_CHECKING, Any, cast

from attrs import define, field, frozen

from hraftd.cli.command_names import quoted
from hraftd.common.environment import UNIT_VARIABLES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hraftd.lab.plan import NodePlan

#: The first argument of a node that deletes its data when it stops.
TEMPORARY = "--temporary"

#: The maximum number of queued log lines.
_MAX_LINES = 1_000

#: The maximum number of reports queued for the page.
_MAX_REPORTS = 20_000

#: The maximum length of a line in bytes; longer ones are split.
_MAX_LINE_BYTES = 8_192


def shell_command() -> str:
    """Return the shell command that runs hraftd from any terminal and directory."""
    on_path = shutil.which("hraftd")
    installed = shutil.which("hraftd", path=str(Path(sys.executable).parent))
    if installed is None:
        return "hraftd" if on_path else quoted(sys.executable, "-m", "hraftd")
    if on_path and Path(installed).samefile(on_path):
        return "hraftd"
    # From a virtual environment that is not activated.
    return quoted(installed)


def child_environment() -> dict[str, str]:
    """Return environment variables that give a child process our import path."""
    return {
        # A node refuses the variables that are meant for a node under systemd.
        **{name: it for name, it in os.environ.items() if name not in UNIT_VARIABLES},
        "PYTHONPATH": os.pathsep.join(path for path in sys.path if path),
        "PYTHONIOENCODING": "utf-8:backslashreplace",
    }


@frozen
class LogLine:
    """A node's log line, or a final line that says how the node exited."""

    node_id: str
    text: str
    is_last: bool = False


class LogQueue:
    """A queue of the log lines from all child processes, in order of arrival."""

    def __init__(self) -> None:
        self._queue: Queue[LogLine] = Queue()
        self._dropped: Counter[str] = Counter()

    def add(self, name: str, text: str) -> None:
        """Queue a node's log line, or drop it if the queue is full."""
        if self._queue.qsize() >= _MAX_LINES:
            self._dropped[name] += 1
            return
        if dropped := self._dropped.pop(name, 0):
            self._queue.put(LogLine(name, f"({dropped} log lines dropped)"))
        self._queue.put(LogLine(name, text))

    def add_exit(self, name: str, status: int) -> None:
        """Queue a line that reports a child's exit, even if the queue is full."""
        cause = f"by signal {-status}" if status < 0 else f"with status {status}"
        self._queue.put(LogLine(name, f"exited {cause}", is_last=True))

    def drain(self, seconds: float) -> Iterator[LogLine]:
        """
        Yield the queued lines, waiting for the first one if there are none.

        :param seconds: how long to wait.
        """
        with suppress(Empty):
            yield self._queue.get(timeout=seconds)
            # Bounded, so that a node that logs constantly cannot keep the caller here.
            for _ in range(_MAX_LINES):
                yield self._queue.get_nowait()


class Child:
    """
    The process of one node.

    :ivar state: the node's latest state report; ``None`` until the first one arrives.
    :ivar is_paused: whether the process is paused; see :meth:`pause` and
        :meth:`resume`.
    """

    def __init__(
        self,
        name: str,
        arguments: Sequence[str],
        log: LogQueue,
        on_report: Callable[[dict[str, Any]], object],
    ) -> None:
        """
        Start the process.

        :param on_report: called from a separate thread with each of the node's reports,
            except state reports.
        :raises OSError: if the system cannot start it.
        """
        self.name = name
        self.state: dict[str, Any] | None = None
        self.is_paused = False
        self._log = log
        self._on_report = on_report
        own_group: dict[str, Any] = (
            {"creationflags": getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0)}
            if sys.platform == "win32"
            else {"process_group": 0}
        )
        process = subprocess.Popen(
            # -P: do not import modules from the current directory.
            [sys.executable, "-P", "-m", "hraftd.lab.node.child", *arguments],
            env=child_environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            **own_group,
        )
        # All three pipes exist, although the type says that they may be None.
        self._process = cast("Any", process)
        if sys.platform != "win32":
            # A paused node does not read its input, and writing to it must not block.
            os.set_blocking(self._process.stdin.fileno(), False)
        for read in (self._read_log, self._read_reports):
            threading.Thread(target=read, daemon=True).start()

    def _read_log(self) -> None:
        """Queue the node's log lines until it exits, and then its exit status."""
        while line := self._process.stdout.readline(_MAX_LINE_BYTES):
            self._log.add(self.name, line.decode("utf-8", "replace").rstrip())
        self._log.add_exit(self.name, self._process.wait())

    def _read_reports(self) -> None:
        """Keep the node's latest state report, and pass on its other reports."""
        for line in self._process.stderr:
            if not line.startswith(b'{"kind":'):
                # Python itself writes there if the program cannot be started.
                self._log.add(self.name, line.decode("utf-8", "replace").rstrip())
                continue
            report = json.loads(line)
            if report["kind"] == "state":
                self.state = report
            else:
                self._on_report(report)

    @property
    def pid(self) -> int:
        return int(self._process.pid)

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def send_change(self, **change: object) -> None:
        """
        Tell the node to simulate a disk or network condition, or to change speed.

        :param change: the change to make. Pass ``other`` (a peer's id) and ``state`` to
            set the state of the connection to that peer, ``disk`` to set the disk's
            state, or ``slowdown`` to set the slow-motion factor.
        :raises BlockingIOError: if the pipe is full because the node is paused.
        """
        line = json.dumps(change) + "\n"
        # A line this short is written atomically.
        with suppress(BrokenPipeError):
            os.write(self._process.stdin.fileno(), line.encode("ascii"))

    def pause(self) -> None:
        """
        Pause the process with SIGSTOP.

        :raises NotImplementedError: on Windows, which has no such signal.
        """
        if sys.platform == "win32":
            raise NotImplementedError("Windows cannot pause a process")
        self.is_paused = True
        self._process.send_signal(signal.SIGSTOP)
        if hasattr(os, "waitid"):
            # Wait until the child has stopped. When this process exits, the system
            # resumes children that are already stopped, but a child that is only about
            # to stop would stay stopped forever.
            flags = os.WSTOPPED | os.WEXITED | os.WNOWAIT
            # It may have ended by itself.
            with suppress(ChildProcessError):
                os.waitid(os.P_PID, self._process.pid, flags)

    def resume(self) -> None:
        """Resume a paused process."""
        self.is_paused = False
        if sys.platform != "win32":
            self._process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        """Ask the node to stop, and do not wait for it."""
        if self.is_paused:
            self.resume()
        with suppress(OSError):
            self._process.stdin.close()

    def kill(self) -> None:
        """Kill the process, and wait for it to exit."""
        self._process.kill()
        self._process.wait()


@define(eq=False)
class Nodes:
    """The nodes of one cluster, with the most recent child process of each node."""

    plans: tuple[NodePlan, ...]
    directory: Path
    #: The cluster's security directory, if it has one.
    security: Path | None
    #: Whether the data is kept after the nodes have stopped.
    keeps_data: bool
    log: LogQueue = field(factory=LogQueue)
    #: The nodes' reports, except state reports.
    reports: deque[dict[str, Any]] = field(factory=lambda: deque(maxlen=_MAX_REPORTS))
    children: dict[str, Child] = field(factory=dict)
    #: The nodes that were killed from the page, and can be restarted from it.
    killed: set[str] = field(factory=set)
    #: The latest state of each node that the user has restarted in another terminal.
    outside: dict[str, dict[str, Any]] = field(factory=dict)

    @property
    def scheme(self) -> str:
        """The URL scheme of the nodes, including the colon."""
        return "http:" if self.security is None else "https:"

    @property
    def running(self) -> list[Child]:
        return [child for child in self.children.values() if child.is_running]

    def arguments(self, plan: NodePlan) -> list[str]:
        """Return the ``hraftd`` command-line arguments for running a node."""
        return plan.arguments(self.directory, self.plans[0], self.security)

    def start(self, plan: NodePlan) -> None:
        """
        Start or restart a node; a restarted node keeps its data.

        :raises OSError: if the system cannot start a process.
        """
        arguments = self.arguments(plan)
        if not self.keeps_data:
            arguments.insert(0, TEMPORARY)
        on_report = self.reports.append
        self.children[plan.id] = Child(plan.id, arguments, self.log, on_report)
        self.killed.discard(plan.id)

    def record_outside(self, name: str, state: dict[str, Any] | None) -> None:
        """Record the state of a node that runs elsewhere, or that none is running."""
        if state is None or self.children[name].is_running:
            self.outside.pop(name, None)
        else:
            self.outside[name] = state

    def kill(self, name: str) -> None:
        """Kill a node; it stays down until the user restarts it from the web page."""
        self.killed.add(name)
        self.children[name].kill()
