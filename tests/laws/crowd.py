"""Callers that do not wait for each other, on nodes whose work takes virtual time."""

import json
import re
import ssl
from functools import partial
from itertools import count

from attrs import define
from hpack import Decoder
from twisted.internet.protocol import ClientFactory, Protocol

from hraftd.common.overload.load_shedder import LoadShedder
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.watching.watcher import Watcher
from hraftd.replicated.journal.replica import Replica
from hraftd.security.tls import TlsLayer
from hraftd.server.requests.proposals import Proposals
from tests.etcd_api.grpc import frames
from tests.laws.streams import header_block
from tests.tools.virtual_cluster import host_of

#: Each key with this in its name costs every node some time.
COSTLY = "job"


#: The port on which a node speaks TLS, if it is given these flags.
TLS_PORT = 2479
TLS_FLAGS = {
    "listen-client-urls": f"http://0.0.0.0:2379,https://0.0.0.0:{TLS_PORT}",
    "auto-tls": "true",
}


def _spend(cluster, seconds):
    program = cluster.program(cluster.world.current.name)
    program.now = program.spend_time() + seconds


def charge_for_work(cluster, monkeypatch, *, per_key, per_listing=0.0, per_call=0.0):
    """Make each costly key, listing and command of a class take so many seconds."""
    applied, page, run = Proposals.applied, KeyValueStore.page, Replica._run

    def apply_slowly(self, entry, result):
        if isinstance(entry.payload, bytes):
            _spend(cluster, per_key * entry.payload.count(COSTLY.encode()))
        applied(self, entry, result)

    def list_slowly(self, prefix, *given):
        _spend(cluster, per_listing if prefix == COSTLY else 0.0)
        return page(self, prefix, *given)

    def run_slowly(self, *given):
        _spend(cluster, per_call)
        return run(self, *given)

    monkeypatch.setattr(Proposals, "applied", apply_slowly)
    monkeypatch.setattr(KeyValueStore, "page", list_slowly)
    monkeypatch.setattr(Replica, "_run", run_slowly)
    for name in cluster.names:
        cluster.program(name).cost = 0.00001


def charge_for_refusals(cluster, monkeypatch, seconds):
    """Make each request that is refused in a flood take so many seconds."""
    refuses = LoadShedder.refuses

    def refuse_slowly(self, backlog):
        if is_refused := refuses(self, backlog):
            _spend(cluster, seconds)
        return is_refused

    monkeypatch.setattr(LoadShedder, "refuses", refuse_slowly)


def charge_for_handshakes(cluster, monkeypatch, seconds):
    """Make a node's answer to each TLS hello take so many seconds."""
    flush = TlsLayer._flush

    def flush_slowly(self):
        if self._server_name is None and not self._is_ready and self._to_send.pending:
            _spend(cluster, seconds)
        flush(self)

    monkeypatch.setattr(TlsLayer, "_flush", flush_slowly)


def charge_for_sending(cluster, monkeypatch, seconds):
    """Make each step of a watcher take so many seconds."""
    send_next = Watcher.send_next

    def send_slowly(self):
        _spend(cluster, seconds)
        return send_next(self)

    monkeypatch.setattr(Watcher, "send_next", send_slowly)


@define
class Outcome:
    """One attempt: ``"ok"``, ``"refused"`` or ``"late"``, once it has ended."""

    number: int
    node: str
    sent_at: float
    result: str | None = None
    ended_at: float = 0.0


class Callers:
    """Makes attempts, each of which has a number of its own for its keys."""

    def __init__(self, cluster):
        self.cluster, self.outcomes = cluster, []
        #: Assign another reactor to let the callers come from its host.
        self.reactor = cluster._user

    def attempt(self, node, timeout, ended=lambda _: None):
        cluster = self.cluster
        outcome = Outcome(len(self.outcomes), node, cluster.world.now)
        self.outcomes.append(outcome)

        def end(result):
            if outcome.result is None:
                outcome.result, outcome.ended_at = result, cluster.world.now
                ended(outcome)

        def give_up():
            if outcome.result is None:
                end("late")
                with self.reactor.program.running():
                    cancel()

        with self.reactor.program.running():
            cancel = self.send(node, outcome.number, timeout, end)
        cluster.world.after(timeout, None, give_up)

    def job(self, node, retries=2):
        """Make an attempt with a deadline of two seconds, and retry after a failure."""

        def ended(outcome):
            if outcome.result != "ok" and retries and not self.has_stopped:
                other = self.cluster.rng.choice(self.cluster.names)
                self.cluster.world.after(0.3, None, self.job, other, retries - 1)

        self.attempt(node, 2.0, ended)

    has_stopped = False

    def flood(self, rate, seconds):
        """Start jobs at random times, and return when the last has been started."""
        cluster, end = self.cluster, self.cluster.world.now + seconds
        while cluster.world.now < end:
            cluster.wait(cluster.rng.expovariate(rate))
            self.job(cluster.rng.choice(cluster.names))
        self.has_stopped = True

    def repeat(self, node, timeout, pause):
        """Make one attempt after another."""
        if not self.has_stopped:
            again = partial(self.cluster.world.after, pause, None, self.repeat)
            self.attempt(node, timeout, lambda _: again(node, timeout, pause))

    def count(self, result):
        return sum(each.result == result for each in self.outcomes)


