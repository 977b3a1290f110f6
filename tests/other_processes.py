"""Processes that a test knows only by their numbers, on each system."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

#: How a process is started that can be told to stop. On Windows it needs a console.
OWN_CONSOLE: dict[str, Any] = (
    {"creationflags": getattr(subprocess, "CREATE_NEW_CONSOLE", 0)}
    if sys.platform == "win32"
    else {}
)

#: Only a process that belongs to a console can send Ctrl-C there. It gets it, too.
_AT_CONSOLE = """
import ctypes, sys
windows = ctypes.windll.kernel32
windows.FreeConsole()
assert windows.AttachConsole(int(sys.argv[1])), ctypes.GetLastError()
windows.SetConsoleCtrlHandler(None, True)
assert windows.GenerateConsoleCtrlEvent(0, 0), ctypes.GetLastError()
"""


def ctrl_c(pid: int) -> None:
    """Do what a terminal does then, for a process started with :data:`OWN_CONSOLE`."""
    if sys.platform == "win32":
        subprocess.run([sys.executable, "-c", _AT_CONSOLE, str(pid)], check=True)
    else:
        os.kill(pid, signal.SIGINT)


def kill(pid: int) -> None:
    """End a process as a failing machine would."""
    os.kill(pid, getattr(signal, "SIGKILL", signal.SIGTERM))


def is_running(pid: int) -> bool:
    """Look whether there is such a process, other than one that is only a zombie."""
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
