"""
Nodes in unusual conditions: with an injected fault, as process 1 (as in a container),
or with a log that goes to a pipe or a terminal.
"""

import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.tools.nodes import NodeProcess


def start_with(node: NodeProcess, fault: str) -> None:
    """Configure a node to run some Python code before it starts."""
    _, *arguments = node.arguments()
    node.line = [
        sys.executable,
        *("-P", "-c"),
        f"import sys\n{fault}\nsys.argv[0] = 'hraftd'\n"
        "from hraftd.__main__ import main\nmain()",
        *arguments,
    ]


def log_to(node: NodeProcess, path: str) -> None:
    """Configure a node to write its standard output to a path."""
    arguments = node.arguments()
    node.line = ["sh", "-c", 'exec "$@" >"$0" 2>&1', path, *arguments]


def own_processes() -> list[str]:
    """Return a command prefix that runs a program as process 1, or skip the test."""
    unshare = ["unshare", "--user", "--map-root-user", "--pid", "--fork"]
    unshare += ["--mount-proc", "--kill-child"]
    try:
        subprocess.run([*unshare, "true"], check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        pytest.skip("needs namespaces, as containers have them")
    return unshare


def children_of(pid: int) -> list[int]:
    """Return the child processes of a process (Linux only)."""
    return [
        int(child)
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    ]
