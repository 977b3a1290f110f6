"""An in-memory node whose tables fill up quickly."""

import json
from random import Random
from typing import Any

from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hraftd.common.tuning import SharedTuning, Tuning
from hraftd.node.etcd_api.old_data.lease_sweeper import LeaseSweeper
from hraftd.node.gateway.expiry import Expiry
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.ready import Timing
from hraftd.server.raft_server import RaftServer
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.storage.memory_storage import MemoryStorage
from tests.tools.peers import build_links
from tests.tools.sites import build_gateway, build_site
from tests.web import ME, connect, received

#: Each table is full after this many rounds.
SIZE = 10

SNAPSHOTS = SnapshotPolicy(1, trailing_entries=0, expansion_factor=0)

TUNING = Tuning(
    shared=SharedTuning(
        idempotency_keys=SIZE, idempotency_chunk_keys=2, segment_keys=2, segments=5
    ),
    leaf_keys=8,
    sorted_leaves=2,
    history_changes=SIZE,
    undo_bytes=2000,
    backlog_bytes=2000,
    sent_bytes=10_000,
    deletion_bytes=200,
    deletion_prefixes=4,
    recent_entries=4,
    cached_responses=4,
)


class SmallNode:
    """A single node with small tables, and a connection to it."""

    def __init__(self) -> None:
        clock = self.clock = Clock()
        store = KeyValueStore(TUNING)
        self.server = server = RaftServer(
            ME.id,
            MemoryStorage(),
            store,
            build_links(ME.id, clock),
            clock,
            rng=Random(1),
            timing=Timing(memory_entries=4),
            snapshots=SNAPSHOTS,
            tuning=TUNING,
        )
        server.bootstrap(ME)
        server.startService()
        clock.pump([0.025] * 10)
        gateway = build_gateway(server, store, clock)
        self.site = build_site(gateway, server, clock)
        Expiry(server, store, clock).startService()
        LeaseSweeper(gateway, clock).startService()
        self.connection = connect(self.site)

    def send(self, line: str, body: str = "", *headers: str, over: Any = None) -> None:
        length = f"Content-Length: {len(body)}"
        lines = [f"{line} HTTP/1.1", "Host: x", *[length][: len(body)], *headers]
        channel, _ = over or self.connection
        channel.dataReceived("\r\n".join([*lines, "", body]).encode())
        self.clock.pump([0, 0.025])

    def ask(self, line: str, body: str = "", *headers: str, code: int = 200) -> None:
        self.send(line, body, *headers)
        _, transport = self.connection
        for _ in range(10):
            if not transport.value():
                self.clock.advance(0.025)
        [answer] = received(transport.value())
        assert answer.code == code, answer.body
        transport.clear()

    def etcd(self, method: str, **fields: object) -> None:
        self.ask(f"POST /v3/{method}", json.dumps(fields))

    def abandon(self, line: str, body: str = "") -> None:
        """Begin a request that waits, and close its connection."""
        channel, transport = connection = connect(self.site)
        self.send(line, body, over=connection)
        assert transport.value()[:12] in (b"", b"HTTP/1.1 200")
        channel.connectionLost(Failure(ConnectionLost()))
