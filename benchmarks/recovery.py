"""
How long a node takes to start with a long log.

The log is written directly with hraftd's storage, as a node that never took a snapshot
would have left it. Sending a million requests would take minutes and produce the same
log. The node is the only member of its cluster, so the measurement does not include
waiting for other nodes to vote.
"""

from __future__ import annotations

import time
import uuid
from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.asking import ask, until
from benchmarks.measurements import MIB, Trial
from benchmarks.requests import key_name, value_of
from benchmarks.scenario import Scenario
from benchmarks.systems.hraftd import HraftdCluster
from hraftd.kv.codec import encode_command
from hraftd.kv.commands import Set
from hraftd.raft.configuration import Configuration, Server
from hraftd.raft.messages import Entry, HardState, NoOp
from hraftd.storage.database import Database

if TYPE_CHECKING:
    from pathlib import Path

    from benchmarks.systems.cluster import System

__all__ = ["Recovery", "write_log"]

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
