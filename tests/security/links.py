"""TLS servers and clients that are connected in memory."""

import ssl
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP4ServerEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hraftd.security import contexts
from hraftd.security.certificates import new_authority, new_certificate
from hraftd.security.contexts import NODE_NAME, for_clients
from hraftd.security.credentials import NodeSecurity
from hraftd.security.directory import make_directory
from hraftd.security.tls import TlsClientEndpoint, TlsFactory, TlsLayer
from tests.tools.sites import build_site
from tests.tools.users import add_certificate, add_user
from tests.web import OneNode, received
from tests.web.secure import request

if TYPE_CHECKING:
    from pathlib import Path

CA, KEY = new_authority()
CERTIFICATE = new_certificate(CA, KEY, ["localhost", "127.0.0.1"]).pem


class Talk(Protocol):
    """A protocol that records the bytes it receives."""

    def __init__(self) -> None:
        self.heard = b""
        self.waiting: tuple[int, Deferred] | None = None
        self.over: Deferred = Deferred()

    def dataReceived(self, data: bytes) -> None:
        """Fire the waiting Deferred once enough bytes have arrived."""
        self.heard += data
        if self.waiting is not None and len(self.heard) >= self.waiting[0]:
            (_, heard), self.waiting = self.waiting, None
            heard.callback(self.heard)

    def hear(self, count: int) -> Deferred:
        heard: Deferred = Deferred()
        self.waiting = count, heard
        self.dataReceived(b"")
        return heard.addTimeout(10, reactor)

    def connectionLost(self, reason: Any = None) -> None:
        self.over.callback(None)


class Server:
    def __init__(self, **options: Any) -> None:
        self.made: list[Talk] = []
        self.failures: list[str] = []
        factory = Factory()
        factory.buildProtocol = self.build
        mutual = options.get("owner") is not None
        context = (
            contexts.for_inbound_peers(CERTIFICATE, CA)
            if mutual
            else contexts.for_http(CERTIFICATE)
        )
        self.factory = TlsFactory(
            factory,
            lambda: context,
            failed=lambda host, reason: self.failures.append(reason),
            **options,
        )
        self.port: Any = None

    def build(self, addr: object) -> Talk:
        self.made.append(Talk())
        return self.made[-1]

    async def listen(self) -> None:
        endpoint = TCP4ServerEndpoint(reactor, 0, interface="127.0.0.1")
        self.port = await endpoint.listen(self.factory)

    async def connect(self, context: Any = None, name: str = "localhost") -> Talk:
        """Connect a client, which uses TLS only if a context is given."""
        endpoint: Any = TCP4ClientEndpoint(
            reactor, "127.0.0.1", self.port.getHost().port
        )
        if context is not None:
            endpoint = TlsClientEndpoint(endpoint, context, name, reactor, 10)
        client = await endpoint.connect(Factory.forProtocol(Talk)).addTimeout(
            10, reactor
        )
        assert isinstance(client, Talk)
        return client

    async def close(self, *clients: Talk) -> None:
        for client in clients:
            client.transport.loseConnection()
        for one in (*clients, *self.made):
            await one.over.addTimeout(10, reactor)
        await self.port.stopListening()


async def pause() -> None:
    """Let the reactor run the calls that are due."""
    paused: Deferred = Deferred()
    reactor.callLater(0, paused.callback, None)
    await paused


if TYPE_CHECKING:
    Files = tuple[Path, Path]


class Link:
    """A TLS client that is connected to a server's TLS layer in memory."""

    def __init__(
        self,
        layer: TlsLayer,
        context: ssl.SSLContext,
        name: str,
        clock: Clock,
        session: ssl.SSLSession | None = None,
    ) -> None:
        self.layer, self.clock = layer, clock
        self.transport = StringTransport(lenient=True)
        layer.makeConnection(self.transport)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(
            self.incoming, self.outgoing, server_hostname=name, session=session
        )
        for _ in range(3):
            with suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
            self.exchange()

    def exchange(self) -> None:
        if data := self.outgoing.read():
            self.layer.dataReceived(data)
        self.clock.pump([0.001] * 5)
        self.incoming.write(self.transport.value())
        self.transport.clear()

    def read(self) -> bytes:
        self.exchange()
        data = b""
        with suppress(ssl.SSLWantReadError):
            while part := self.tls.read():
                data += part
        return data

    def send(self, data: bytes) -> bytes:
        self.tls.write(data)
        return self.read()

    def status(
        self, line: str, user: str | None = None, body: str = "", *headers: str
    ) -> int:
        [answer] = received(self.send(request(line, user, body, *headers)))
        return answer.code


class CertifiedNode:
    """An in-memory node with a real security directory, and the users app and other."""

    def __init__(self, folder: Path, *, fast_path: bool) -> None:
        self.folder, self.directory = folder, folder / "secure"
        make_directory(self.directory)
        add_user(self.directory, "app", ["write:app/"])
        password = add_user(self.directory, "other", ["write:other/"])
        self.other = f"other:{password}"
        self.clock = Clock()
        self.security = NodeSecurity(self.directory, [], self.clock)
        node = OneNode(self.clock)
        self.site = build_site(
            node.gateway,
            node.server,
            self.clock,
            fast_path=fast_path,
            security=self.security,
            allowed_origins=["https://trusted.example"],
        )

    def reload(self) -> None:
        # A change takes effect when the node sees it for the second time.
        for _ in range(2):
            self.security._apply(self.security._read())

    def issue(self, user: str, stem: str = "") -> Files:
        base = self.folder / (stem or user)
        files = base.with_suffix(".crt"), base.with_suffix(".key")
        add_certificate(self.directory, user, *files)
        self.reload()
        return files

    def connect(
        self, files: Files | None, name: str = "localhost", *, to_raft: bool = False
    ) -> Link:
        context = for_clients((self.directory / "ca.pem").read_bytes())
        if files is not None:
            context.load_cert_chain(*files)
        certificates = self.security.current.certificates
        if to_raft:
            layer = TlsLayer(Protocol(), certificates.peers_in, owner=NODE_NAME)
        else:
            layer = TlsLayer(self.site.buildProtocol(None), certificates.http)
        return Link(layer, context, name, self.clock)
