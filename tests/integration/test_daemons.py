"""Clients and members in a program that closes its descriptors to become a daemon."""

import subprocess
import sys

import pytest

from tests.tools.processes import DEADLINE

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(sys.platform == "win32", reason="there are no daemons"),
]

PROGRAM = """
import dataclasses, gc, os, signal, sys
import daemon
from hraftd import Client
from hraftd.replicated import Member, command

@dataclasses.dataclass
class Counter:
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1

def member(data):
    return Member(Counter, id="a", data=data, haddr="127.0.0.1:0", raddr="127.0.0.1:0")

address, use, how = sys.argv[1:]
client, dropped = Client(address), Client(address)
mirror = client.mirror("key")
if use == "used":
    dropped.get("key")
    mirror.start()
    with member("data") as early:
        early.call(Counter.add)

options = {"stdout": sys.stdout, "stderr": sys.stderr, "working_directory": "."}
with daemon.DaemonContext(detach_process=how == "fork", **options):
    signal.alarm(60)
    files = [open(f"{number}.txt", "w") for number in range(20)]
    del dropped
    gc.collect()
    with client.lock("lock", 15), member("data") as late:
        late.call(Counter.add)
        mirror.start().wait_for(client.set("key", "new"))
        print(mirror["key"], late.read(lambda it: it.total), flush=True)
    gc.collect()
    for file in files:
        print("record", file=file, flush=True)
"""


@pytest.mark.parametrize("how", ["fork", "foreground"])
@pytest.mark.parametrize(("use", "calls"), [("unused", 1), ("used", 2)])
def test_daemon_keeps_its_files(processes, tmp_path, use, calls, how):
    pytest.importorskip("daemon", reason='pip install ".[slow]"')
    [node] = processes.cluster(1)
    (tmp_path / "program.py").write_text(PROGRAM)
    done = subprocess.run(
        [sys.executable, "program.py", node.http, use, how],
        cwd=tmp_path,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=5 * DEADLINE,
    )
    assert done.stdout == f"new {calls}\n", done.stderr
    assert "Traceback" not in done.stderr
    assert [it.read_text() for it in tmp_path.glob("*.txt")] == ["record\n"] * 20


RACE = """
import os, sys, threading
from hraftd.client.threaded.background import Background

background = Background()
started, next_iteration = threading.Event(), threading.Event()

def interfere(seconds):
    started.wait()
    background.reactor.runUntilCurrent = park
    if sys.argv[1] == "closed":
        os.closerange(3, 100)
    os.close(99)

def park():
    next_iteration.set()
    threading.Event().wait()

background.reactor.doIteration = interfere
background.call_soon(lambda: None)
started.set()
next_iteration.wait()
os._exit(0)
"""


@pytest.mark.parametrize("descriptors", ["closed", "open"])
def test_failed_poll_is_reported_unless_the_program_has_caused_it(descriptors):
    done = subprocess.run(
        [sys.executable, "-c", RACE, descriptors],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=True,
    )
    assert ("Bad file descriptor" in done.stderr) == (descriptors == "open")
