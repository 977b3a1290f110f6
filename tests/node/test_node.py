"""One node as a hierarchy of services, on a reactor of memory."""

from __future__ import annotations

import gc
import json
import sqlite3
import subprocess
import sys
import time
from collections import deque
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, cast

import pytest
from attrs import evolve
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import CannotListenError, ConnectionDone
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraftd.gateway.client_requests import Gateway
from hraftd.gateway.forwarding import OnFollower
from hraftd.gateway.reads import ReadLevel
from hraftd.node.node import CannotStart, Node, Settings
from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.messages import Entry, HardState
from hraftd.security.directory import make_directory
from hraftd.server.raft_server import RaftServer
from hraftd.server.snapshots import SnapshotPolicy
from hraftd.storage.sqlite_storage import SqliteStorage
from hraftd.web.site import HttpSite
from tests.security.test_directory import Reactor as WithThreads

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from twisted.internet.interfaces import IListeningPort

ME = Server("node0", "localhost:12000", "localhost:11000")
WRITE = b'POST /key HTTP/1.1\r\nHost: x\r\nContent-Length: 13\r\n\r\n{"foo":"bar"}'
MOVED = evolve(ME, raft="localhost:1", http="localhost:2")
SETTINGS = Settings(
    me=ME,
    raft_endpoint="tcp:12000:interface=127.0.0.1",
    http_endpoint="tcp:11000:interface=127.0.0.1",
    data_dir=None,
)


class Reactor(MemoryReactorClock):
    """Takes what the disk's thread hands over, but calls it in its own thread only."""

    def __init__(self) -> None:
        MemoryReactorClock.__init__(self)
        self._handed_over: deque[tuple[Any, Any, Any]] = deque()

    def callFromThread(self, callable: Any, *args: Any, **kwargs: Any) -> None:
        self._handed_over.append((callable, args, kwargs))

    def advance(self, amount: float) -> None:
        while self._handed_over:
            callable, args, kwargs = self._handed_over.popleft()
            self.callLater(0, callable, *args, **kwargs)
        MemoryReactorClock.advance(self, amount)


@pytest.fixture
def events() -> Iterator[list[str]]:
    seen: list[str] = []

    def observe(event: Any) -> None:
        if event["log_level"].name in ("info", "warn", "critical"):
            seen.append(event["log_format"].format(**event))

    globalLogPublisher.addObserver(observe)
    yield seen
    globalLogPublisher.removeObserver(observe)


def fail(reason: str) -> None:
    raise AssertionError(reason)


class TestSecure(SynchronousTestCase):
    def setUp(self) -> None:
        folder = TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        directory = Path(folder.name)
        make_directory(directory)
        self.reactor = Reactor()
        self.reactor.getThreadPool = WithThreads  # type: ignore[attr-defined]
        self.node = Node(evolve(SETTINGS, secure=directory), self.reactor, fail)
        self.node.startService()
        self.reactor.pump([0.025] * 100)

    def test_a_handshake_that_nobody_finishes(self) -> None:
        """A client has as long for it as for a request, a peer as for Hello."""
        for server, seconds in ((0, 10), (1, 75)):
            connection = StringTransport()
            aborted: list[int] = []
            connection.abortConnection = connection.loseConnection = (  # type: ignore[method-assign]
                lambda aborted=aborted: aborted.append(1)
            )
            factory = self.reactor.tcpServers[server][1]
            layer = factory.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1))
            layer.makeConnection(connection)
            layer.dataReceived(b"\x16\x03\x01\x02\x00\x01")
            self.reactor.pump([0.5] * (2 * seconds - 2))
            assert not aborted
            self.reactor.pump([0.5] * 40)
            assert aborted
            layer.connectionLost(Failure(ConnectionDone()))
        # Nothing is left that looks at the directory.
        self.successResultOf(self.node.stopService())
        assert self.reactor.getDelayedCalls() == []


