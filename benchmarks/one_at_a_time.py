"""The time of one operation on an idle cluster, which is what a person waits for."""

from __future__ import annotations

import compileall
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.clients import figures_in
from benchmarks.grpc import GOPATH, compile_go
from benchmarks.measurements import Setting, Turn
from benchmarks.processes import ROOT, run_clients
from benchmarks.scenario import Scenario, roles
from benchmarks.systems.hraftd import Hraftd
from tests.tools.processes import environment

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.measurements import Trial
    from benchmarks.systems.cluster import Cluster, System

__all__ = ["OneAtATime"]

_INSTALL = (
    "install etcdctl and etcd's Go client "
    "(Debian: apt-get install etcd-client golang-go golang-etcd-server-dev)"
)

_GO_CLIENT = Path(__file__).with_name("one_client.go")
_PYTHON_CLIENT = Path(__file__).with_name("one_client.py")

#: How often a command runs in each turn.
_STARTS = 9

_TIMEOUT = 60

#: What the commands read.
_PREFIX, _KEY = "app/", "app/a"


@frozen
class OneAtATime(Scenario):
    """Commands and single requests, for which the clusters take turns."""

    LABELS = {
        "get_ms": "the command get, ms",
        "run_ms": "the command run, ms",
        "script_ms": "a Python script with one call, ms",
        "event_ms": "a change reaches a watch at a follower, ms",
        "handover_ms": "a lock's handover through a follower, ms",
        "write_ms": "a write, ms",
        "read_ms": "a read, ms",
        "lock_ms": "taking and releasing a free lock, ms",
    }

    def why_missing(self) -> str | None:
        has_library = (GOPATH / "src" / "go.etcd.io" / "etcd" / "clientv3").is_dir()
        has_programs = shutil.which("go") and shutil.which("etcdctl")
        return None if has_library and has_programs else _INSTALL

    def measure(self, systems: Sequence[System], trial: Trial) -> Iterator[Turn]:
        """Measure each figure on all systems before the next figure."""
        with ExitStack() as stack:
            clusters = {}
            for system in systems:
                cluster = stack.enter_context(Setting().cluster(system, trial))
                clusters[system] = cluster
                if isinstance(system, Hraftd):
                    # As pip does. Otherwise each command would compile its modules.
                    compileall.compile_dir(system.root / "hraftd", quiet=1)
            for number in range(1, trial.rounds + 1):
                figures: dict[System, dict[str, float]] = {it: {} for it in systems}
                for name in self.LABELS:
                    operation = name.removesuffix("_ms")
                    for system, cluster in clusters.items():
                        figures[system][name] = 1000 * _time(operation, system, cluster)
                for system, measured in figures.items():
                    yield Turn(number, system.name, measured)


def _time(operation: str, system: System, cluster: Cluster) -> float:
    """Return the median seconds of an operation, or raise ``ValueError``."""
    leader, (follower, _) = roles(cluster)
    addresses = [f"localhost:{node.http}" for node in (leader, follower)]
    is_ours = isinstance(system, Hraftd)
    root = system.root if isinstance(system, Hraftd) else ROOT
    commands = _our_commands(addresses[0]) if is_ours else _etcd_commands(addresses[0])
    if operation in commands:
        _run(commands["set"], root)
        return median(_run(commands[operation], root) for _ in range(_STARTS))
    # A node sends events to the Go client too, and that is the lighter one.
    if is_ours and operation != "event":
        client = ["env", f"PYTHONPATH={root}", sys.executable, "-P", _PYTHON_CLIENT]
    else:
        client = [compile_go(_GO_CLIENT)]
    output = run_clients([*map(str, client), operation, *addresses], _TIMEOUT)
    seconds: float = figures_in(output, system.name)["seconds"]
    return seconds


def _our_commands(address: str) -> dict[str, list[str]]:
    python = sys.executable, "-P"
    hraftd = *python, "-m", "hraftd", "--endpoint", address
    script = f"import hraftd; assert hraftd.Client({address!r}).get({_KEY!r})"
    return {
        "set": [*hraftd, "set", _KEY, "1"],
        "get": [*hraftd, "get", _KEY],
        "run": [*hraftd, "run", "--env", _PREFIX, "--", "true"],
        "script": [*python, "-c", script],
    }


def _etcd_commands(address: str) -> dict[str, list[str]]:
    """Return what a user of etcd would run instead of each of our commands."""
    etcdctl = "etcdctl", "--endpoints", address
    get = *etcdctl, "get"
    shell = "sh", "-c", 'KEYS=$("$@") && KEYS=$KEYS exec env true', "sh"
    return {
        "set": [*etcdctl, "put", _KEY, "1"],
        "get": [*get, _KEY],
        "run": [*shell, *get, "--prefix", _PREFIX],
        "script": [*get, _KEY],
    }


def _run(command: Sequence[str], root: Path) -> float:
    """Return the seconds that a command takes, or raise ``ValueError`` if it fails."""
    variables = environment({"PYTHONPATH": str(root)})
    began = time.perf_counter()
    done = subprocess.run(
        command, env=variables, capture_output=True, timeout=_TIMEOUT, check=False
    )
    seconds = time.perf_counter() - began
    if done.returncode:
        raise ValueError(f"{command} failed: {done.stderr.decode().strip()}")
    return seconds
