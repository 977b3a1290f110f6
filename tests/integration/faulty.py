"""
Nodes in other circumstances: with a fault built in, as process 1 like in a container,
or with a log that goes to a pipe or a terminal.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.nodes import Node


def start_with(node: Node, fault: str) -> None:
    """Let a node run some Python before its own; nothing is started yet."""
    _, *arguments = node.arguments()
    node.line = [
        sys.executable,
        *("-P", "-c"),
        f"import sys\n{fault}\nsys.argv[0] = 'hraftd'\n"
        "from hraftd.__main__ import main\nmain()",
        *arguments,
    ]


def log_to(node: Node, path: str) -> None:
    """Let a node have its standard output there; nothing is started yet."""
    arguments = node.arguments()
    node.line = ["sh", "-c", 'exec "$@" >"$0" 2>&1', path, *arguments]


def own_processes() -> list[str]:
    """Return a command that runs the rest of its line as process 1, or skip."""
    unshare = ["unshare", "--user", "--map-root-user", "--pid", "--fork"]
    unshare += ["--mount-proc", "--kill-child"]
    try:
        subprocess.run([*unshare, "true"], check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("needs namespaces, as containers have them")
    return unshare


def children_of(pid: int) -> list[int]:
    """Return the processes that this one has started, on Linux."""
    return [
        int(child)
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    ]
