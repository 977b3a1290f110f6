"""
Identifies the version and commit of the code that is running.

A seed reproduces a simulation only when it is run with the same code.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, CalledProcessError, check_output

import hraftd


def origin() -> str:
    """Describe the running version, and the commit if it is known."""
    found = [f"hraftd {hraftd.__version__}"]
    checkout = Path(hraftd.__file__).parent.parent
    # The package may be installed inside another project's checkout.
    if os.path.exists(checkout / ".git"):
        command = ["git", "-C", str(checkout), "rev-parse", "HEAD"]
        with suppress(OSError, CalledProcessError):
            commit = check_output(command, text=True, stderr=DEVNULL).strip()
            found.append(f"commit {commit}, plus any uncommitted changes")
    return f"with {', '.join(found)}"
