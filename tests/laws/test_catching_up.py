"""
A follower of the history that is faster than the writers reaches the present, and sees
each change once. A slower one sees each change once until it is told to start again.

The followers are watches of each protocol, a client that resyncs, and a new member. The
judge is the writer's own list of what it was told. Each test also proves that it has
reached the situations in which a follower could be dropped.
"""

import json
import re
from base64 import b64decode
from collections import Counter
from random import Random

import pytest
from attrs import evolve
from h2.connection import H2Connection
from h2.events import DataReceived
from twisted.internet.defer import Deferred
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.internet.task import deferLater
from twisted.logger import capturedLogs, formatEvent

from hraftd.common.tuning import Tuning
from hraftd.node.web.watching.watcher import Watcher
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from tests.etcd_api.grpc import framed, message, parse
from tests.laws.nodes import etcd, running
from tests.laws.probes import Probes
from tests.tools.etcd_json import encoded, prefix
from tests.tools.seeds import SEED
from tests.tools.virtual_cluster import VirtualCluster, host_of

pytestmark = pytest.mark.medium

#: How many changes a follower takes for each one that is written.
FAST, SLOW = 1.3, 0.2

#: Values are large, so that a follower that waits soon fills its connection's buffers.
VALUE_BYTES, MOST_PUTS, HISTORY_CHANGES = 4000, 8, 100

TUNING = Tuning(
    history_changes=HISTORY_CHANGES,
    undo_bytes=HISTORY_CHANGES * (VALUE_BYTES + 400),
    backlog_bytes=HISTORY_CHANGES * VALUE_BYTES,
    watch_step_bytes=2 * VALUE_BYTES,
    watch_step_changes=4,
    catch_up_steps=2,
    chunk_bytes=20_000,
)

#: How hraftd's own API spells the start of the keys.
NATIVE_PREFIX = "etcd/key/k"


class Writer:
    """Writes transactions of random sizes, and lists their changes."""

    def __init__(self, cluster, rng, keys):
        self._cluster, self._rng, self._keys = cluster, rng, keys
        self.changes = []

    def write(self):
        """Write one revision, and return its number of changes."""
        first, count = len(self.changes), self._rng.randint(1, MOST_PUTS)
        keys = [f"k{(first + it) % self._keys:05}" for it in range(count)]
        puts = [{"request_put": {"key": it, "value": "v" * VALUE_BYTES}} for it in keys]
        reply = self._cluster.succeed(*etcd("kv/txn", success=puts), name="a")
        revision = int(reply.content["header"]["revision"])
        self.changes += [(revision, key) for key in keys]
        return count

    def write_until(self, count):
        while len(self.changes) < count:
            self.write()


class Watch(Protocol):
    """A watch on a connection of its own, which reads only as much as it may."""

    def __init__(self, start, speed, has_previous):
        self.start, self.speed, self.has_previous = start, speed, has_previous
        self.seen, self.allowance, self.is_cancelled = [], 0, False
        self.unparsed = b""

    def connectionMade(self):
        self.transport.write(self.request())

    def dataReceived(self, data):
        self.parse(data)
        if len(self.seen) >= self.allowance:
            self.transport.pauseProducing()

    def allow(self, changes):
        self.allowance += self.speed * changes
        if len(self.seen) < self.allowance:
            self.transport.resumeProducing()

    def lines(self, data):
        """Return the complete lines. Without chunks, these are the protocol's own."""
        *lines, self.unparsed = (self.unparsed + data).split(b"\n")
        return lines


class NativeWatch(Watch):
    def request(self):
        target = f"/watch?prefix={NATIVE_PREFIX}&after={self.start - 1}"
        heartbeat = "Hraftd-Heartbeat: true\r\n" if self.has_previous else ""
        return f"GET {target} HTTP/1.0\r\n{heartbeat}\r\n".encode()

    def parse(self, data):
        for line in self.lines(data):
            self.is_cancelled |= line == b"event: compacted"
            if line.startswith(b'data: {"key"'):
                event = json.loads(line.removeprefix(b"data: "))
                self.seen.append((event["index"], event["key"].rpartition("/")[2]))


