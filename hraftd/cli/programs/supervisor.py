"""Runs a program under a guard process, without blocking the reactor."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from threading import Thread
from typing import IO, TYPE_CHECKING, Any

from attrs import frozen
from twisted.internet.defer import Deferred

from hraftd.cli.exit_codes import NOT_RUN, CommandError
from hraftd.cli.programs import linux, posix_tree
from hraftd.cli.programs.channel import Channel, share

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hraftd.cli.programs.signals import Signal, Signals

_GUARD = (
    "import sys; sys.path.append(sys.argv[1]); "
    "from hraftd.cli.programs.guard import main; main(*map(int, sys.argv[2:]))"
)

#: Seconds that the guard has to kill the tree before hraftd takes over.
_GUARD_TIMEOUT = 0.25


@frozen
class Outcome:
    """How a program exited."""

    #: The exit status as a shell reports it; ``None`` if the deadline came first.
    status: int | None
    #: Whether the deadline arrived before the tree was gone.
    expired: bool = False
    #: Why the program could not be started or supervised.
    error: str | None = None

    def exit_status(self, name: str) -> int:
        """
        Return the program's exit status.

        :raises CommandError: if the program could not be started or supervised.
        """
        status = NOT_RUN if self.status is None else self.status
        if self.error is not None:
            raise CommandError(status, f"{name}: {self.error}")
        return status


class Supervisor:
    """
    Runs a program once, and forwards hraftd's signals to that program.

    The program inherits hraftd's standard streams and other open files.
    """

    def __init__(
        self,
        reactor: Any,
        signals: Signals,
        *,
        grace: float,
        keep_leftovers: bool = False,
        report: Callable[[str], object] = lambda _: None,
        output: IO[bytes] | None = None,
        is_shielded: bool = False,
    ) -> None:
        """
        Create a supervisor; the program is not started yet.

        :param grace: seconds between SIGTERM and SIGKILL.
        :param keep_leftovers: whether the program's descendants may keep running after
            the program exits. They are stopped anyway if hraftd has forwarded a signal.
        :param report: called with a line for the user when leftover processes are
            stopped, or cannot be killed.
        :param output: a file for all of the program's output. It then has no input.
        :param is_shielded: whether termination signals wait for :meth:`unshield`. An
            outer hraftd then leaves it to this one to terminate the program.
        """
        self._reactor = reactor
        self._signals = signals
        self._grace = grace
        self._keep_leftovers = keep_leftovers
        self._report = report
        self._output = output
        self._is_shielded = is_shielded
        self._withheld: list[Signal] = []
        self._deadline: tuple[float, float] | None = None
        self._guard: subprocess.Popen[bytes] | None = None
        self._channel: Channel | None = None
        #: The program and its environment, until they are sent to the guard.
        self._request: tuple[Sequence[str], Mapping[str, str]] | None = None
        #: What to report if the guard does not report anything.
        self._fallback = Outcome(
            NOT_RUN, error="stopped because its guard process died"
        )
        self._ended: Deferred[Outcome] = Deferred()
        #: Whether the program has been started. It is final once there is an outcome.
        self.has_started = False

    def start(
        self, arguments: Sequence[str], environment: Mapping[str, str]
    ) -> Deferred[Outcome]:
        """
        Start the program, unless hraftd receives a termination signal first.

        :return: a Deferred that fires when the whole process tree has exited. It must
            not be cancelled.
        """
        # If the guard dies, this process adopts its orphans. Existing children do not
        # belong to the program: a shell may have started them before it executed
        # hraftd.
        is_subreaper = (
            not self._keep_leftovers and linux.has_proc() and linux.become_subreaper()
        )
        unrelated = linux.descendants() if is_subreaper else None
        try:
            self._guard, self._channel = spawn_guard(self._output, self._is_shielded)
        except OSError as error:
            self._ended.callback(Outcome(NOT_RUN, error=f"failed to start: {error}"))
            return self._ended
        self._request = arguments, linux.without_coerced_locale(environment)
        self._signals.listeners.append(self._forward)
        thread_args = self._guard, self._channel, unrelated
        Thread(target=self._follow, args=thread_args, daemon=True).start()
        return self._ended

    def set_deadline(self, terminate_at: float, kill_at: float) -> None:
        """
        Set the times at which to terminate, and then to kill, the process tree.

        Both times are measured on the ``channel.now`` clock.
        """
        self._deadline = terminate_at, kill_at
        self._send("deadline", terminate_at, kill_at)

    def stop(self) -> None:
        """Terminate the process tree, and kill any survivors after the grace period."""
        if self._request is not None:
            self._abandon(Outcome(None))
        self._send("stop")

    def unshield(self) -> None:
        """Forward the termination signals that have been withheld, and later ones."""
        self._is_shielded = False
        for signal in self._withheld:
            self._forward(signal)

    def expire(self) -> None:
        """Kill the process tree now, even if the guard process does not respond."""
        self.set_deadline(0, 0)
        if self._guard is not None and not self._ended.called:
            self._fallback = Outcome(None, expired=True)
            self._reactor.callLater(_GUARD_TIMEOUT, self._guard.kill)

    def _send(self, *message: object) -> None:
        if self._channel is not None and self._request is None:
            self._channel.send(*message)

    def _abandon(self, outcome: Outcome) -> None:
        """Let the guard process exit without starting the program."""
        assert self._channel is not None
        self._request = None
        self._fallback = outcome
        self._channel.close()

    def _forward(self, signal: Signal) -> None:
        if self._is_shielded and self._signals.ending is not None:
            self._withheld.append(signal)
        else:
            self._send("signal", signal.number, signal.from_terminal)

    def _guard_is_ready(self) -> None:
        if self._request is None:
            return
        if (signal := self._signals.ending) is not None:
            self._abandon(Outcome(signal.status))
            return
        (arguments, environment), self._request = self._request, None
        settings = self._grace, self._keep_leftovers, self._deadline
        self._send("start", list(arguments), dict(environment), *settings)

    def _follow(
        self,
        guard: subprocess.Popen[bytes],
        channel: Channel,
        unrelated: Sequence[int] | None,
    ) -> None:
        """
        Read the guard process's reports, and clean up if that process dies.

        This runs in a separate thread.
        """
        pid = outcome = None
        while message := channel.receive():
            match message:
                case ["ready"]:
                    self._reactor.callFromThread(self._guard_is_ready)
                case ["started", number]:
                    pid = number
                    self.has_started = True
                case ["notice", text]:
                    self._reactor.callFromThread(self._report, text)
                case ["ended", *fields]:
                    outcome = Outcome(*fields)
                    # A process that was forked may have failed to execute the program.
                    self.has_started &= outcome.error is None
        guard.wait()
        if outcome is None and unrelated is not None:
            posix_tree.kill_adopted(unrelated)
        elif outcome is None and pid is not None and sys.platform != "win32":
            posix_tree.kill_group(pid)
        self._reactor.callFromThread(self._finish, channel, outcome)

    def _finish(self, channel: Channel, outcome: Outcome | None) -> None:
        channel.close()
        self._signals.listeners.remove(self._forward)
        if self._request is not None and (signal := self._signals.ending) is not None:
            # Ctrl-C has ended the guard before it was ready.
            outcome = Outcome(signal.status)
        self._ended.callback(outcome or self._fallback)


def spawn_guard(
    output: IO[bytes] | None = None, is_shield: bool = False
) -> tuple[subprocess.Popen[bytes], Channel]:
    """Start a guard process, which waits for its ``start`` message."""
    guard_reads, hraftd_writes = os.pipe()
    hraftd_reads, guard_writes = os.pipe()
    channel = Channel(hraftd_reads, hraftd_writes)
    # On Windows, the python.exe of a virtual environment is only a launcher.
    python = getattr(sys, "_base_executable", sys.executable)
    root = Path(__file__).parents[3]
    try:
        pipes = str(share(guard_reads)), str(share(guard_writes))
        # -S starts faster, and -P keeps modules in the working directory out.
        line = [python, "-S", "-P", "-c", _GUARD, str(root), *pipes]
        if is_shield:
            line.insert(1, linux.SHIELD)
        stdin = None if output is None else subprocess.DEVNULL
        guard = subprocess.Popen(
            line, stdin=stdin, stdout=output, stderr=output, close_fds=False
        )
        return guard, channel
    finally:
        os.close(guard_reads)
        os.close(guard_writes)
