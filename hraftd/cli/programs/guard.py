"""
The guard process: runs one program, and stops its process tree when required.

The process tree is stopped when the deadline arrives, when hraftd requests a stop or
dies, and when the program exits but leaves other processes behind. The messages
exchanged with hraftd are described in :mod:`hraftd.cli.programs.channel`.

If the guard itself is killed, the operating system still kills the command's main
process on Linux, and all of the command's processes on Windows.
"""

from __future__ import annotations

import errno
import os
import sys
from contextlib import suppress
from math import inf
from queue import Empty, SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING, Any, Protocol

from hraftd.cli.exit_codes import INTERRUPTED, NOT_EXECUTABLE, NOT_FOUND
from hraftd.cli.programs.channel import Channel, adopt, now

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

#: The longest sleep in seconds. Timers stand still while the machine is suspended.
_LONGEST_SLEEP = 0.25

#: The shortest time in seconds between two checks of a tree that is being stopped.
_POLL_SECONDS = 0.01

#: Seconds after SIGKILL until processes that still exist are reported.
_SURVIVAL_SECONDS = 2.0

#: The most process ids that a notice lists.
_MOST_PIDS = 5

#: The longest grace period in seconds after hraftd has died.
_ORPHAN_GRACE = 1.0


class Tree(Protocol):
    """A program and all processes that it starts."""

    def start(self, arguments: Sequence[str], environment: Mapping[str, str]) -> int:
        """Start the program and return its process id; may raise :exc:`OSError`."""

    def wait(self) -> int:
        """Wait for the exit status; raise :exc:`OSError` if the program never ran."""

    def is_empty(self) -> bool:
        """Return whether all processes are gone. Call this only after ``wait``."""

    def pids(self) -> list[int]:
        """Return the ids of the remaining processes, if the system reveals them."""

    def forward(self, number: int, from_terminal: bool) -> None:
        """Send a signal to the program, unless the terminal already delivered it."""

    def terminate(self) -> None:
        """Ask all processes in the tree to exit."""

    def kill(self) -> None:
        """
        Kill all processes in the tree.

        A second call may be needed to kill processes that were just starting.
        """

    def close(self) -> None:
        """Clean up, and leave any remaining processes running."""


def _start_failure(error: OSError) -> tuple[int, str]:
    """Return the exit status and error message for a program that failed to start."""
    if error.errno == errno.ENOENT:
        return NOT_FOUND, "command not found"
    return NOT_EXECUTABLE, error.strerror or str(error)


