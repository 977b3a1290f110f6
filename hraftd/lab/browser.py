"""Opens pages in a web browser, if the user can see one on this machine."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import threading
import webbrowser
from pathlib import Path
from typing import TYPE_CHECKING

from hraftd.lab.children import child_environment

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.cli.output import Screen

#: Variables that indicate that nobody is sitting at this machine.
_REMOTE_VARIABLES = ("CI", "SSH_CONNECTION", "SSH_TTY")

#: On Linux, one of these variables is set if there is a display.
_DISPLAY_VARIABLES = ("DISPLAY", "WAYLAND_DISPLAY")


def can_show_browser(environment: Mapping[str, str], *, is_terminal: bool) -> bool:
    """Return whether a browser opened here would be visible to the user."""
    if not is_terminal or any(environment.get(name) for name in _REMOTE_VARIABLES):
        return False
    has_display = any(environment.get(name) for name in _DISPLAY_VARIABLES)
    return has_display or sys.platform in ("darwin", "win32")


def open_browser(address: str) -> None:
    """Open a URL in the browser, without waiting for it."""
    threading.Thread(target=webbrowser.open, args=[address], daemon=True).start()


def open_puzzle(number: int, screen: Screen, in_browser: bool) -> int:
    """Generate and open a puzzle page, which replays a simulated Raft violation."""
    descriptor, name = tempfile.mkstemp(".html", f"hraftd-puzzle-{number}-")
    os.close(descriptor)
    program = [sys.executable, "-P", "-m", "hraftd.simulator.puzzles", str(number)]
    subprocess.run([*program, name], env=child_environment(), check=True)
    address = Path(name).as_uri()
    screen.line("Which Raft rule did these servers violate?")
    screen.line(f"The page is saved here until you delete it: {address}")
    if in_browser:
        webbrowser.open(address)
    return 0
