"""Steps for the tests that start, stop and recover nodes."""

import json
import sys
import time
from typing import TYPE_CHECKING

from hraftd.node.recovery import stopped_node
from tests.cli import real
from tests.tools.processes import DEADLINE

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess


def members_file(directory: Path, nodes: Sequence[NodeProcess]) -> Path:
    """Write a members file that lists these nodes at their current addresses."""
    file = directory / "members.json"
    file.write_text(
        json.dumps(
            [{"id": node.id, "raft": node.raft, "http": node.http} for node in nodes]
        ),
        "utf-8",
    )
    return file


def recover(
    node: NodeProcess, members: Path, *options: str, typed: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run ``hraftd recover`` on a node, with ``typed`` as its input."""
    return real.run("recover", *options, str(node.data_dir), str(members), given=typed)


def recovered(node: NodeProcess, members: Path) -> None:
    """Recover a node, confirming the prompt."""
    done = recover(node, members, typed="yes\n")
    assert (done.returncode, done.stderr) == (0, "Type yes to continue: ")


def last_entry(node: NodeProcess) -> tuple[int, int]:
    """Return the term and the index at which the log of a stopped node ends."""
    with stopped_node(node.data_dir) as stopped:
        return stopped.position


def first_answers(node: NodeProcess) -> dict[str, set[int]]:
    """
    Poll a starting node for a key until it has it at every read level. Return the
    statuses seen for each level, except 503.
    """
    statuses: dict[str, set[int]] = {}
    levels = ("", "?level=local", "?level=weak", "?level=auto", "?freshness=1m")
    end = time.monotonic() + DEADLINE
    while time.monotonic() < end:
        try:
            now = {
                level: node.ask("GET", f"/key/old{level}").status for level in levels
            }
        except OSError:
            continue
        for level, status in now.items():
            statuses.setdefault(level, set()).add(status)
        if set(now.values()) == {200}:
            break
    return {level: found - {503} for level, found in statuses.items()}


#: Runs a node that does not give up on a shutdown, and so exits only after a clean one.
PATIENT = (
    *(sys.executable, "-c"),
    "import sys; from hraftd.cli import tap; tap.STOP_TIMEOUT *= 10_000; "
    "from hraftd.__main__ import main; del sys.argv[0]; main()",
)