class _HttpConnection(Protocol):
    """Carries one request at a time."""

    def __init__(self, request, on_response):
        self._request, self.on_response, self._received = request, on_response, b""

    def connectionMade(self):
        self.transport.write(self._request)

    def dataReceived(self, data):
        self._received += data
        head, _, body = self._received.partition(b"\r\n\r\n")
        length = re.search(rb"Content-Length: (\d+)\r", head + b"\r")
        if length and body and len(body) == int(length[1]):
            response, self._received = self._received, b""
            self.on_response(response)

    def connectionLost(self, reason=None):
        self.on_response(self._received)


_UNVERIFIED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_UNVERIFIED.check_hostname = False
_UNVERIFIED.verify_mode = ssl.CERT_NONE
_UNVERIFIED.set_ecdh_curve("prime256v1")


class HttpCallers(Callers):
    """
    Callers that give up by closing their connections.

    :ivar uses_tls: whether they connect to ``TLS_PORT``.
    :ivar reuses_connections: if not, each request has a connection of its own.
    :ivar is_behind_proxy: whether the node is never told that a caller has left.
    """

    uses_tls = reuses_connections = is_behind_proxy = False

    def __init__(self, cluster, request, is_ok=lambda _: True):
        """:param request: takes an attempt's number; returns its line and its body."""
        super().__init__(cluster)
        self._request, self._is_ok = request, is_ok
        self._idle = {name: [] for name in cluster.names}

    def send(self, node, number, timeout, end):
        line, body, *_ = self._request(number)
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        head = f"{line} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n"
        head += "" if self.reuses_connections else "Connection: close\r\n"
        request = f"{head}\r\n".encode() + body

        def on_response(response):
            connection.on_response = lambda _: None
            if response and self.reuses_connections:
                self._idle[node].append((connection, close))
            if response.startswith(b"HTTP/1.1 200") and self._is_ok(response):
                end("ok")
            else:
                is_refused = response.startswith(b"HTTP/1.1 503")
                end("refused" if is_refused else repr(response))

        if self._idle[node]:
            connection, close = self._idle[node].pop()
            connection.on_response = on_response
            connection.transport.write(request)
        else:
            connection = _HttpConnection(request, on_response)
            close = self._connect(node, connection)
        return (lambda: None) if self.is_behind_proxy else close

    def _connect(self, node, protocol):
        """Return a function that closes the new connection."""
        if self.uses_tls:
            protocol = TlsLayer(protocol, _UNVERIFIED, server_name="x")
            protocol.ready.addErrback(lambda _: None)
        factory = ClientFactory.forProtocol(lambda: protocol)
        port = TLS_PORT if self.uses_tls else 2379
        return self.reactor.connectTCP(host_of(node), port, factory).disconnect


class SlowWatcher(Protocol):
    """Watches the costly keys, and reads for a moment after each pause."""

    def __init__(self, cluster, pause):
        self._cluster, self._pause, self.received = cluster, pause, b""

    def connectionMade(self):
        self.transport.write(f"GET /watch?prefix={COSTLY} HTTP/1.0\r\n\r\n".encode())

    def dataReceived(self, data):
        self.received += data
        if self._pause:
            self.transport.pauseProducing()
            self._cluster._user.callLater(self._pause, self.transport.resumeProducing)


class _GrpcConnection(Protocol):
    def __init__(self):
        self.calls, self.streams, self._rest = {}, count(1, 2), b""

    def connectionMade(self):
        wider = frames.frame(frames.WINDOW, 0, 0, (1 << 30).to_bytes(4))
        self.transport.write(frames.START + wider)

    def dataReceived(self, data):
        self._rest += data
        for kind, flags, stream, payload in frames.frames_in(self._rest):
            self._rest = self._rest[9 + len(payload) :]
            assert kind != frames.GOAWAY
            if kind == frames.DATA:
                self.calls[stream]("ok")
            elif kind == frames.HEADERS and flags & frames.END:
                fields = dict(Decoder().decode(payload))
                is_refused = fields["grpc-status"] == "14" and "too many" in str(fields)
                self.calls[stream]("refused" if is_refused else "late")


class GrpcCallers(Callers):
    """Callers that share one connection to each node."""

    def __init__(self, cluster, method, message):
        """:param message: takes an attempt's number, and returns its request."""
        super().__init__(cluster)
        self._method, self._message, self._connections = method, message, {}
        for name in cluster.names:
            connection = self._connections[name] = _GrpcConnection()
            factory = ClientFactory.forProtocol(lambda it=connection: it)
            with cluster.user.running():
                cluster._user.connectTCP(host_of(name), 2379, factory)
        cluster.until(lambda: all(it.connected for it in self._connections.values()))

    def send(self, node, number, timeout, end):
        connection, message = self._connections[node], self._message(number)
        stream = next(connection.streams)
        connection.calls[stream] = end
        block = header_block(b"KV/" + self._method, timeout)
        data = len(message).to_bytes(5) + message
        write = connection.transport.write
        write(frames.frame(frames.HEADERS, frames.WHOLE, stream, block))
        write(frames.frame(frames.DATA, frames.END, stream, data))
        return partial(write, frames.frame(frames.RESET, 0, stream, (8).to_bytes(4)))
