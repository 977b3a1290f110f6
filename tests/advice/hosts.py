"""
Complete nodes on the simulator's network and disks, as their operator sees them.

A test starts nodes with command lines, reads their logs, and sends them HTTP requests.
"""

import json
import shutil
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.logger import LogLevel, formatEvent
from twisted.python.failure import Failure

from hraftd.cli.node.options import Options
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.transport.connections import Connections, new_agent
from hraftd.node.node import CannotStart, Node
from hraftd.node.secure_agent import SecureAgent
from hraftd.node.system import System
from hraftd.peers.hello import WIRE_VERSION
from hraftd.security.credentials import NodeSecurity
from hraftd.simulator.whole.system.disk import SimulatedStorage
from hraftd.simulator.whole.system.network import Network
from hraftd.simulator.whole.system.reactor import SimulatedReactor
from hraftd.testing.testbed.clock import World
from tests.tools.reactors import SynchronousReactor as WithThreads

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from twisted.logger import LogEvent

    from hraftd.common.tuning import Tuning

#: Seconds of virtual time after which a test stops waiting, and between two checks.
_DEADLINE, _INTERVAL = 90.0, 0.25

#: The seconds that a system call takes.
_COST = 1e-5


def _request(method: str, path: str, content: object, headers: dict) -> Request:
    body = None if content is None else json.dumps(content).encode()
    return Request(RequestKind.CHANGE, method, path, {}, headers, body)


@define(eq=False)
class Host:
    """A machine, and the command line with which it starts its node."""

    _hosts: Hosts = field(repr=False)
    id: str
    ip: str
    data_dir: Path
    join: Sequence[Host] = field(default=(), repr=False)
    #: Further options. They override the usual ones.
    options: Sequence[str] = ()
    #: The newest wire version that the node speaks.
    wire_version: int = field(default=WIRE_VERSION, kw_only=True)
    #: What the latest run has logged, including the reason why it exited.
    log: list[str] = field(factory=list, repr=False)
    reactor: SimulatedReactor | None = field(default=None, repr=False)
    storage: SimulatedStorage | None = field(default=None, repr=False)
    #: If the nodes of earlier runs were collected, their coroutines would run again.
    _nodes: list[Node] = field(factory=list, repr=False)

    @property
    def http(self) -> str:
        return f"{self.ip}:11000"

    @property
    def raft(self) -> str:
        return f"{self.ip}:12000"

    @property
    def is_running(self) -> bool:
        return self.reactor is not None

    @property
    def node(self) -> Node:
        """The node of the latest run."""
        return self._nodes[-1]

    def start(self) -> Host:
        """Start the node, or restart it if it is running."""
        self.kill()
        self.log.clear()
        words = ["--id", self.id, "--haddr", self.http, "--raddr", self.raft]
        if self.join:
            words += ["--join", ",".join(each.http for each in self.join)]
        options = Options()
        options.parseOptions([*words, *self.options, str(self.data_dir)])
        reactor = self.reactor = self._hosts.new_reactor(self.ip)
        system = System(
            rng=self._hosts.rng,
            new_storage=self._new_storage,
            wire_version=self.wire_version,
        )
        node = Node(options.settings, reactor, self._exit, system)
        self._nodes.append(node)
        with reactor.program.running():
            try:
                node.startService()
            except CannotStart as error:
                self._exit(str(error))
        return self

    def _new_storage(
        self, data_dir: Path, node_id: str, reactor: Any, tuning: Tuning
    ) -> Any:
        self.storage = SimulatedStorage(data_dir, node_id, reactor, tuning)
        return self.storage

    def _exit(self, reason: str) -> None:
        self.log.append(reason)
        self._hosts.world.after(0, self.reactor.program.process, self.kill)

    def kill(self) -> None:
        if self.reactor is not None:
            self.reactor.program.kill()
        if self.storage is not None:
            self.storage.crash()
        self.reactor = self.storage = None

    def empty(self) -> Host:
        """Stop the node, and delete its data directory."""
        self.kill()
        shutil.rmtree(self.data_dir)
        return self

    def ask(
        self, method: str, path: str, content: object = None, **headers: str
    ) -> Any:
        """Return the JSON of the node's response, or an empty dict if there is none."""
        return self._hosts.send(self.http, _request(method, path, content, headers))

    def begin(self, method: str, path: str, content: object = None) -> list[Any]:
        """Send a request, and return a list that will get the response."""
        return self._hosts.begin(self.http, _request(method, path, content, {}), 600.0)

    def status(self) -> Any:
        return self.ask("GET", "/status")

    def logs(self, advice: str) -> str:
        """Wait until the node has logged some advice, and return the line."""
        return self._hosts.until(
            lambda: next((line for line in self.log if advice in line), None), advice
        )

    def refuses(self, advice: str) -> str:
        """Wait until the node has exited with some advice, and return the line."""
        self._hosts.until(lambda: not self.is_running, f"{self.id} exits")
        assert advice in self.log[-1]
        return self.log[-1]

    def reports(self, advice: str) -> None:
        """Wait until the node's status has some advice."""
        self._hosts.until(lambda: advice in json.dumps(self.status()), advice)