class TestInMemory(SynchronousTestCase):
    def setUp(self) -> None:
        self.start(SETTINGS)

    def start(self, settings: Settings, seconds: float = 2.5) -> None:
        self.reactor = Reactor()
        self.node = Node(settings, self.reactor, fail)
        self.node.startService()
        self.reactor.pump([0.025] * int(40 * seconds))

    def request(self, request: bytes) -> StringTransport:
        """Make a request, and return the connection with its answer."""
        _, site, _, _ = self.reactor.tcpServers[1]
        channel = self.channel = site.buildProtocol(None)
        transport = StringTransport()
        transport.abortConnection = transport.loseConnection
        channel.makeConnection(transport)
        channel.dataReceived(request)
        self.reactor.pump([0.0] * 5)
        return transport

    def test_snapshot_settings(self) -> None:
        """It takes snapshots as often as it was told."""
        policy = SnapshotPolicy(threshold_entries=4, trailing_entries=1)
        self.start(evolve(SETTINGS, snapshots=policy))
        for _ in range(5):
            transport = self.request(WRITE)
            assert transport.value().startswith(b"HTTP/1.1 200 OK\r\n")
        self.reactor.pump([0.025] * 10)
        transport = self.request(b"GET /status HTTP/1.1\r\nHost: x\r\n\r\n")
        status = json.loads(transport.value().partition(b"\r\n\r\n")[2])
        assert status["snapshot_index"] >= 4
        assert status["first_log_index"] >= status["snapshot_index"]

    def test_read_level_setting(self) -> None:
        """Reads that ask for nothing are as fresh as it was told."""
        self.start(evolve(SETTINGS, read_level=ReadLevel.STRONG))
        transport = self.request(b"GET /key/x?freshness=1s HTTP/1.1\r\nHost: x\r\n\r\n")
        assert b"not strong" in transport.value()

    def test_on_follower_setting(self) -> None:
        """Told to pass writes on, it tries that before it gives up."""
        join = evolve(SETTINGS, join=("localhost:9",))
        # A member; only that it has no leader.
        self.patch(RaftServer, "is_member", True)
        for way, tries in ((OnFollower.ERROR, False), (OnFollower.FORWARD, True)):
            self.start(evolve(join, on_follower=way))
            transport = self.request(WRITE)
            assert (transport.value() == b"") == tries
            self.reactor.pump([0.05] * 41)
            assert transport.value().startswith(b"HTTP/1.1 503 ")

    def test_stops(self) -> None:
        """Whenever it stops, no service runs and nothing is left to happen."""
        for seconds in (0, 2.5):
            self.start(SETTINGS, seconds)
            stopped = self.node.stopService()
            self.reactor.pump([0.0] * 5)
            self.successResultOf(stopped)
            assert not any(service.running for service in self.node)
            assert self.reactor.getDelayedCalls() == []

    def test_hands_over_first(self) -> None:
        """A leader serves until it has found the next one; only then it drains."""
        handing_over: list[Deferred[None]] = []

        def hand_over(_: RaftServer, seconds: float) -> Deferred[None]:
            assert 0 < seconds <= 5
            handing_over.append(Deferred())
            return handing_over[0]

        self.patch(RaftServer, "hand_over", hand_over)
        stopped = self.node.stopService()
        self.reactor.pump([0.1] * 10)
        assert len(handing_over) == 1
        assert self.request(WRITE).value().startswith(b"HTTP/1.1 200 OK\r\n")
        self.channel.connectionLost(Failure(ConnectionDone()))
        *others, http = [service.running for service in self.node]
        assert all(others)
        assert not http
        handing_over[0].callback(None)
        self.reactor.pump([0.0] * 5)
        self.successResultOf(stopped)
        assert not any(service.running for service in self.node)

    def test_drains_behind_that(self) -> None:
        """What is taken before it stops is finished, here and at the leader."""
        draining: list[str] = []

        def drain(one: object, seconds: float) -> Deferred[None]:
            draining.append(type(one).__name__)
            return succeed(None)

        self.patch(RaftServer, "drain", drain)
        self.patch(Gateway, "drain", drain)
        self.successResultOf(self.node.stopService())
        assert sorted(draining) == ["Gateway", "RaftServer"]

    def test_stops_clients_last(self) -> None:
        """A connection that a client keeps open is closed, but only at the end."""
        transport = self.request(b"GET /status HTTP/1.1\r\nHost: x\r\n\r\n")
        assert not transport.disconnecting
        stopped = self.node.stopService()
        self.reactor.pump([0.0] * 5)
        assert transport.disconnecting
        assert not any(service.running for service in self.node)
        # The client does not go away by itself; it is not waited for much longer.
        self.assertNoResult(stopped)
        self.channel.connectionLost(Failure(ConnectionDone()))
        self.successResultOf(stopped)


