"""
Requests on one connection take effect and are answered in the order sent, once each.

The rule (RFC 9112, 9.3.2) holds whichever code parses a request, however its bytes are
split, and whatever the connection has to wait for in between.
"""

from random import Random

import pytest
from attrs import frozen
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hraftd.node.web.connections.channel import BUFFER_BYTES, SLICE_SECONDS
from tests.tools.seeds import SEED
from tests.tools.sites import build_site
from tests.web import SLOW_HEADER, Answer, OneNode, received

pytestmark = pytest.mark.medium

#: The fast path leaves a request with this header to twisted.web.
UNUSUAL = SLOW_HEADER.encode() + b"\r\n"

#: Sizes of values, including those around the largest body that the fast path accepts.
SIZES = [8, 8, 8, 8, 3000, BUFFER_BYTES, BUFFER_BYTES + 1, 20_000, 50_000]

#: How many bytes a node may have read beyond the request that it is serving.
MAX_READ_AHEAD = 3 * BUFFER_BYTES


@frozen
class Exchange:
    """A request, and the status and some fields of the response that it must get."""

    request: bytes
    code: int
    fields: dict[str, object]

    def is_answered_by(self, answer: Answer) -> bool:
        return answer.code == self.code and self.fields.items() <= answer.json.items()


class Script:
    """A sequence of requests whose responses reveal the order of their effects."""

    def __init__(self, rng: Random, index: int) -> None:
        self._rng = rng
        self._value = ""
        #: The log index of the latest write.
        self.index = index
        self.exchanges: list[Exchange] = []

    def _head(self, line: bytes) -> bytes:
        return line + b" HTTP/1.1\r\nHost: x\r\n" + self._rng.choice([b"", UNUSUAL])

    def write(self) -> None:
        self.index += 1
        # The filler resembles the end of a head and the last chunk of a body.
        filler = self._rng.choice(["x", "0\r\n\r\n"])
        size = self._rng.choice(SIZES)
        self._value = (f"{self.index}:" + filler * size)[:size]
        body = self._value.encode()
        if self._rng.random() < 0.25:
            middle = self._rng.randrange(1, size)
            chunks = body[:middle], body[middle:], b""
            rest = b"Transfer-Encoding: chunked\r\n\r\n" + b"".join(
                b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks
            )
        else:
            rest = b"Content-Length: %d\r\n\r\n%b" % (size, body)
        request = self._head(b"PUT /key/k") + rest
        self.exchanges.append(Exchange(request, 200, {"index": self.index}))

    def read(self) -> None:
        query = self._rng.choice([b"", b"?level=linearizable"])
        request = self._head(b"GET /key/k" + query) + b"\r\n"
        self.exchanges.append(Exchange(request, 200, {"k": self._value}))

    def list_keys(self) -> None:
        """Add a request for which even the fast path consults the time slicer."""
        request = self._head(b"GET /key?prefix=none") + b"\r\n"
        self.exchanges.append(Exchange(request, 200, {"keys": []}))

    def write_invalid_json(self) -> None:
        """Add a request with a body that is answered immediately, and has no effect."""
        request = self._head(b"POST /key") + b"Content-Length: 2\r\n\r\n[]"
        self.exchanges.append(Exchange(request, 400, {}))


class Socket(StringTransport):
    """A transport that reports a full send buffer until the client reads."""

    def __init__(self) -> None:
        super().__init__()
        self.answers: list[Answer] = []
        #: The start of a large response, which the node sends in pieces.
        self.partial = b""

    @property
    def is_full(self) -> bool:
        return self.io.tell() > BUFFER_BYTES

    def write(self, data: bytes) -> None:
        super().write(data)
        if self.is_full and self.producer is not None:
            self.producer.pauseProducing()

    def writeSequence(self, parts: list[bytes]) -> None:
        self.write(b"".join(parts))

    def drain(self) -> None:
        was_full = self.is_full
        data, self.partial = self.partial + self.value(), b""
        answers = list(received(data))
        if answers and len(answers[-1].body) < int(
            answers[-1].headers["Content-Length"]
        ):
            self.partial = data
        else:
            self.answers += answers
        self.clear()
        if was_full and self.producer is not None:
            self.producer.resumeProducing()


