"""Tests of the connections between servers, and their helpers."""

import gc
from random import Random
from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.internet.defer import Deferred, fail, succeed
from twisted.logger import LogLevel, formatEvent, globalLogPublisher
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.spelling import NATIVE
from hraftd.errors import WrongCluster
from hraftd.peers.client_commands import CLIENT_COMMANDS
from hraftd.peers.commands import RPCS
from hraftd.peers.hello import Greeting, Hello, Versions
from hraftd.peers.inbound import PeerFactory
from hraftd.peers.links import PeerLinks
from hraftd.raft.configuration import Configuration, Server
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    InstallSnapshot,
    InstallSnapshotResponse,
    Piece,
    Request,
    RequestVote,
    RequestVoteResponse,
    Response,
    Snapshot,
    TimeoutNow,
    TimeoutNowResponse,
)
from tests.tools.network import Connection, Network
from tests.tools.peers import build_links, build_peer_factory

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.interfaces import Applied, LeaderRequest

CLUSTER = "cluster-1"

#: Where the servers ``n2`` and ``n3`` listen.
N2, N3 = "127.0.0.1:12002", "127.0.0.1:12003"

#: The arguments of a peer's first message.
HELLO: dict[str, Any] = {
    "version": Versions().newest,
    "oldest": Versions().oldest,
    "cluster": CLUSTER,
    "sender": "n1",
    "receiver": "n2",
}

#: The Command for each class of requests.
COMMANDS = {Greeting: Hello, **RPCS, **CLIENT_COMMANDS}


def request_box(request: Any, tag: bytes = b"1") -> amp.AmpBox:
    """Return the box that a server sends for this request."""
    [box] = amp.parseString(COMMANDS[type(request)].question.write(tag, request))
    return box


def response_box(request: Any, outcome: Any, tag: bytes = b"1") -> amp.AmpBox:
    """Return the box with which a server answers a request."""
    [box] = amp.parseString(COMMANDS[type(request)].answer.write(tag, outcome))
    return box


def arguments_of(request: Any) -> tuple[type[amp.Command], dict[str, Any]]:
    """Return the Command for a request, and its arguments in Twisted's format."""
    command = COMMANDS[type(request)]
    flat = command.flat_request(request) if command.flat_request else request
    names = [name.decode() for name, _ in command.arguments]
    return command, {name: getattr(flat, name) for name in names}


@define(eq=False)
class FakeServer:
    """
    A stand-in for a RaftServer.

    :ivar hold: while set, requests wait in ``held`` for their answers.
    :ivar asked: the client requests that peers forwarded. Their responses wait in
        ``serving``, unless ``decide`` returns them immediately.
    """

    spelling = NATIVE

    server_id: str
    cluster_id: str | None = CLUSTER
    configuration: Configuration = field(factory=lambda: Configuration(()))
    requests: list[Request] = field(factory=list)
    hold: bool = False
    held: list[Deferred[Response]] = field(factory=list)
    respond: Callable[[Request], Any] | None = None
    admission: Deferred[None] | None = None
    asked: list[LeaderRequest] = field(factory=list)
    serving: list[Deferred[Applied | int]] = field(factory=list)
    decide: Callable[[LeaderRequest], Any] | None = None
    consensus: Any = None
    health: Any = None
    voter_floors: Any = None

    def admit(
        self, cluster_id: str, sender: str, *, is_listed: bool = True
    ) -> Deferred[None]:
        """Accept peers of the same cluster."""
        if self.admission is not None:
            return self.admission
        if cluster_id != self.cluster_id:
            return fail(WrongCluster(f"{self.server_id} is in {self.cluster_id}"))
        return succeed(None)

    def handle(self, request: Request) -> Deferred[Response]:
        """Answer a request, now or later."""
        self.requests.append(request)
        if self.respond is not None:
            return self.respond(request)
        if self.hold:
            self.held.append(Deferred())
            return self.held[-1]
        return succeed(response_for(request))

    def serve(self, request: LeaderRequest) -> Deferred[Applied | int]:
        """Serve a forwarded client request, now or later."""
        self.asked.append(request)
        if self.decide is not None:
            return self.decide(request)
        self.serving.append(Deferred())
        return self.serving[-1]


def response_for(request: Request) -> Response:
    """Return a response that identifies the request."""
    match request:
        case RequestVote():
            return RequestVoteResponse(request.term, vote_granted=True)
        case AppendEntries():
            return AppendEntriesResponse(
                request.term, True, request.prev_log_term, request.prev_log_index
            )
        case InstallSnapshot():
            end = request.piece.offset + len(request.piece.data)
            return InstallSnapshotResponse(request.term, end)
        case TimeoutNow():
            return TimeoutNowResponse(request.term)