class Guard:
    """Supervises a process tree until all of its processes have exited."""

    def __init__(
        self, channel: Channel, tree: Tree, grace: float, keep_leftovers: bool
    ) -> None:
        self._channel = channel
        self._tree = tree
        self._grace = grace
        self._keep_leftovers = keep_leftovers
        self._events: SimpleQueue[list[Any]] = SimpleQueue()
        self._terminate_at = self._kill_at = inf
        #: When the grace period ends; infinite until the tree is being stopped.
        self._grace_ends = inf
        #: When the tree was asked to exit, and when it was first killed.
        self._stopped_at = self._killed_at = inf
        self._has_reported_survivors = False
        self._expired = False
        self._status: int | None = None
        self._error: str | None = None

    def run(
        self,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        deadline: Sequence[float] | None,
    ) -> None:
        """Run the program, and report to hraftd how it exited."""
        self._terminate_at, self._kill_at = deadline or (inf, inf)
        self._expired = now() >= self._terminate_at
        if not self._expired:
            try:
                pid = self._tree.start(arguments, environment)
            except OSError as error:
                self._status, self._error = _start_failure(error)
            else:
                self._channel.send("started", pid)
                self._supervise()
        self._tree.close()
        self._channel.send("ended", self._status, self._expired, self._error)

    def _supervise(self) -> None:
        Thread(target=self._receive, daemon=True).start()
        Thread(target=self._wait, daemon=True).start()
        while True:
            with suppress(Empty):
                self._handle(self._events.get(timeout=self._sleep_seconds()))
            if now() >= self._terminate_at:
                self._expired = True
                self._stop(self._grace)
            if self._is_finished():
                return
            if self._status is not None and not self._is_stopping:
                # After Ctrl-C, the other processes are usually exiting already.
                if self._status != INTERRUPTED:
                    self._notify("stopping processes that the command left running")
                self._stop(self._grace)
            if self._is_kill_due:
                self._kill()

    def _kill(self) -> None:
        self._tree.kill()
        self._killed_at = min(self._killed_at, now())
        is_overdue = now() >= self._killed_at + _SURVIVAL_SECONDS
        if is_overdue and not self._has_reported_survivors:
            self._has_reported_survivors = True
            self._notify("waiting for processes that cannot be killed")

    def _notify(self, text: str) -> None:
        """Send the user a message about the remaining processes."""
        if pids := self._tree.pids():
            more = ", ..." if len(pids) > _MOST_PIDS else ""
            text += f" (PID {', '.join(map(str, pids[:_MOST_PIDS]))}{more})"
        self._channel.send("notice", text)

    def _receive(self) -> None:
        while message := self._channel.receive():
            self._events.put(message)
        self._events.put(["orphaned"])

    def _wait(self) -> None:
        try:
            self._events.put(["exited", self._tree.wait(), None])
        except OSError as error:
            self._events.put(["exited", *_start_failure(error)])

    def _handle(self, event: list[Any]) -> None:
        match event:
            case ["deadline", terminate_at, kill_at] if self._expired:
                self._kill_at = min(self._kill_at, kill_at)
            case ["deadline", terminate_at, kill_at]:
                self._terminate_at = terminate_at
                self._kill_at = kill_at
            case ["signal", number, from_terminal]:
                self._keep_leftovers = False
                if self._status is None:
                    self._tree.forward(number, from_terminal)
            case ["stop"]:
                self._stop(self._grace)
            case ["orphaned"]:
                self._stop(min(self._grace, _ORPHAN_GRACE))
            case ["exited", status, error]:
                self._status = status
                self._error = error

    def _stop(self, grace: float) -> None:
        """Ask the process tree to exit (only once), and schedule a forced kill."""
        if not self._is_stopping and not self._is_kill_due:
            self._tree.terminate()
        self._stopped_at = min(self._stopped_at, now())
        self._grace_ends = min(self._grace_ends, now() + grace)

    @property
    def _is_stopping(self) -> bool:
        return self._grace_ends != inf

    @property
    def _is_kill_due(self) -> bool:
        return now() >= min(self._kill_at, self._grace_ends)

    def _is_finished(self) -> bool:
        if self._status is None:
            return False
        return (self._keep_leftovers and not self._is_stopping) or self._tree.is_empty()

    def _sleep_seconds(self) -> float:
        if not self._is_stopping:
            return max(0, min(self._terminate_at - now(), _LONGEST_SLEEP))
        # Most processes exit at once, so back off while waiting for those that do not.
        if self._killed_at != inf:
            seconds = (now() - self._killed_at) / 4
        else:
            until_kill = min(self._kill_at, self._grace_ends) - now()
            seconds = min((now() - self._stopped_at) / 4, until_kill)
        return max(_POLL_SECONDS, min(seconds, _LONGEST_SLEEP))


def _new_tree() -> Tree:
    if sys.platform == "win32":
        from hraftd.cli.programs.windows_tree import WindowsTree

        return WindowsTree()
    from hraftd.cli.programs.posix_tree import PosixTree

    return PosixTree()


def main(incoming: int, outgoing: int) -> None:
    """Run the guard process, given the pipes that hraftd has shared with it."""
    tree = _new_tree()
    channel = Channel(adopt(incoming), adopt(outgoing))
    channel.send("ready")
    if message := channel.receive():
        _, arguments, environment, grace, keep_leftovers, deadline = message
        guard = Guard(channel, tree, grace, keep_leftovers)
        guard.run(arguments, environment, deadline)
    # A normal exit would wait for the pipe that the receiving thread is reading.
    os._exit(0)