class Pipeline:
    """A client that sends a script without waiting, and the events that interfere."""

    def __init__(self, rng: Random, *, fast_path: bool) -> None:
        self._rng = rng
        # The site has its own clock, so that its time slices are independent of
        # commits.
        self.clock = Clock()
        self.node = node = OneNode(Clock())
        self.site = build_site(
            node.gateway, node.server, self.clock, fast_path=fast_path
        )
        self.site.seconds = self._seconds
        self._slowness = rng.choice([0, 0, SLICE_SECONDS / 3, 2 * SLICE_SECONDS])
        self.socket = Socket()
        self.channel = self.site.buildProtocol(None)
        self.channel.makeConnection(self.socket)
        self.script = script = Script(rng, node.server.last_applied)
        script.write()
        kinds = script.write, script.read, script.list_keys, script.write_invalid_json
        for add in rng.choices(kinds, [4, 4, 1, 1], k=rng.randint(1, 25)):
            add()
        self._stream = b"".join(each.request for each in script.exchanges)
        self._sent = 0

    def _seconds(self) -> float:
        """Return the time, which passes while the channel works."""
        self.clock.rightNow += self._slowness
        return self.clock.rightNow

    def send(self) -> None:
        """Deliver the next bytes, unless the node has stopped reading."""
        if self.socket.producerState != "producing" or self._sent == len(self._stream):
            return
        size = self._rng.choice([1, 3, 40, 150, 4000, BUFFER_BYTES, BUFFER_BYTES])
        data = self._stream[self._sent : self._sent + size]
        self._sent += len(data)
        self.channel.dataReceived(data)

    def commit(self) -> None:
        self.node.clock.advance(0.005)

    def run_postponed_work(self) -> None:
        self.clock.advance(0)

    def occupy_time_slicer(self) -> None:
        """Queue another client's work, so that slow work must wait for the reactor."""
        self.site.time_slicer.add(lambda: None, StringTransport())

    @property
    def read_ahead(self) -> int:
        """How many bytes the node has read beyond its first unanswered request."""
        written = self.socket.partial + self.socket.value()
        answered = len(self.socket.answers) + written.count(b"HTTP/1.1 ")
        begun = self.script.exchanges[: answered + 1]
        return self._sent - sum(len(each.request) for each in begun)


@pytest.mark.parametrize("number", range(120))
def test_pipelined_requests_take_effect_and_are_answered_in_order(number: int) -> None:
    """Meanwhile the node reads only a bounded number of bytes ahead."""
    rng = Random(f"{SEED} {number}")
    pipeline = Pipeline(rng, fast_path=rng.random() < 0.8)
    socket, exchanges = pipeline.socket, pipeline.script.exchanges
    weights = {
        pipeline.send: rng.choice([2, 20]),
        pipeline.commit: rng.choice([1, 5]),
        pipeline.run_postponed_work: rng.choice([1, 5]),
        socket.drain: rng.choice([1, 5]),
        pipeline.occupy_time_slicer: rng.choice([0, 1, 5]),
    }
    for event in rng.choices(list(weights), list(weights.values()), k=10_000):
        event()
        assert not socket.disconnecting
        assert pipeline.read_ahead <= MAX_READ_AHEAD
        if len(socket.answers) >= len(exchanges):
            break
    # Give a repeated request the time to show.
    pipeline.run_postponed_work()
    pipeline.node.clock.pump([0.025] * 4)
    socket.drain()
    for exchange, answer in zip(exchanges, socket.answers, strict=True):
        assert exchange.is_answered_by(answer), (exchange.request[:99], answer.code)
    assert pipeline.node.server.last_applied == pipeline.script.index
    assert pipeline.channel.is_idle
    assert socket.producerState == "producing"
