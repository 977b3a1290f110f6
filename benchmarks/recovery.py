"""
How long a node takes to start with a long log, or with many keys.

The long log is written directly with hraftd's storage, as a node that never took a
snapshot would have left it. Sending a million requests would take minutes and produce
the same log. The node is the only member of its cluster, so the measurements do not
include waiting for other nodes to vote.
"""

from __future__ import annotations

import signal
import time
import uuid
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from benchmarks.asking import ask, until
from benchmarks.measurements import MIB, Setting, Trial
from benchmarks.requests import key_name, value_of
from benchmarks.scenario import Scenario
from benchmarks.systems.etcd import count_keys, find_key
from benchmarks.systems.hraftd import Features, Hraftd, HraftdCluster
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set
from hraftd.raft.configuration import Configuration, Server
from hraftd.raft.messages import Entry, HardState, NoOp
from hraftd.storage.database import Database

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.systems.cluster import Node, System

__all__ = ["Recovery", "Restart", "write_log"]

_BATCH = 1000


def write_log(data_dir: Path, me: Server, entries: int) -> None:
    """
    Create the data directory of a single-node cluster with ``entries`` writes.

    Each write sets a different key to a 100-byte value.
    """
    database = Database(data_dir, me.id)
    database.open()
    try:
        database.write(
            HardState(1, me.id),
            [Entry(1, 1, Configuration((me,))), Entry(2, 1, NoOp())],
            str(uuid.uuid4()),
        )
        value = value_of(100)
        for first in range(0, entries, _BATCH):
            batch = [
                Entry(
                    3 + number,
                    1,
                    encode_command(Set(((key_name(number), value),))),
                )
                for number in range(first, min(first + _BATCH, entries))
            ]
            database.write(None, batch, None)
    finally:
        database.close()


@frozen
class Recovery(Scenario):
    """Start a node with a long log, and wait until it reports that it is ready."""

    LABELS = {"recovery_s": "until ready, s", "ready_mb": "memory, MB"}

    entries: int = 1_000_000

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        """Return the time from process start to readiness, and the memory in use."""
        entries = self.entries
        with trial.own_folder() as folder, system.cluster(folder) as cluster:
            assert isinstance(cluster, HraftdCluster)
            node = cluster.prepare()
            me = Server(
                node.name,
                f"localhost:{cluster.raft[0]}",
                f"localhost:{node.http}",
            )
            write_log(node.child.directory / "data", me, entries)
            start = time.monotonic()
            node.child.start()
            until(
                lambda: ask(node.http, "GET", "/readyz"),
                f"{node.name} with {entries} entries",
                300,
                0.01,
            )
            taken = time.monotonic() - start
            keys = ask(node.http, "GET", "/status")["keys"]
            if keys != entries:
                raise ValueError(f"{keys} keys after {entries} entries")
            [rss] = cluster.rss_bytes()
        return {"recovery_s": taken, "ready_mb": rss / MIB}


@frozen
class Restart(Scenario):
    """
    Fill a node through etcd's API, and start it after a kill and a clean stop.

    The node gets no rest before either, so it has no time to catch up on snapshots.
    """

    LABELS = {
        "after_kill_s": "after a kill, s",
        "after_stop_s": "after a clean stop, s",
        "ready_mb": "memory, MB",
    }

    keys: int = 1_000_000

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        """Return the time of each start, and the memory in use after the second."""
        if isinstance(system, Hraftd):
            system = evolve(system, features=Features(etcd_keys=True))
        setting = Setting(nodes=1, keys=self.keys, value_bytes=16, rests=False)
        with setting.cluster(system, trial) as cluster:
            [node] = cluster.nodes
            figures = {"after_kill_s": self._restart(node, signal.SIGKILL)}
            figures["after_stop_s"] = self._restart(node, signal.SIGTERM)
            figures["ready_mb"] = node.child.rss_bytes() / MIB
            if (keys := count_keys(node.http)) != self.keys:
                raise ValueError(f"{keys} keys instead of {self.keys} after a restart")
        return figures

    def _restart(self, node: Node, stop_signal: int) -> float:
        """Return the seconds from the new process's start until it has the last key."""
        node.child.send(stop_signal)
        node.child.ended()
        start = time.monotonic()
        node.child.start()
        until(lambda: find_key(node.http, self.keys - 1), "the last key", 300, 0.02)
        return time.monotonic() - start
