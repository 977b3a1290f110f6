"""
Manages a program and its descendants on Windows, using a job object.

Only the guard has a handle to the job, so Windows kills the job if the guard dies.

``cmd.exe`` interprets the arguments of ``.bat`` and ``.cmd`` files, so an argument for
such a file is refused if it contains a line break or any of ``% ! & | < > ^ "``.
"""

from __future__ import annotations

import ctypes
import errno
import re
import shutil
import signal
import subprocess
import sys
from ctypes import c_int64, c_size_t, c_uint32, c_void_p
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

_CREATE_SUSPENDED = 0x4
_KILL_ON_JOB_CLOSE = 0x2000
_BASIC_ACCOUNTING_INFORMATION = 1
_EXTENDED_LIMIT_INFORMATION = 9

#: The exit status of a killed process, as after SIGKILL elsewhere.
_KILLED = 137

#: Characters that cmd.exe interprets in a batch file's arguments, even if quoted.
_CMD_SYNTAX = re.compile(r'[%!&|<>^"\r\n]')


class _BasicLimits(ctypes.Structure):
    _fields_ = (
        ("time_limits", c_int64 * 2),
        ("flags", c_uint32),
        ("working_set_sizes", c_size_t * 2),
        ("active_process_limit", c_uint32),
        ("affinity", c_size_t),
        ("scheduling", c_uint32 * 2),
    )


class _ExtendedLimits(ctypes.Structure):
    _fields_ = (
        ("basic", _BasicLimits),
        ("io_counters", c_int64 * 6),
        ("memory", c_size_t * 4),
    )


class _Accounting(ctypes.Structure):
    _fields_ = (
        ("times", c_int64 * 4),
        ("page_faults", c_uint32),
        ("total_processes", c_uint32),
        ("active_processes", c_uint32),
        ("terminated_processes", c_uint32),
    )


def _call(name: str, *arguments: object, returns: Any = ctypes.c_int) -> int:
    """Call a function of kernel32; raise :exc:`OSError` if it returns zero."""
    if sys.platform != "win32":
        raise NotImplementedError
    function = getattr(ctypes.WinDLL("kernel32", use_last_error=True), name)
    function.restype = returns
    if not (result := function(*arguments)):
        raise ctypes.WinError(ctypes.get_last_error())
    return result


def find_executable(arguments: Sequence[str]) -> str:
    """
    Return the path of the program, which may be named without its extension.

    :raises OSError: if the program is a batch file and its arguments contain cmd.exe
        syntax. That would allow command injection: cmd.exe would expand ``%NAME%`` to
        the variable's value, which may come from a key in the store, and interpret it
        as code.
    """
    path = shutil.which(arguments[0]) or arguments[0]
    is_batch_file = path.rstrip(". ").lower().endswith((".bat", ".cmd"))
    if is_batch_file and (found := _CMD_SYNTAX.search(" ".join(arguments[1:]))):
        reason = (
            f"cannot pass {found[0]!r} to a batch file, because cmd.exe would "
            "interpret it"
        )
        raise OSError(errno.EINVAL, reason)
    return path


class WindowsTree:
    """Implements :class:`hraftd.cli.programs.guard.Tree`."""

    _process: subprocess.Popen[bytes]

    def __init__(self) -> None:
        # The console sends these to the guard too. Children would inherit SIG_IGN.
        for name in ("SIGINT", "SIGBREAK"):
            signal.signal(getattr(signal, name), lambda *_: None)
        self._job = c_void_p(_call("CreateJobObjectW", None, None, returns=c_void_p))
        self._set_limits(_KILL_ON_JOB_CLOSE)

    def _set_limits(self, flags: int) -> None:
        limits = _ExtendedLimits(_BasicLimits(flags=flags))
        buffer = ctypes.byref(limits), ctypes.sizeof(limits)
        _call(
            "SetInformationJobObject", self._job, _EXTENDED_LIMIT_INFORMATION, *buffer
        )

    def start(self, arguments: Sequence[str], environment: Mapping[str, str]) -> int:
        if sys.platform != "win32":
            raise NotImplementedError
        # Suspended, so that it cannot start a child before it is in the job.
        self._process = subprocess.Popen(
            [find_executable(arguments), *arguments[1:]],
            env=environment,
            close_fds=False,
            creationflags=_CREATE_SUSPENDED,
        )
        handle = c_void_p(int(self._process._handle))
        try:
            _call("AssignProcessToJobObject", self._job, handle)
        except OSError:
            self._process.kill()
            raise
        # Popen has closed the handle that ResumeThread would need.
        ctypes.WinDLL("ntdll").NtResumeProcess(handle)
        return self._process.pid

    def wait(self) -> int:
        # sys.exit takes a signed number, and statuses such as 0xC000013A are common.
        return ctypes.c_int32(self._process.wait()).value

    def is_empty(self) -> bool:
        counts = _Accounting()
        buffer = ctypes.byref(counts), ctypes.sizeof(counts), None
        _call(
            "QueryInformationJobObject",
            self._job,
            _BASIC_ACCOUNTING_INFORMATION,
            *buffer,
        )
        return not counts.active_processes

    def pids(self) -> list[int]:
        return []

    def forward(self, number: int, from_terminal: bool) -> None:
        """Do nothing: on Windows the console delivers its signals to every process."""

    def terminate(self) -> None:
        """Kill the process tree; Windows has no general way to request an exit."""
        self.kill()

    def kill(self) -> None:
        _call("TerminateJobObject", self._job, _KILLED)

    def close(self) -> None:
        self._set_limits(0)
