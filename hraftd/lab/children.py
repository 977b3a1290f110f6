"""
Nodes as child processes, and their log lines.

Each child is in a process group of its own. So Ctrl-C reaches only the parent, which
then closes the standard inputs of the children; that stops them, see
:mod:`hraftd.lab.node.child`. For each child a thread reads its log lines into one
bounded queue. If the queue is full, because the terminal was paused, lines are dropped:
a node never has to wait until its log is read. Another thread reads its reports
(:mod:`hraftd.lab.node`), which come through the standard error.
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

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hraftd.lab.plan import NodePlan

#: The first argument of a node that deletes its data when it stops.
TEMPORARY = "--temporary"

#: How many lines may wait.
_LINES = 1_000

#: How many reports may wait for the page.
_REPORTS = 20_000

#: The maximum length of a line in bytes; longer ones are split.
_LINE_BYTES = 8_192


def as_typed() -> str:
    """Return how to call this program in another terminal, in any directory."""
    found = shutil.which("hraftd")
    program = shutil.which("hraftd", path=str(Path(sys.executable).parent))
    if program is not None and (found is None or not Path(program).samefile(found)):
        # From a virtual environment that is not activated.
        return quoted(program)
    return "hraftd" if found is not None else quoted(sys.executable, "-m", "hraftd")


def environment() -> dict[str, str]:
    """Return the variables with which another Python imports what this one does."""
    return {
        **os.environ,
        "PYTHONPATH": os.pathsep.join(path for path in sys.path if path),
        "PYTHONIOENCODING": "utf-8:backslashreplace",
    }


@frozen
class Line:
    """What a node has logged; or as its last line, how it has ended."""

    name: str
    text: str
    is_last: bool = False


class Events:
    """The lines of all children, in order."""

    def __init__(self) -> None:
        self._queue: Queue[Line] = Queue()
        self._left_out: Counter[str] = Counter()

    def said(self, name: str, text: str) -> None:
        """Add a line, or drop it if too many wait."""
        if self._queue.qsize() >= _LINES:
            self._left_out[name] += 1
            return
        if left_out := self._left_out.pop(name, 0):
            self._queue.put(Line(name, f"({left_out} lines left out here)"))
        self._queue.put(Line(name, text))

    def ended(self, name: str, status: int) -> None:
        """Add the last line of a child, which is never dropped."""
        how = f"by signal {-status}" if status < 0 else f"with status {status}"
        self._queue.put(Line(name, f"has ended, {how}", is_last=True))

    def take(self, seconds: float) -> Iterator[Line]:
        """
        Yield the lines that there are, or wait for the first one.

        :param seconds: how long to wait.
        """
        with suppress(Empty):
            yield self._queue.get(timeout=seconds)
            # With a limit, so that a node that logs all the time cannot keep the caller
            # here.
            for _ in range(_LINES):
                yield self._queue.get_nowait()


class Child:
    """
    The process of one node.

    :ivar state: what the node has reported last of itself; ``None`` before the first
        time.
    :ivar is_paused: whether :meth:`pause` was called last, and not :meth:`go_on`.
    """

    def __init__(
        self,
        name: str,
        arguments: Sequence[str],
        events: Events,
        told: Callable[[dict[str, Any]], object],
    ) -> None:
        """
        Start the process.

        :param told: called in a thread of its own with each report of the node, except
            those of its state.
        :raises OSError: if the system cannot start it.
        """
        self.name = name
        self.state: dict[str, Any] | None = None
        self.is_paused = False
        self._events = events
        self._told = told
        own_group: dict[str, Any] = (
            {"creationflags": getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0)}
            if sys.platform == "win32"
            else {"process_group": 0}
        )
        process = subprocess.Popen(
            # -P: do not import modules from the current directory.
            [sys.executable, "-P", "-m", "hraftd.lab.node.child", *arguments],
            env=environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            **own_group,
        )
        # It has all three pipes, which its type does not say.
        self._process = cast("Any", process)
        if sys.platform != "win32":
            # A node that stands still reads nothing, and nobody may wait for it.
            os.set_blocking(self._process.stdin.fileno(), False)
        for read in (self._read, self._read_reports):
            threading.Thread(target=read, daemon=True).start()

    def _read(self) -> None:
        while line := self._process.stdout.readline(_LINE_BYTES):
            self._events.said(self.name, line.decode("utf-8", "replace").rstrip())
        self._events.ended(self.name, self._process.wait())

    def _read_reports(self) -> None:
        for line in self._process.stderr:
            if not line.startswith(b'{"kind":'):
                # Python itself writes there if the program cannot be started.
                self._events.said(self.name, line.decode("utf-8", "replace").rstrip())
                continue
            report = json.loads(line)
            if report["kind"] == "state":
                self.state = report
            else:
                self._told(report)

    @property
    def pid(self) -> int:
        return int(self._process.pid)

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def order(self, **wanted: object) -> None:
        """
        Tell the node about a wire, its disk or its speed.

        :param wanted: the ``other`` end of the wire and its new ``state``; the new
            state of the ``disk``; or how many ``times`` slower than usual the node is.
        :raises BlockingIOError: if the node has stood still for too many changes.
        """
        line = json.dumps(wanted) + "\n"
        # A line this short is written as a whole, or not at all.
        with suppress(BrokenPipeError):
            os.write(self._process.stdin.fileno(), line.encode("ascii"))

    def pause(self) -> None:
        """
        Make the process stand still.

        :raises NotImplementedError: on Windows, which cannot.
        """
        if sys.platform == "win32":
            raise NotImplementedError("Windows cannot make a process stand still")
        self.is_paused = True
        self._process.send_signal(signal.SIGSTOP)
        if hasattr(os, "waitid"):
            # If this process ends, the system wakes a child that stands still by then.
            # One that is only about to would stand still for ever.
            still = os.WSTOPPED | os.WEXITED | os.WNOWAIT
            # It may have ended by itself.
            with suppress(ChildProcessError):
                os.waitid(os.P_PID, self._process.pid, still)

    def go_on(self) -> None:
        self.is_paused = False
        if sys.platform != "win32":
            self._process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        """Ask the node to stop, and do not wait for it."""
        if self.is_paused:
            self.go_on()
        with suppress(OSError):
            self._process.stdin.close()

    def kill(self) -> None:
        """Kill the process, and wait for its end."""
        self._process.kill()
        self._process.wait()


@define(eq=False)
class Nodes:
    """The nodes of one cluster, and the latest process of each."""

    places: tuple[NodePlan, ...]
    directory: Path
    #: The directory that makes the cluster secure.
    security: Path | None
    #: Whether the data stays there when the nodes have stopped.
    is_kept: bool
    events: Events = field(factory=Events)
    #: What they have told, except their states.
    reports: deque[dict[str, Any]] = field(factory=lambda: deque(maxlen=_REPORTS))
    children: dict[str, Child] = field(factory=dict)
    #: Those that were killed on the page, and can be started there.
    killed: set[str] = field(factory=set)

    @property
    def scheme(self) -> str:
        """How their addresses begin."""
        return "http:" if self.security is None else "https:"

    @property
    def running(self) -> list[Child]:
        return [child for child in self.children.values() if child.is_running]

    def arguments(self, place: NodePlan) -> list[str]:
        """Return the command line of ``hraftd`` that runs a node."""
        return place.arguments(self.directory, self.places[0], self.security)

    def start(self, place: NodePlan) -> None:
        """
        Start a node, with the data that it had before.

        :raises OSError: if the system cannot start a process.
        """
        arguments = [*([] if self.is_kept else [TEMPORARY]), *self.arguments(place)]
        told = self.reports.append
        self.children[place.id] = Child(place.id, arguments, self.events, told)
        self.killed.discard(place.id)

    def kill(self, name: str) -> None:
        """Kill a node, and leave it to the page to start it again."""
        self.killed.add(name)
        self.children[name].kill()
