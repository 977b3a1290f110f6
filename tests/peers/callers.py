"""A server that listens for its peers, and the requests that they send."""

from typing import TYPE_CHECKING, Any

from twisted.internet.address import IPv4Address
from twisted.internet.protocol import Protocol
from twisted.logger import LogLevel

from hraftd import interfaces
from hraftd.common.log_throttle import LogThrottle
from hraftd.interfaces import (
    AddServer,
    Applied,
    ClientRequest,
    ReadConfirmation,
    ReadIndex,
    RemoveServer,
    TransferLeadership,
)
from hraftd.raft.configuration import Server, Suffrage
from hraftd.raft.messages import TimeoutNow
from tests.peers import N2, Caller, PeersTestCase, arguments_of, vote

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from tests.tools.network import Connection

#: One client request of each kind that peers forward.
CLIENT_REQUESTS = (
    ClientRequest(b"set"),
    ReadIndex(ReadConfirmation.MAJORITY),
    AddServer(Server("n4", "127.0.0.1:12004", "127.0.0.1:11004")),
    RemoveServer("n4"),
    TransferLeadership("n4"),
    TransferLeadership(None),
)

LATE = TimeoutNow(3, "n1")

#: The address of the callers.
HERE = IPv4Address("TCP", "192.0.2.7", 50000)


class Raw(Protocol):
    """A caller that writes bytes and remembers what comes back."""

    received = b""
    lost = False

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Any = None) -> None:
        self.lost = True


def origin(caller: Any) -> str:
    """Return how the log names a caller."""
    return f"{HERE.host} port {caller.port}"


class InboundTestCase(PeersTestCase):
    """A server ``n2`` that listens, and ways to call it."""

    def setUp(self) -> None:
        super().setUp()
        self.raft_server, self.factory = self.serve("n2")

    def connect(self, caller: Any) -> Connection:
        connection = self.network.join(caller, N2, source=HERE.host)
        caller.port = connection.client.local[1]
        return connection

    def stranger(self, data: bytes = b"") -> Raw:
        """Connect a caller that sends only ``data``."""
        caller = Raw()
        self.connect(caller)
        caller.transport.write(data)
        self.network.settle()
        return caller

    def greeting(self) -> Caller:
        """Connect a caller that has not sent its Hello yet."""
        caller = Caller()
        self.connect(caller)
        return caller

    def welcome(self, **changes: Any) -> Caller:
        """Connect a caller whose Hello is accepted."""
        caller = self.greeting()
        answer = caller.hello(**changes)
        self.network.settle()
        self.successResultOf(answer)
        return caller

    def ask(self, caller: Caller, request: Any, **changes: Any) -> Deferred[Any]:
        """Send a request, with some arguments changed."""
        command, arguments = arguments_of(request)
        answer: Deferred[Any] = caller.callRemote(command, **(arguments | changes))
        self.network.settle()
        return answer

    def assert_dropped(self, caller: Any, *reasons: str) -> None:
        """
        Check that the connection is closed with one log line, and others work.

        :param reasons: the log line must contain one of these.
        """
        self.network.settle()
        assert caller.lost
        [line] = self.logged(LogLevel.warn, LogLevel.error, LogLevel.critical)
        assert line.startswith(f"closed a connection from {origin(caller)} that "), line
        assert any(reason in line for reason in reasons), line
        assert len(line) < 400, line
        assert "\n" not in line
        other = self.welcome()
        self.successResultOf(self.ask(other, vote()))
        other.transport.loseConnection()
        self.network.settle()
        self.logged()
        # Keep the next log line from being suppressed because of this one.
        self.factory.log_throttle = LogThrottle(self.network.reactor)


LEADER = Server("n3", "127.0.0.1:12003", "127.0.0.1:11003")

REQUESTS = [
    interfaces.ClientRequest(b""),
    interfaces.ClientRequest(b"x" * (8 << 20)),
    *[interfaces.ReadIndex(assurance) for assurance in ReadConfirmation],
    *[
        interfaces.AddServer(Server("n4", "node4:12000", http, suffrage))
        for http in ("", "node4:11000")
        for suffrage in Suffrage
    ],
    interfaces.RemoveServer("n4"),
    interfaces.RemoveServer("n4", force=True),
    interfaces.TransferLeadership("n4"),
    interfaces.TransferLeadership(None),
]


def outcome_for(request: interfaces.LeaderRequest) -> object:
    """Return an outcome of the kind that a request has."""
    return Applied(7, "done") if isinstance(request, interfaces.ClientRequest) else 7
