"""Portable helpers for processes that a test knows only by their ids."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

#: Arguments for starting a process that can receive Ctrl-C. On Windows it needs a
#: console.
OWN_CONSOLE: dict[str, Any] = (
    {"creationflags": getattr(subprocess, "CREATE_NEW_CONSOLE", 0)}
    if sys.platform == "win32"
    else {}
)

#: Only a process attached to a console can send Ctrl-C to it, and it receives it too.
_AT_CONSOLE = """
import ctypes, sys
windows = ctypes.windll.kernel32
windows.FreeConsole()
assert windows.AttachConsole(int(sys.argv[1])), ctypes.GetLastError()
windows.SetConsoleCtrlHandler(None, True)
assert windows.GenerateConsoleCtrlEvent(0, 0), ctypes.GetLastError()
"""


def ctrl_c(pid: int) -> None:
    """Send Ctrl-C to a process that was started with :data:`OWN_CONSOLE`."""
    if sys.platform == "win32":
        line = [sys.executable, "-c", _AT_CONSOLE, str(pid)]
        # Under Wine, attaching to the console occasionally fails with "invalid handle".
        # Nothing has been sent then, so it is safe to try again.
        attempts = (subprocess.run(line, check=False) for _ in range(5))
        assert any(attempt.returncode == 0 for attempt in attempts), "no Ctrl-C sent"
    else:
        os.kill(pid, signal.SIGINT)


def kill(pid: int) -> None:
    """Kill a process, as a machine failure would."""
    os.kill(pid, getattr(signal, "SIGKILL", signal.SIGTERM))


def is_running(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    if sys.platform == "win32":
        import ctypes

        windows = ctypes.windll.kernel32
        status = ctypes.c_ulong()
        handle = windows.OpenProcess(0x1000, False, pid)
        windows.GetExitCodeProcess(handle, ctypes.byref(status))
        windows.CloseHandle(handle)
        # STILL_ACTIVE
        return status.value == 259
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    try:
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return sys.platform != "linux"