class PeersTestCase(SynchronousTestCase):
    """
    A test case with a network that also watches the log.

    No failure may be logged or left unhandled in a Deferred.
    """

    def setUp(self) -> None:
        """
        Create the network and start capturing the log.

        Each test collects only its own garbage, which is fast.
        """
        gc.freeze()
        self.network = Network()
        self.events: list[dict[str, Any]] = []
        globalLogPublisher.addObserver(self.events.append)
        self.addCleanup(globalLogPublisher.removeObserver, self.events.append)

    def tearDown(self) -> None:
        """Check for unexpected failures."""
        gc.collect()
        failures = [
            formatEvent(event)
            for event in self.events
            if event.get("log_failure") or event.get("isError")
        ]
        assert failures == []

    def logged(self, *levels: LogLevel) -> list[str]:
        """Return the lines that hraftd has logged since the last call."""
        lines = [
            formatEvent(event)
            for event in self.events
            if event["log_level"] in (levels or (LogLevel.info, LogLevel.warn))
            and event["log_namespace"].startswith("hraftd.")
        ]
        self.events[:] = [event for event in self.events if event.get("log_failure")]
        return lines

    def serve(
        self, server_id: str = "n2", port: int = 12002, **options: Any
    ) -> tuple[FakeServer, PeerFactory]:
        raft_server = FakeServer(server_id)
        factory = build_peer_factory(raft_server, self.network.reactor, **options)
        self.network.sites[f"127.0.0.1:{port}"] = factory
        return raft_server, factory

    def links(self, *members: Server, **options: Any) -> PeerLinks:
        """Start the links of ``n1``, to these members if there are any."""
        links = build_links("n1", self.network.reactor, rng=Random(1), **options)
        links.startService()
        if members:
            links.configure(CLUSTER, members)
            self.network.settle()
        return links

    @property
    def connection(self) -> Connection:
        """The only open connection."""
        [connection] = self.network.open_connections
        return connection

    @property
    def timers(self) -> list[Any]:
        return list(self.network.clock.getDelayedCalls())

    def reset(self, connection: Connection) -> None:
        """Break a connection, and let both ends notice."""
        connection.server.reset()
        self.network.settle()

    def end(self, links: PeerLinks) -> None:
        """Check that the links can be stopped."""
        stopped = links.stopService()
        self.network.settle()
        self.successResultOf(stopped)


class Caller(amp.AMP):
    """A peer that follows AMP's rules and none of ours."""

    lost = False

    def connectionLost(self, reason: Any) -> None:
        super().connectionLost(reason)
        self.lost = True

    def callRemote(self, *args: Any, **arguments: Any) -> Deferred[dict[str, Any]]:
        """
        Send a command, and keep any failure for the test to inspect.

        AMP logs any failure that is still unhandled after it has run our callbacks.
        """
        answer: Deferred[dict[str, Any]] = Deferred()
        super().callRemote(*args, **arguments).addCallbacks(
            answer.callback, answer.errback
        )
        return answer

    def hello(self, **changes: Any) -> Deferred[dict[str, Any]]:
        """Send a Hello, which is valid unless ``changes`` says otherwise."""
        return self.callRemote(Hello, **(HELLO | changes))


def servers(**ports: int) -> tuple[Server, ...]:
    return tuple(Server(name, f"127.0.0.1:{port}") for name, port in ports.items())


def vote(term: int = 3, candidate_id: str = "n1") -> RequestVote:
    return RequestVote(term, candidate_id, 7, 2, pre_vote=True)


def append(*commands: bytes, leader_id: str = "n1", index: int = 7) -> AppendEntries:
    """Make a request that appends commands after ``index``."""
    entries = tuple(
        Entry(number, 3, command) for number, command in enumerate(commands, index + 1)
    )
    return AppendEntries(3, leader_id, index, 2, entries, 5)


def install(data: bytes = b"piece", leader_id: str = "n1") -> InstallSnapshot:
    """Make a request to install a snapshot of one chunk."""
    members = Configuration((Server("n1", "127.0.0.1:12001"),))
    snapshot = Snapshot(7, 2, members, len(data), bytes(range(32)))
    return InstallSnapshot(3, leader_id, snapshot, Piece(0, data), done=True)
