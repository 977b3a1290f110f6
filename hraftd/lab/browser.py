"""Opens pages in a browser, if there is one that its user can see."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import threading
import webbrowser
from pathlib import Path
from typing import TYPE_CHECKING

from hraftd.lab.children import environment as python_environment

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.cli.output import Screen

#: Variables that say that nobody sits in front of this machine.
_ELSEWHERE = ("CI", "SSH_CONNECTION", "SSH_TTY")

#: Variables of which Linux has one if there is a display.
_DISPLAYS = ("DISPLAY", "WAYLAND_DISPLAY")


def can_be_seen(environment: Mapping[str, str], *, is_terminal: bool) -> bool:
    """Return whether a browser would open in front of whoever has typed the command."""
    if not is_terminal or any(environment.get(name) for name in _ELSEWHERE):
        return False
    has_display = any(environment.get(name) for name in _DISPLAYS)
    return has_display or sys.platform in ("darwin", "win32")


def open_browser(address: str) -> None:
    """Open an address, and do not wait for the browser."""
    threading.Thread(target=webbrowser.open, args=[address], daemon=True).start()


def play(number: int, screen: Screen, in_browser: bool) -> int:
    """Play a history in which simulated servers broke a rule of Raft."""
    descriptor, name = tempfile.mkstemp(".html", f"hraftd-puzzle-{number}-")
    os.close(descriptor)
    program = [sys.executable, "-P", "-m", "hraftd.simulator.puzzles", str(number)]
    subprocess.run([*program, name], env=python_environment(), check=True)
    address = Path(name).as_uri()
    screen.line("Which rule of Raft did these servers break?")
    screen.line(f"This page stays for your browser until you delete it: {address}")
    if in_browser:
        webbrowser.open(address)
    return 0
