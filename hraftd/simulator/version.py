"""The version and the commit that run: with other code, a seed is another history."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, CalledProcessError, check_output

import hraftd


def origin() -> str:
    """Return which version runs, and which commit if that is known."""
    found = [f"hraftd {hraftd.__version__}"]
    checkout = Path(hraftd.__file__).parent.parent
    # An installation may be in somebody else's checkout.
    if os.path.exists(checkout / ".git"):
        command = ["git", "-C", str(checkout), "rev-parse", "HEAD"]
        with suppress(OSError, CalledProcessError):
            commit = check_output(command, text=True, stderr=DEVNULL).strip()
            found.append(f"commit {commit}, and whatever was changed since")
    return f"with {', '.join(found)}"
