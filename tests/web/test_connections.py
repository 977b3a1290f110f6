"""The connection limit: idle connections are evicted, and busy ones are kept."""

from twisted.internet.error import ConnectionAborted
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure

from hraftd.common.parsing import ReadLevel
from hraftd.node.web.watching import watchers
from tests.tools.sites import build_site
from tests.web import OneNode
from tests.web.streams import Stream

LIMIT = 20

GET = b"GET /key/foo HTTP/1.1\r\nHost: x\r\n\r\n"
STATUS = b"GET /status HTTP/1.1\r\nHost: x\r\n\r\n"
WATCH = b"GET /watch HTTP/1.1\r\nHost: x\r\n\r\n"


class ClientPool:
    """Clients of a node that accepts few connections."""

    def __init__(self) -> None:
        self.clock = Clock()
        # The clock jumps, which ends the leader's lease.
        node = OneNode(self.clock, read_level=ReadLevel.LOCAL)
        self.site = build_site(
            node.gateway, node.server, self.clock, max_connections=LIMIT
        )

    def connect(self) -> StringTransport | None:
        """Open a connection one second later; return ``None`` if it is refused."""
        self.clock.advance(1)
        channel = self.site.buildProtocol(None)
        if channel is None:
            return None
        transport = StringTransport()
        transport.setTcpNoDelay = lambda enabled: None
        transport.channel = channel

        def abort() -> None:
            transport.disconnecting = True
            channel.connectionLost(Failure(ConnectionAborted()))

        transport.abortConnection = abort
        channel.makeConnection(transport)
        return transport


def test_longest_idle_connection_is_evicted_first() -> None:
    """A recently used connection is kept, whichever code path served it."""
    crowd = ClientPool()
    clients = [crowd.connect() for _ in range(LIMIT)]
    crowd.clock.advance(1)
    clients[0].channel.dataReceived(GET)
    clients[1].channel.dataReceived(STATUS)
    assert crowd.connect() is not None
    assert [client.disconnecting for client in clients[:4]] == [
        *(False, False, True, False)
    ]
    assert len(crowd.site.channels) == LIMIT


def test_new_clients_are_refused_while_all_connections_are_busy() -> None:
    """A single log line reports how many were refused."""
    events: list[dict[str, object]] = []
    crowd = ClientPool()
    clients = [crowd.connect() for _ in range(LIMIT)]
    for client in clients:
        client.channel.dataReceived(STATUS[:-2])
    globalLogPublisher.addObserver(events.append)
    try:
        assert [crowd.connect() for _ in range(30)] == [None] * 30
        assert [event["refused"] for event in events] == [1]
        crowd.clock.advance(35)
        for client in clients[1:]:
            client.channel.dataReceived(b"\r\n")
            client.channel.dataReceived(STATUS[:-2])
        assert crowd.connect() is None
        assert [event["refused"] for event in events] == [1, 31]
    finally:
        globalLogPublisher.removeObserver(events.append)
    assert not any(client.disconnecting for client in clients)


def test_connection_count_never_exceeds_the_limit() -> None:
    crowd = ClientPool()
    clients = [crowd.connect() for _ in range(100)]
    assert len(crowd.site.channels) == LIMIT
    assert [client.disconnecting for client in clients] == (
        [True] * (100 - LIMIT) + [False] * LIMIT
    )


def test_watchers_may_use_at_most_three_quarters_of_the_connections() -> None:
    crowd = ClientPool()
    clients = [crowd.connect() for _ in range(LIMIT)]
    for client in clients:
        client.channel.dataReceived(WATCH)
    codes = [client.value().split(b" ")[1] for client in clients]
    assert codes == [b"200"] * 15 + [b"503"] * 5
    writer = crowd.connect()
    writer.channel.dataReceived(GET)
    assert writer.value().startswith(b"HTTP/1.1 404")


def test_many_connections_do_not_raise_the_limit_on_watchers(monkeypatch) -> None:
    monkeypatch.setattr(watchers, "MAX_WATCHERS", 1)
    node = OneNode(Clock())
    site = build_site(node.gateway, node.server, node.clock, max_connections=100)
    assert [Stream(site).code for _ in range(2)] == [200, 503]
