"""Whole nodes with etcd's flags, on the simulator's network and in virtual time."""

import json
import shutil
from functools import partial
from http.client import HTTPResponse
from io import BytesIO
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred
from twisted.internet.protocol import ClientFactory, Factory, Protocol
from twisted.python.failure import Failure

from hraftd.cli.etcd.translation import EtcdOptions
from hraftd.client import Client
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.transport.connections import new_agent
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.node import Node
from hraftd.node.survey import Survey
from hraftd.node.system import System
from hraftd.replicated.classes import Application
from hraftd.simulator.whole.system.disk import SimulatedStorage
from hraftd.simulator.whole.system.network import Network
from hraftd.simulator.whole.system.reactor import SimulatedReactor
from hraftd.simulator.whole.users.member import HostedMember
from hraftd.testing.testbed.clock import World
from tests.etcd_api.etcd_files import database, key_value, log, position, restore
from tests.replicated.tally import Tally

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from hraftd.node.settings import Settings

#: Enough seconds for two grace periods and an election.
PATIENCE = 40


def host_of(name: str) -> str:
    return f"10.0.0.{ord(name)}"


class VirtualCluster:
    """Starts, kills and wipes nodes, and uses them through HTTP or a client."""

    tuning = DEFAULT_TUNING
    #: Whether the nodes run their main loop for Linux, instead of Twisted's.
    is_optimized = False

    def __init__(
        self, directory: Path, names: str = "abc", *, has_class: bool = False
    ) -> None:
        """
        Start without nodes.

        :param names: a letter for each member.
        :param has_class: whether the members replicate a ``Tally``.
        """
        self.directory = directory
        self.names = names
        self.has_class = has_class
        #: The seconds by which the nodes' time of day is ahead.
        self.clock_error = 0
        #: The headers that identify the user of a request, unless it has others.
        self.credentials: dict[str, str] = {}
        self.flags: dict[str, str] = {}
        self.rng, self.world = Random(0), World()
        self.network = Network(self.world, self.rng)
        self.nodes: dict[str, Node] = {}
        #: The nodes that have concluded that they were removed, and would exit.
        self.exited: list[str] = []
        self._parts: dict[str, tuple[SimulatedReactor, SimulatedStorage]] = {}
        self._user: Any = SimulatedReactor(self.network, "user", "10.0.1.1")

    def start(self, names: str, **more: str) -> None:
        for name in names:
            self._start(name, {key.replace("_", "-"): it for key, it in more.items()})

    def _start(self, name: str, more: dict[str, str]) -> None:
        peers = (f"{it}=http://{host_of(it)}:2380" for it in self.names)
        flags = {
            "name": name,
            "data-dir": str(self.directory / name),
            "listen-client-urls": f"http://{host_of(name)}:2379",
            "listen-peer-urls": f"http://{host_of(name)}:2380",
            "initial-cluster": ",".join(peers),
        }
        options = EtcdOptions(flags | self.flags | more)
        options.parseOptions([])
        assert options.settings is not None
        reactor = SimulatedReactor(self.network, name, host_of(name))
        if self.is_optimized:
            reactor.use_optimized_loop()

        def new_storage(path: Path, node_id: str, *_: object, **__: object) -> Any:
            self._parts[name] = reactor, SimulatedStorage(path, node_id, reactor)
            return self._parts[name][1]

        system = System(rng=self.rng, new_storage=new_storage)
        self._run(options.settings, reactor, system)

    def _run(self, settings: Settings, reactor: Any, system: System) -> None:
        system = evolve(system, time_of_day=self.time_of_day, tuning=self.tuning)
        if self.has_class:
            settings = evolve(settings, application=Application(Tally).name)
        # A node's name in the cluster may differ from that of its machine.
        name = reactor.program.process.name
        on_removed = partial(self.exited.append, name)
        node = Node(settings, reactor, pytest.fail, system, on_removed=on_removed)
        self.nodes[name] = node
        with reactor.program.running():
            node.startService()
        if self.has_class:
            running = SimpleNamespace(reactor=reactor, node=node, fail=pytest.fail)
            with reactor.program.running():
                HostedMember(Tally, running, self.rng)

    def kill(self, names: str) -> None:
        for name in names:
            reactor, storage = self._parts.pop(name)
            reactor.program.kill()
            storage.crash()
            # If it were collected, its coroutines would run once more.
            _KILLED.append(self.nodes.pop(name))

    def freeze(self, name: str) -> None:
        """Replace a node with a process that accepts connections and never responds."""
        self.kill(name)
        reactor = SimulatedReactor(self.network, name, host_of(name))
        self.frozen = reactor.program
        with self.frozen.running():
            reactor.listenTCP(2380, Factory.forProtocol(Protocol))

    def wipe(self, name: str) -> None:
        self.kill(name)
        shutil.rmtree(self.directory / name)

    def wait(self, seconds: float) -> None:
        self.world.run_until(self.world.now + seconds)

    def until(self, condition: Callable[[], object], step: float = 0.05) -> None:
        deadline = self.world.now + 2 * PATIENCE
        while not condition():
            assert self.world.now < deadline
            self.wait(step)

    def send(
        self, name: str, request: Callable[[Client], Any], timeout: float = PATIENCE
    ) -> list[Any]:
        """Send a request to a node; return a list that will receive the outcome."""
        outcomes: list[Any] = []
        with self._user.program.running():
            address = f"{host_of(name)}:2379"
            client = Client(address, reactor=self._user, timeout=timeout, rng=self.rng)
            Deferred.fromCoroutine(_awaited(request(client))).addBoth(outcomes.append)
        return outcomes

    def ask(self, name: str, request: Callable[[Client], Any], *timeout: float) -> Any:
        outcomes = self.send(name, request, *timeout)
        self.until(lambda: outcomes)
        if isinstance(outcomes[0], Failure):
            outcomes[0].raiseException()
        return outcomes[0]

    def write(self, name: str, key: str, timeout: float = PATIENCE) -> None:
        self.ask(name, lambda client: client.set(key, "v"), timeout)

    def send_change(self, name: str, method: str, **fields: object) -> list[Any]:
        path, body = f"/v3/cluster/member/{method}", json.dumps(fields).encode()
        request = Request(RequestKind.CHANGE, "POST", path, body=body)
        survey = Survey(self._user, new_agent(self._user))
        address = f"{host_of(name)}:2379"
        return self.send(name, lambda _: survey.send(address, request, 20))

    def change_members(self, name: str, method: str, **fields: object) -> None:
        replies = self.send_change(name, method, **fields)
        self.until(lambda: replies)
        assert replies[0].status == 200

    def has(self, name: str, key: str) -> bool:
        return bool(self.ask(name, lambda it: it.get(key, level="linearizable")))

    def client_urls(self, name: str) -> dict[str, str]:
        members = self.nodes[name].server.configuration.voters
        return {member.id: member.http for member in members}

    def until_published(self) -> None:
        """Wait until all running nodes list each other as voters that have started."""
        nodes = self.nodes
        self.until(
            lambda: all(self.client_urls(x).get(y) for x in nodes for y in nodes)
        )

    def time_of_day(self) -> float:
        return NOW + self.world.now + self.clock_error

    def boot(self) -> None:
        self.start(self.names)
        self.until_published()
        nodes = self.nodes.values()
        self.until(lambda: all(it.server.health.has_caught_up for it in nodes))
        self.wait(1)

    def begin(
        self, line: str, body: Any = b"", headers: Any = None, name: str = ""
    ) -> Exchange:
        """Send a request to a node, by default a random one."""
        host = host_of(name or self.rng.choice(self.names))
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        fields = {"Host": host, "Connection": "close", "Content-Length": len(body)}
        fields |= self.credentials | (headers or {})
        lines = (f"{key}: {it}\r\n" for key, it in fields.items())
        exchange = Exchange(f"{line} HTTP/1.1\r\n{''.join(lines)}\r\n".encode() + body)
        with self._user.program.running():
            factory = ClientFactory.forProtocol(lambda: exchange)
            self._user.connectTCP(host, 2379, factory)
        return exchange

    def finish(self, exchange: Exchange) -> Reply:
        self.until(lambda: exchange.is_over, step=0.002)
        response = HTTPResponse(exchange)
        response.begin()
        return Reply(response.status, response.headers, response.read())

    def request(self, *given: Any, **more: Any) -> Reply:
        return self.finish(self.begin(*given, **more))

    def succeed(self, *given: Any, **more: Any) -> Reply:
        reply = self.request(*given, **more)
        assert reply.status == 200, reply
        return reply

    def import_snapshot(self, revision: int, value: bytes, bump: int = 0) -> None:
        """Give all members what ``etcdutl snapshot restore`` writes."""
        items = {position(revision): key_value(b"w", revision, value)}
        meta = {}
        if bump:
            items[position(revision + bump)] = b""
            meta[b"scheduledCompactRev"] = position(revision + bump)
        members = {name: f"http://{host_of(name)}:2380" for name in self.names}
        wal = log(members, token=self.rng.getrandbits(32))
        for name in self.names:
            shutil.rmtree(self.directory / name, ignore_errors=True)
            restore(self.directory / name, database(key=items, meta=meta), wal)

    def elect(self, name):
        self.succeed("POST /leader?forward", {"id": name}, name=name)
        self.wait(0.2)

    @property
    def leader(self):
        """The name of the node that leads, if exactly one believes so."""
        leaders = [name for name, it in self.nodes.items() if it.server.leads]
        return leaders[0] if len(leaders) == 1 else None

    def links(self, name):
        """Return the links between a node and the others, in both directions."""
        others = (host_of(it) for it in self.names if it != name)
        return [(host_of(name), it)[::way] for it in others for way in (1, -1)]

    def stop(self, name):
        """Begin a graceful stop, and return its ``Deferred``."""
        with self.program(name).running():
            return self.nodes[name].stopService()

    def connect(self, protocol, name, port=2379):
        factory = ClientFactory.forProtocol(lambda: protocol)
        with self.user.running():
            self._user.connectTCP(host_of(name), port, factory)
        self.until(lambda: protocol.connected, step=0.001)
        return protocol

    def restart(self, leader="a"):
        self.kill(self.names)
        self.boot()
        self.elect(leader)

    def disk(self, name):
        return self._parts[name][1].disk

    def program(self, name):
        return self._parts[name][0].program

    @property
    def user(self):
        return self._user.program

    def new_client(self, number, **options):
        """Return a client of ``a`` on a host of its own, and that host's reactor."""
        reactor = SimulatedReactor(self.network, f"user{number}", f"10.0.2.{number}")
        with reactor.program.running():
            address = f"{host_of('a')}:2379"
            rng = Random(self.rng.random())
            return Client(address, reactor=reactor, rng=rng, **options), reactor

    def is_listening(self, name):
        return (host_of(name), 2379) in self.network.listeners


_KILLED: list[Node] = []


async def _awaited(call: Any) -> Any:
    return await call


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[VirtualCluster]:
    cluster = VirtualCluster(tmp_path)
    yield cluster
    cluster.kill("".join(cluster.nodes))


#: The time at which a test begins, and how indexes follow from the time.
NOW, START_OF_2026, INDEXES_PER_SECOND = 1_800_000_000, 1_767_225_600, 10**5


class Exchange(Protocol):
    """One HTTP request on a connection of its own."""

    def __init__(self, request: bytes) -> None:
        self._request, self.received, self.is_over = request, b"", False

    def connectionMade(self) -> None:
        self.transport.write(self._request)

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: object = None) -> None:
        self.is_over = True

    def makefile(self, mode: str) -> BytesIO:
        return BytesIO(self.received)


class Reply(NamedTuple):
    status: int
    headers: Any
    body: bytes

    @property
    def content(self) -> Any:
        return json.loads(self.body)
