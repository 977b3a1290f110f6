"""Runs pytest with hraftd's plugin in another process."""

import socket
import subprocess
import sys
from typing import TYPE_CHECKING

from tests.tools.processes import DEADLINE, environment

if TYPE_CHECKING:
    from pathlib import Path

PYTEST = [sys.executable, "-m", "pytest", "-q", "-W", "error", "-p", "no:cacheprovider"]

#: Loads only this plugin, which is quicker, and needs no installation.
ALONE = ["-p", "hraftd.testing.plugin"]
NO_AUTOLOAD = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}


def run(folder: Path, suite: str, line: list[str], **variables: str) -> str:
    """Run a suite, and return pytest's output."""
    (folder / "test_suite.py").write_text(suite)
    return subprocess.run(
        line,
        cwd=folder,
        env=environment(variables),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=2 * DEADLINE,
    ).stdout


def is_listening(address: str) -> bool:
    host, _, port = address.partition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0
