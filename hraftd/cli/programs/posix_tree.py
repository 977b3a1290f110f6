"""
Manages a program and its descendants on Linux, macOS and the BSDs.

On Linux the guard process is a subreaper (it adopts orphaned processes), so the
program's process tree consists of all the guard's descendants. If there is a terminal,
the program stays in hraftd's process group, so that terminal input, Ctrl-C, Ctrl-Z and
pipelines work as they do without hraftd.

On other systems, and on Linux without ``/proc``, the process tree is a separate process
group. That group becomes the terminal's foreground group: at once if the terminal is
the standard input, and otherwise when the program tries to use it.

While that group is in the foreground, Ctrl-C reaches hraftd and the calling script only
if the command dies by it, and Ctrl-Z is ignored.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
import signal
import time
from contextlib import suppress
from typing import TYPE_CHECKING, NoReturn

from hraftd.cli.exit_codes import NOT_FOUND
from hraftd.cli.programs import linux

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

_STDIN = 0

_CRLF = "the script has Windows line endings (CRLF); convert them to LF"


def has_terminal() -> bool:
    """Return whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def _is_in_foreground(terminal: int, group: int) -> bool:
    try:
        return os.tcgetpgrp(terminal) == group
    except OSError:
        return False


def _send(pids: Iterable[int], number: int) -> None:
    for pid in pids:
        # The process may have ended, or may belong to another user.
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


def _replace_process(arguments: Sequence[str], environment: Mapping[str, str]) -> None:
    """Execute a program as the C library's ``execvp`` does."""
    try:
        os.execvpe(arguments[0], list(arguments), environment)
    except OSError as error:
        script = shutil.which(arguments[0], path=environment.get("PATH"))
        if error.errno != errno.ENOEXEC or script is None:
            raise
        # A script without #!. The shell reads that file, not the arguments.
        os.execve("/bin/sh", ["sh", "--", script, *arguments[1:]], environment)


def _shebang(path: str) -> bytes:
    """Return what follows a script's ``#!``, or nothing if there is no such line."""
    with suppress(OSError), open(path, "rb") as file:
        if file.read(2) == b"#!":
            return file.readline(256)
    return b""


def _why_not_found(path: str) -> str:
    """Explain why executing a file that exists has failed with ``ENOENT``."""
    line = _shebang(path)
    if line.endswith(b"\r\n"):
        return _CRLF
    if words := line.split():
        return f"its interpreter {os.fsdecode(words[0])!r} was not found"
    return "its interpreter or dynamic loader was not found"