class JsonWatch(Watch):
    def request(self):
        fields = {"start_revision": self.start, "prev_kv": self.has_previous}
        body = json.dumps(encoded({"create_request": prefix("k") | fields}))
        head = f"POST /v3/watch HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n"
        return (head + body).encode()

    def parse(self, data):
        for line in self.lines(data):
            result = json.loads(line)["result"] if line.startswith(b"{") else {}
            self.is_cancelled |= "canceled" in result
            for event in result.get("events", ()):
                pair = event["kv"]
                key = b64decode(pair["key"]).decode()
                self.seen.append((int(pair["mod_revision"]), key))


class GrpcWatch(Watch):
    def request(self):
        self._h2 = h2 = H2Connection()
        h2.initiate_connection()
        headers = {
            ":method": "POST",
            ":scheme": "http",
            ":authority": host_of("a"),
            ":path": "/etcdserverpb.Watch/Watch",
            "content-type": "application/grpc",
        }
        h2.send_headers(1, [*headers.items()])
        fields = (1, b"k"), (2, b"l"), (3, self.start), (6, int(self.has_previous))
        h2.send_data(1, framed(message((1, message(*fields)))))
        return h2.data_to_send()

    def parse(self, data):
        for event in self._h2.receive_data(data):
            if isinstance(event, DataReceived):
                self.unparsed += event.data
                self._h2.acknowledge_received_data(event.flow_controlled_length, 1)
        self.transport.write(self._h2.data_to_send())
        while len(self.unparsed) >= (end := 5 + int.from_bytes(self.unparsed[1:5])):
            response, self.unparsed = parse(self.unparsed[5:end]), self.unparsed[end:]
            # Field 4 cancels, 11 has the events, and an event's field 2 has its key.
            self.is_cancelled |= bool(response[4])
            for event in response[11]:
                pair = parse(parse(event)[2][0])
                self.seen.append((pair[3][0], pair[1][0].decode()))


@pytest.fixture
def reached(monkeypatch):
    """Count the rare situations that watchers get into."""
    probes, send_next, send_same = Probes(), Watcher.send_next, Watcher.send_same
    # This must be missed too if the method is never called.
    probes.record("shares a large revision", False)

    def probe_next(watcher):
        history = watcher._watchers.history
        index = history.index_at(watcher.position or 0)
        probes.record("reads the backlog", 0 < index <= history.overdue)
        probes.record("has fallen out", watcher.position is not None and not index)
        has_more = send_next(watcher)
        is_inside = watcher.is_assembling
        probes.record("slow inside a revision", is_inside and watcher._is_paused)
        probes.record("waits for another", any(watcher._watchers.waiting.values()))
        return has_more

    def probe_same(watcher, sent):
        is_sent = send_same(watcher, sent)
        is_large = sent.size > 5 * VALUE_BYTES
        probes.record("shares a large revision", is_sent and is_large)
        return is_sent

    monkeypatch.setattr(Watcher, "send_next", probe_next)
    monkeypatch.setattr(Watcher, "send_same", probe_same)
    return probes


@pytest.mark.parametrize("keys", [2 * MOST_PUTS, 10**5], ids=["overwritten", "new"])
def test_watch_sees_each_change_once(tmp_path, reached, keys):
    rng = Random(SEED)
    with running(tmp_path, "a", TUNING) as cluster:
        cluster.network.window = 2 * VALUE_BYTES
        writer = Writer(cluster, rng, keys)
        writer.write_until(HISTORY_CHANGES - 2 * MOST_PUTS)
        starts = [revision for revision, _ in writer.changes[: 2 * MOST_PUTS]]
        watches = [
            kind(rng.choice(starts), speed, has_previous)
            for kind in (NativeWatch, JsonWatch, GrpcWatch)
            for speed in (FAST, FAST, SLOW)
            for has_previous in (False, True)
        ]
        with cluster.user.running():
            for watch in watches:
                factory = ClientFactory.forProtocol(lambda watch=watch: watch)
                cluster._user.connectTCP(host_of("a"), 2379, factory)
        cluster.wait(1)

        def allow(changes):
            with cluster.user.running():
                for watch in watches:
                    watch.allow(changes)
            cluster.wait(0.05)

        def due(watch):
            return [change for change in writer.changes if change[0] >= watch.start]

        # Nobody reads during this burst, which outlasts the history.
        writer.write_until(1.5 * HISTORY_CHANGES)
        while len(writer.changes) < 7.5 * HISTORY_CHANGES:
            allow(writer.write())
        for watch in watches:
            assert watch.speed == SLOW or watch.seen == due(watch)
        allow(10**6)
        cluster.wait(1)
        for watch in watches:
            # A revision that is rebuilt from the keys has them in order.
            assert sorted(watch.seen) == sorted(due(watch)[: len(watch.seen)])
            assert watch.is_cancelled != (len(watch.seen) == len(due(watch)))
        assert any(watch.is_cancelled for watch in watches)
        history = cluster.nodes["a"].gateway.store.history
        assert history.index_at(history.first) > history.overdue, "the backlog is freed"
    assert not reached.missed()