class Hosts:
    """
    All machines of a test.

    :ivar exceptions: the tracebacks that nodes have logged.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.world, self.rng = World(), Random(0)
        self.network = Network(
            self.world, Random(0), names={"localhost": ["127.0.0.1"]}
        )
        self.all: list[Host] = []
        self.exceptions: list[str] = []
        self._numbers = count(1)
        self._reactor = self.new_reactor(self.new_ip())
        self._agent = new_agent(self._reactor)

    def log_in(self, secure: Path) -> None:
        """Send further requests with the current files of a security directory."""
        security = NodeSecurity(secure, [], self._reactor)
        self._agent = SecureAgent(self._reactor, security)

    def new_ip(self) -> str:
        return f"198.51.100.{next(self._numbers)}"

    def new_reactor(self, ip: str) -> SimulatedReactor:
        reactor: Any = SimulatedReactor(self.network, ip, ip)
        reactor.program.cost = _COST
        reactor.getThreadPool = WithThreads
        return reactor

    def new(self, node_id: str, *join: Host, options: Sequence[str] = ()) -> Host:
        """Return a machine that has no data, and whose node is not running."""
        ip = self.new_ip()
        self.all.append(Host(self, node_id, ip, self.directory / ip, join, options))
        return self.all[-1]

    def cluster(self, ids: str = "abc", options: Sequence[str] = ()) -> list[Host]:
        """Start a cluster that the first node leads, and that the others join."""
        first = self.new(ids[0], options=options).start()
        others = [self.new(each, first, options=options).start() for each in ids[1:]]
        self.until_members(first, *others)
        self.write(first, kept="1")
        return [first, *others]

    def observe(self, event: LogEvent) -> None:
        if event["log_level"] >= LogLevel.error and "log_failure" in event:
            self.exceptions.append(event["log_failure"].getTraceback())
        for host in self.all:
            process = host.reactor and host.reactor.program.process
            is_author = host.is_running and process is self.world.current
            if is_author and event["log_level"] >= LogLevel.info:
                host.log.append(formatEvent(event))

    def begin(self, address: str, request: Request, seconds: float) -> list[Any]:
        reactor = self._reactor
        outcomes: list[Any] = []
        with reactor.program.running():
            asking = Connections(reactor, self._agent).ask(address, request, seconds)
            asking.addBoth(outcomes.append)
        return outcomes

    def send(self, address: str, request: Request) -> Any:
        outcomes = self.begin(address, request, 15.0)
        while not outcomes:
            self.world.run_until(self.world.now + 0.01)
        return {} if isinstance(outcomes[0], Failure) else outcomes[0].content

    def until(self, condition: Callable[[], Any], what: str) -> Any:
        """Let time pass until a function returns something true, and return that."""
        deadline = self.world.now + _DEADLINE
        while not (result := condition()):
            logs = (f"{one.id}: {line}" for one in self.all for line in one.log[-8:])
            assert self.world.now < deadline, "\n".join([f"timed out: {what}", *logs])
            self.world.run_until(self.world.now + _INTERVAL)
        return result

    def write(self, host: Host, **pairs: str) -> None:
        self.change(host, "POST", "/key", pairs)

    def change(
        self, host: Host, method: str, path: str, content: object = None
    ) -> None:
        """Repeat a request, which the node may forward, until it succeeds."""

        def succeeds() -> bool:
            response = host.ask(method, f"{path}?forward", content)
            return bool(response) and "error" not in response

        self.until(succeeds, f"{method} {path} succeeds")

    def until_members(self, *hosts: Host) -> None:
        """Wait until each of these nodes lists just them, as voters."""
        wanted = {(host.id, host.raft, host.http, "voter") for host in hosts}

        def is_whole(host: Host) -> bool:
            members = host.status().get("members", ())
            listed = {(m["id"], m["raft"], m["http"], m["suffrage"]) for m in members}
            return listed == wanted

        self.until(lambda: all(map(is_whole, hosts)), "all nodes are voters")

    def until_healthy(self, *hosts: Host) -> None:
        """Wait until these voters accept writes, have the data and report no fault."""
        self.until_members(*hosts)
        for host in hosts:
            self.write(host, writer=host.id)
        expected = {"kept": "1"}, {"writer": hosts[-1].id}

        def is_healthy(host: Host) -> bool:
            found = host.ask("GET", "/key/kept"), host.ask("GET", "/key/writer")
            status = host.status()
            problems = (
                status[name] for name in ("leaderless", "slow", "other_clusters")
            )
            return found == expected and not any(problems)

        self.until(lambda: all(map(is_healthy, hosts)), "all nodes are healthy")