def _reap_children() -> bool:
    """Reap exited child processes, and return whether any children remain."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return False
    return True


def _group_of(pid: int) -> int | None:
    try:
        return os.getpgid(pid)
    except ProcessLookupError:
        return None


def _group_exists(leader: int) -> bool:
    try:
        os.killpg(leader, 0)
    except ProcessLookupError, PermissionError:
        # macOS reports a group of zombies as a lack of permission.
        return False
    return True


def kill_adopted(excluded: Collection[int]) -> None:
    """
    Kill this process's descendants, except ``excluded``, and wait for them to exit.

    This process must be a subreaper, so that orphaned descendants are included.
    """
    while pids := linux.descendants(excluded):
        _send(pids, signal.SIGKILL)
        time.sleep(0.005)
        for pid in pids:
            with suppress(ChildProcessError):
                os.waitpid(pid, os.WNOHANG)


def kill_group(leader: int) -> None:
    _send([-leader], signal.SIGKILL)


class PosixTree:
    """Implements :class:`hraftd.cli.programs.guard.Tree`."""

    def __init__(self) -> None:
        # The guard obeys only its pipe, even if a signal is sent to a whole group.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        # If SIGCHLD were ignored, the exit status would be discarded.
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        # Adopt orphans even without /proc: a container's PID 1 may never reap them, and
        # their zombies would keep the process group alive.
        self._tracks_descendants = linux.become_subreaper() and linux.has_proc()
        self._shares_group = self._tracks_descendants and has_terminal()
        self._original_group = os.getpgrp()
        self._terminal = _STDIN
        self._borrows_terminal = not self._shares_group and _is_in_foreground(
            _STDIN, self._original_group
        )
        self._pid = 0
        #: A pipe that carries the errno if the program cannot be executed.
        self._exec_error = -1
        #: The program's file, if it exists.
        self._path: str | None = None
        self._died_by_sigint = self._forwarded_sigint = False

    def start(self, arguments: Sequence[str], environment: Mapping[str, str]) -> int:
        self._path = shutil.which(arguments[0], path=environment.get("PATH"))
        gate, open_gate = os.pipe()
        self._exec_error, report_error = os.pipe()
        self._pid = os.fork()
        if not self._pid:
            os.close(open_gate)
            self._execute(arguments, environment, gate, report_error)
        os.close(gate)
        os.close(report_error)
        # Leave hraftd's group before the program runs, so that stopping or killing that
        # group does not affect the guard.
        if self._shares_group:
            os.setsid()
            # A Ctrl-C from before the fork has reached the guard, but not the child.
            for number in signal.sigpending() & {signal.SIGINT, signal.SIGQUIT}:
                os.kill(self._pid, number)
        else:
            os.setpgid(0, 0)
            os.setpgid(self._pid, self._pid)
        if self._borrows_terminal:
            os.tcsetpgrp(_STDIN, self._pid)
        os.write(open_gate, b"!")
        os.close(open_gate)
        return self._pid

    def _execute(
        self,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        gate: int,
        report_error: int,
    ) -> NoReturn:
        """Wait for the guard's go-ahead, then exec the program. Runs in the child."""
        try:
            linux.die_with_parent()
            if os.read(gate, 1):
                # Undo what Python has set. Signals that the user ignores stay ignored.
                signal.signal(signal.SIGPIPE, signal.SIG_DFL)
                signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
                if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
                    signal.signal(signal.SIGINT, signal.SIG_DFL)
                if self._borrows_terminal:
                    # The shell would not notice Ctrl-Z, and the terminal would hang.
                    signal.signal(signal.SIGTSTP, signal.SIG_IGN)
                signal.pthread_sigmask(signal.SIG_SETMASK, ())
                _replace_process(arguments, environment)
        except OSError as error:
            os.write(report_error, str(error.errno).encode())
        finally:
            os._exit(1)

    def wait(self) -> int:
        # This also reaps the orphans that the guard has adopted.
        while True:
            pid, state = os.waitpid(-1, os.WUNTRACED)
            if pid == self._pid:
                if not os.WIFSTOPPED(state):
                    break
                self._resume(os.WSTOPSIG(state))
        if number := os.read(self._exec_error, 16):
            if int(number) == errno.ENOENT and self._path:
                raise OSError(errno.ENOEXEC, _why_not_found(self._path))
            raise OSError(int(number), os.strerror(int(number)))
        status = os.waitstatus_to_exitcode(state)
        if status == NOT_FOUND and self._path:
            # With #!/usr/bin/env, it is env that fails to find "bash\r".
            line = _shebang(self._path)
            if re.fullmatch(rb"\s*\S*/env\s+\S+\r\n", line):
                raise OSError(errno.ENOEXEC, _CRLF)
        self._died_by_sigint = status == -signal.SIGINT
        return status if status >= 0 else 128 - status

    def _resume(self, number: int) -> None:
        """
        Continue the program after a job control signal has stopped it.

        No shell would continue it, because no shell knows its process group. If it was
        stopped for using the terminal, it gets the terminal first. It stays stopped
        after SIGSTOP, in the background, or if it shares hraftd's process group.
        """
        if self._shares_group or number == signal.SIGSTOP:
            return
        with suppress(OSError):
            if number != signal.SIGTSTP and not self._borrows_terminal:
                terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
                if not _is_in_foreground(terminal, self._original_group):
                    os.close(terminal)
                    return
                os.tcsetpgrp(terminal, self._pid)
                self._terminal = terminal
                self._borrows_terminal = True
            if _is_in_foreground(self._terminal, self._pid):
                _send([-self._pid], signal.SIGCONT)

    def is_empty(self) -> bool:
        has_children = _reap_children()
        if self._tracks_descendants:
            return not has_children
        return not _group_exists(self._pid)

    def pids(self) -> list[int]:
        return linux.descendants() if self._tracks_descendants else []

    def forward(self, number: int, from_terminal: bool) -> None:
        if number == signal.SIGINT:
            self._forwarded_sigint = True
        # Programs such as timeout leave the group to which the terminal sends signals.
        if from_terminal and _group_of(self._pid) == self._original_group:
            return
        # A shell script reacts to SIGINT only if its current child gets it as well.
        _send(self._group() if number == signal.SIGINT else [self._pid], number)

    def terminate(self) -> None:
        members = self._members()
        if self._tracks_descendants:
            # A nested ``hraftd present`` removes its key before it stops its program.
            members = linux.descendants([*filter(linux.is_shield, members)])
        _send(members, signal.SIGTERM)
        # A stopped process cannot handle a signal.
        _send(members, signal.SIGCONT)

    def kill(self) -> None:
        _send(self._members(), signal.SIGKILL)

    def close(self) -> None:
        if self._borrows_terminal:
            with suppress(OSError):
                if os.tcgetpgrp(self._terminal) == self._pid:
                    os.tcsetpgrp(self._terminal, self._original_group)
                    if self._died_by_sigint and not self._forwarded_sigint:
                        # Ctrl-C has missed hraftd, and the script that called it.
                        os.killpg(self._original_group, signal.SIGINT)

    def _members(self) -> list[int]:
        """
        Return the ids to pass to ``kill`` in order to signal the whole process tree.

        These are either the PIDs of all its processes, or its negated process group id.
        """
        return linux.descendants() if self._tracks_descendants else [-self._pid]

    def _group(self) -> list[int]:
        """Return the processes that are still in the program's process group."""
        if not self._shares_group:
            return [-self._pid]
        group = _group_of(self._pid)
        return [pid for pid in linux.descendants() if _group_of(pid) == group]