def test_resyncing_client_needs_one_listing(tmp_path, monkeypatch):
    # Otherwise any stream would buffer all the changes that this test makes.
    monkeypatch.setattr("hraftd.client.transport.bodies.READ_AHEAD", VALUE_BYTES)
    rng, keys, seen, allowance = Random(SEED), 5 * HISTORY_CHANGES, [], 0
    with running(tmp_path, "a", TUNING) as cluster:
        cluster.network.window = 2 * VALUE_BYTES
        writer = Writer(cluster, rng, keys)
        writer.write_until(keys)
        client, reactor = cluster.new_client(1)

        async def consume():
            async for event in client.watch(NATIVE_PREFIX, after=1, resync=True):
                seen.append(event)
                while len(seen) >= allowance:
                    await deferLater(reactor, 0.01)

        with reactor.program.running():
            consuming = Deferred.fromCoroutine(consume())
        cluster.wait(1)
        listed = len(writer.changes)
        history = cluster.nodes["a"].gateway.store.history
        is_outlasted = False
        while len(writer.changes) < listed + 1.2 * keys:
            allowance += 2 * writer.write()
            cluster.wait(0.02)
            is_dropped = history.index_at(history.first) > writer.changes[listed][0]
            is_outlasted |= is_dropped and len(seen) < keys
        assert is_outlasted, "the history still had what followed the listing"
        assert not consuming.called
    assert [event.kind for event in seen].count("resync") == 1
    changes = [(it.index, it.key.rpartition("/")[2]) for it in seen if it.kind == "set"]
    assert sorted(changes[:keys]) == sorted(writer.changes[listed - keys : listed])
    assert changes[keys:] == writer.changes[listed:]


def test_new_member_needs_one_snapshot(tmp_path, monkeypatch):
    policy = SnapshotPolicy(threshold_entries=5, trailing_entries=2, expansion_factor=0)
    run = VirtualCluster._run
    monkeypatch.setattr(
        VirtualCluster,
        "_run",
        lambda it, settings, *more: run(it, evolve(settings, snapshots=policy), *more),
    )
    rng, keys, changes_per_second = Random(SEED), HISTORY_CHANGES, 50
    with running(tmp_path, "a", TUNING) as cluster, capturedLogs() as events:
        writer, leader = Writer(cluster, rng, keys), cluster.nodes["a"].server
        writer.write_until(keys)
        link = host_of("a"), host_of("b")
        cluster.network.rates[link] = FAST * changes_per_second * VALUE_BYTES
        cluster.change_members("a", "add", peerURLs=[f"http://{host_of('b')}:2380"])
        cluster.names = "ab"
        cluster.start("b", initial_cluster_state="existing")
        most_kept = 0
        while len(leader.configuration.voters) < 2:
            assert len(writer.changes) < 10 * keys, "the member never catches up"
            cluster.wait(writer.write() / changes_per_second)
            log = leader.consensus.log
            most_kept = max(most_kept, log.snapshot_index + 1 - log.first_index)
        assert most_kept > 2 * policy.trailing_entries, "it needed no extra entries"
        writer.write()
        listing = etcd("kv/range", **prefix("k"), keys_only=True, serializable=True)
        cluster.wait(1)
        pairs = cluster.succeed(*listing, name="b").content["kvs"]
    versions = {b64decode(it["key"]).decode(): int(it["version"]) for it in pairs}
    assert versions == Counter(key for _, key in writer.changes)
    lines = "\n".join(map(formatEvent, events))
    assert len(re.findall("restored the leader's snapshot", lines)) == 1