#: Starts a node as ``hraftd`` does, asks it for a key, and prints all modules.
PROGRAM = """
import os, socket, sys
from threading import Thread

import hraftd.__main__
hraftd.__main__._leave_out_openssl()
from hraftd.cli import run_node as run
from hraftd.cli import tap
from hraftd.node import node as module
from hraftd.node.node import Node, Settings
from hraftd.raft.configuration import Server
from twisted.internet import reactor

def ask():
    with socket.create_connection(("127.0.0.1", http._port.getHost().port)) as client:
        client.sendall(b"GET /key/a HTTP/1.1\\r\\nHost: x\\r\\n\\r\\n")
        assert client.recv(8) == b"HTTP/1.1"
    print(*sys.modules, flush=True)
    os._exit(0)

module.IMPORT_AFTER = 60
anywhere = "tcp:0:interface=127.0.0.1"
me = Server("x", "localhost:12000", "localhost:11000")
node = Node(Settings(me, anywhere, anywhere, None), reactor, sys.exit)
node.startService()
*_, http = node
reactor.callWhenRunning(Thread(target=ask).start)
reactor.run()
"""


def test_answers_before_it_has_imported_everything() -> None:
    """Until then a node imports nothing that only other requests need."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )
    imported = set(done.stdout.split())
    assert "hraftd.web.fast_lane.lane" in imported
    unused = {
        *("prometheus_client", "treq", "hraftd.web.root"),
        *("cryptography", "service_identity", "hraftd.client.client"),
    }
    assert not unused & imported


def test_what_is_missing_ends_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """It shows at the start, and not with some request."""

    def prepare(site: HttpSite) -> None:
        raise ImportError("no klein")

    monkeypatch.setattr(HttpSite, "prepare", prepare)
    reactor, told = Reactor(), []
    Node(SETTINGS, reactor, told.append).startService()
    reactor.pump([0.05] * 3)
    [sentence] = told
    assert "no klein" in sentence


def test_port_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    """A port that is taken is why a node cannot start."""

    def refuse(reactor: Reactor, port: int, *_: object, **more: str) -> IListeningPort:
        raise CannotListenError(more["interface"], port, OSError(98, "in use"))

    monkeypatch.setattr(Reactor, "listenTCP", refuse)
    with pytest.raises(CannotStart, match=r"^cannot listen: .*127\.0\.0\.1:12000"):
        Node(SETTINGS, Reactor(), fail).startService()


@pytest.mark.parametrize(
    "endpoint",
    [
        "ssl:11000:privateKey=nowhere.pem",
        "tcp:11000:colour=red",
        "systemd:domain=INET:index=99",
        "fd:3",
    ],
)
def test_endpoint_that_cannot_be(endpoint: str) -> None:
    """Whatever Twisted stumbles over in an endpoint string is one sentence as well."""
    node = Node(evolve(SETTINGS, http_endpoint=endpoint), Reactor(), fail)
    with pytest.raises(CannotStart) as error:
        node.startService()
    assert str(error.value).startswith(f"cannot listen on {endpoint}: ")


class TestOnDisk:
    """What a data directory says at the next start."""

    @pytest.fixture
    def settings(self, tmp_path: Path) -> Settings:
        """Run a node once, and tell how."""
        settings = evolve(SETTINGS, data_dir=tmp_path / "data")
        self.run(settings)
        return settings

    def run(self, settings: Settings, until: Callable[[], bool] = lambda: True) -> None:
        """Start a node, wait until it has written what there is, and stop it."""
        reactor = Reactor()
        node = Node(settings, reactor, fail)
        node.startService()
        reactor.advance(0)
        deadline = time.monotonic() + 20
        while not until():
            assert time.monotonic() < deadline
            reactor.advance(0.001)
        self.wait(reactor, cast("Deferred[Any]", node.stopService()))

    @staticmethod
    def wait(reactor: Reactor, pending: Deferred[Any]) -> None:
        """Turn the reactor until that is done, which a thread may have to do."""
        done: list[object] = []
        pending.addCallback(done.append)
        deadline = time.monotonic() + 20
        while not done:
            assert time.monotonic() < deadline
            reactor.advance(0.001)

    def test_back(self, settings: Settings, events: list[str]) -> None:
        """With earlier state it is back, whatever it is told to join."""
        del events[:]
        self.run(evolve(settings, join=("elsewhere:1",)))
        assert any("node0 is back in cluster" in event for event in events)
        assert not any("is joining" in event for event in events)
        assert any("--join has no effect" in event for event in events)
        assert not any("knows" in event for event in events)

    def test_moved(self, settings: Settings, events: list[str]) -> None:
        """The operator hears if the cluster will go on dialling another address."""
        self.run(evolve(settings, me=MOVED))
        said = [event for event in events if "knows" in event]
        assert len(said) == 2
        assert (
            "node0 by the Raft address localhost:12000, not by localhost:1," in said[0]
        )
        assert (
            "node0 by the HTTP address localhost:11000, not by localhost:2," in said[1]
        )
        assert all("start with --join to change it" in event for event in said)
        assert not any("changed its addresses" in event for event in events)

    def test_moves(self, settings: Settings, events: list[str]) -> None:
        """With --join it changes its addresses; it leads, so nobody else is asked."""
        moved = evolve(settings, me=MOVED, join=("localhost:11000",))
        self.run(moved, until=lambda: any("has changed its" in one for one in events))
        said = [event for event in events if "knows" in event]
        assert len(said) == 2
        assert all("will be asked to update it" in event for event in said)
        assert not any("has no effect" in event for event in events)
        del events[:]
        self.run(moved)
        assert not any("knows" in event for event in events)
        assert any("--join has no effect" in event for event in events)

    def test_nonvoter_that_votes(self, settings: Settings, events: list[str]) -> None:
        """A member keeps its vote, and the operator hears how to change that."""
        self.run(evolve(settings, me=evolve(ME, suffrage=Suffrage.NONVOTER)))
        assert any("--nonvoter does not change that" in event for event in events)

    def test_nonvoter_begins_nothing(self, tmp_path: Path) -> None:
        """A node without a vote has no cluster to begin."""
        me = evolve(ME, suffrage=Suffrage.NONVOTER)
        node = Node(evolve(SETTINGS, me=me, data_dir=tmp_path), Reactor(), fail)
        with pytest.raises(CannotStart, match="with --nonvoter it cannot create"):
            node.startService()

    @pytest.fixture
    def removed(self, tmp_path: Path) -> Settings:
        """Leave a data directory as a node does that was removed, and tell of it."""
        reactor = Reactor()
        storage = SqliteStorage(tmp_path, ME.id, reactor)
        storage.load()
        others = Configuration((Server("node1", "x:1"),))
        saved = storage.save(HardState(1), [Entry(1, 1, others)], "the-cluster")
        self.wait(reactor, saved)
        self.wait(reactor, storage.close())
        return evolve(SETTINGS, data_dir=tmp_path)

    def test_told_to_join_once(self, tmp_path: Path) -> None:
        """A node that was to join, and has not, begins no cluster of its own later."""
        settings = evolve(SETTINGS, data_dir=tmp_path / "new")
        self.run(evolve(settings, join=("localhost:9",)))
        for _ in range(2):
            node = Node(settings, Reactor(), fail)
            with pytest.raises(CannotStart, match="has not finished joining"):
                node.startService()
            # Its process would end now; here it must let go of its files.
            del node
            gc.collect()

    def test_removed(self, removed: Settings) -> None:
        """A node that was removed says so in one line, and what to do."""
        with pytest.raises(CannotStart) as error:
            Node(removed, Reactor(), fail).startService()
        assert "removed from cluster the-cluster" in str(error.value)
        assert "start it with --join" in str(error.value)
        assert "\n" not in str(error.value)

    def test_removed_joins_again(self, removed: Settings, events: list[str]) -> None:
        """Told to join, it asks for its place again."""
        self.run(evolve(removed, join=("localhost:9",)))
        assert any("node0 is joining a cluster" in event for event in events)

    def test_never_a_member(self, settings: Settings) -> None:
        """A node that knows a cluster and is not its member has to be told to join."""
        assert settings.data_dir is not None
        file = settings.data_dir / "hraftd.sqlite3"
        with closing(sqlite3.connect(file)) as database, database:
            database.execute("DELETE FROM log")
        node = Node(settings, Reactor(), fail)
        with pytest.raises(CannotStart, match="start it with --join"):
            node.startService()
