"""Callers that do not wait for each other, on nodes whose work takes virtual time."""

import json
from functools import partial
from itertools import count

from attrs import define
from hpack import Decoder
from twisted.internet.protocol import ClientFactory, Protocol

from hraftd.kv.store import KeyValueStore
from hraftd.server.requests.proposals import Proposals
from tests.etcd_api.grpc import frames
from tests.laws.streams import header_block
from tests.node.joining.test_founders import host_of

#: Each key with this in its name costs every node some time.
COSTLY = "job"


def charge_for_work(cluster, monkeypatch, *, per_key, per_listing=0.0):
    """Make applying each costly key, and each listing, take so many seconds."""
    applied, page = Proposals.applied, KeyValueStore.page

    def spend(seconds):
        program = cluster.program(cluster.world.current.name)
        program.now = program.spend_time() + seconds

    def apply_slowly(self, entry, result):
        if isinstance(entry.payload, bytes):
            spend(per_key * entry.payload.count(COSTLY.encode()))
        applied(self, entry, result)

    def list_slowly(self, prefix, *given):
        spend(per_listing if prefix == COSTLY else 0.0)
        return page(self, prefix, *given)

    monkeypatch.setattr(Proposals, "applied", apply_slowly)
    monkeypatch.setattr(KeyValueStore, "page", list_slowly)
    for name in cluster.names:
        cluster.program(name).cost = 0.00001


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
                with cluster.user.running():
                    cancel()

        with cluster.user.running():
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


class HttpCallers(Callers):
    """Callers with a connection for each request."""

    def __init__(self, cluster, request, is_ok=lambda _: True):
        """:param request: takes an attempt's number; returns its line and its body."""
        super().__init__(cluster)
        self._request, self._is_ok = request, is_ok

    def send(self, node, number, timeout, end):
        line, body, *_ = self._request(number)
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        head = f"Host: x\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
        request, is_ok = f"{line} HTTP/1.1\r\n{head}".encode() + body, self._is_ok

        class Request(Protocol):
            received = b""

            def connectionMade(self):
                self.transport.write(request)

            def dataReceived(self, data):
                self.received += data

            def connectionLost(self, reason=None):
                if self.received.startswith(b"HTTP/1.1 200") and is_ok(self.received):
                    end("ok")
                else:
                    is_refused = self.received.startswith(b"HTTP/1.1 503")
                    end("refused" if is_refused else repr(self.received))

        factory = ClientFactory.forProtocol(Request)
        return self.cluster._user.connectTCP(host_of(node), 2379, factory).disconnect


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
