"""If Twisted renames its private names, hraftd still works, or says what is lost."""

import os
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from tests.tools.ports import free_port
from tests.tools.processes import ROOT

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow

#: The names whose loss costs only speed, or detail in an error.
SILENT = [
    *("_poller", "_selectables", "_disconnectSelectable"),
    *("_respondToBadRequestAndDisconnect", "_transferDecoder"),
]

#: The names whose loss a program has to be told of.
REPORTED = [
    *("_observers", "_tempDataBuffer", "_registerAsIOThread", "_doReadOrWrite"),
]

PROGRAM = """
import sys
from dataclasses import dataclass
from twisted.logger import globalLogPublisher, textFileLogObserver
from hraftd.client.blocking import Client
from hraftd.replicated import Member

@dataclass
class State:
    count: int = 0

globalLogPublisher.addObserver(textFileLogObserver(sys.stderr))
http, raft = sys.argv[1:]
with Member(State, id="a", data="a", haddr=http, raddr=raft), Client(http) as client:
    with client.lock("lock", ttl=15):
        client.set("key", "x" * 1_000_000)
    print(len(client.value("key")))
"""


def run(names: list[str], *words: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "tests.tools.renamed_twisted", ",".join(names), *words],
        cwd=cwd,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )


def test_node_and_client_work_and_warn_of_what_is_lost(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    done = run(SILENT + REPORTED, "program", *addresses, cwd=tmp_path)
    assert (done.returncode, done.stdout) == (0, "1000000\n"), done.stderr
    assert "Traceback" not in done.stderr
    warnings = [line for line in done.stderr.splitlines() if "upgrade hraftd" in line]
    for name in REPORTED:
        assert any(name in line for line in warnings), name


@pytest.mark.skipif(os.name == "nt", reason="--whole needs POSIX")
def test_simulator_refuses_to_run_whole_nodes(tmp_path: Path) -> None:
    """Otherwise it would crash, or connect through real sockets."""
    names = ["_disconnectSelectable", "_makeTransport", "_realPortNumber"]
    # Without the refusal, this option ends the command before any node runs.
    done = run(names, "hraftd.simulator", "--whole", "--clock-drift=1", cwd=tmp_path)
    assert done.returncode == 2
    assert f"this version of Twisted, which lacks {', '.join(names)}" in done.stderr
