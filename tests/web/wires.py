"""Raw connections to a node, and the parts of requests to send on them."""

from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraftd.interfaces import Applied
from hraftd.node.gateway.limits import Limits
from hraftd.node.kv.store import KeyValueStore
from tests.tools.sites import build_gateway, build_site
from tests.web import Answer, ScriptedServer, connect, received

LIMITS = Limits(max_body_bytes=1000)


class Wire(SynchronousTestCase):
    """A raw connection to a node."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.server = ScriptedServer(outcome=Applied(42, None))
        self.requests = build_gateway(
            self.server, KeyValueStore(), self.clock, limits=LIMITS
        )
        self.site = build_site(self.requests, self.server, self.clock)
        self.events: list[dict[str, object]] = []
        globalLogPublisher.addObserver(self.events.append)
        self.addCleanup(globalLogPublisher.removeObserver, self.events.append)
        self.connect()

    def connect(self) -> None:
        self.channel, self.transport = connect(self.site)

    def send(self, data: bytes) -> None:
        assert not self.transport.disconnecting
        self.channel.dataReceived(data)

    def lose(self) -> None:
        self.channel.connectionLost(Failure(ConnectionLost()))

    @property
    def answers(self) -> list[Answer]:
        return list(received(self.transport.value()))

    @property
    def codes(self) -> list[int]:
        return [answer.code for answer in self.answers]


def post(body: bytes, *headers: bytes, path: bytes = b"/key") -> bytes:
    lines = [b"POST %b HTTP/1.1" % path, b"Host: x", *headers]
    lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + body


GET = b"GET /key/foo HTTP/1.1\r\nHost: x\r\n\r\n"
SET = post(b'{"foo": "bar"}')

#: A request that the fast path does not handle.
STATUS = b"GET /status HTTP/1.1\r\nHost: x\r\n\r\n"

ASK = "Hraftd-Heartbeat: true"

HEADERS = [
    *(b"Idempotency-Key: k", b"Idempotency-Key: l", b"Idempotency-Key: \xff"),
    *(b"Host: x", b"host:x", b"HOST: \t x \t", b"Host: [::1]:11000", b"Host:"),
    *(b"User-Agent: curl/8", b"Accept: */*", b"Accept-Encoding: gzip, br"),
    *(b"Origin: http://x", b"Origin: http://y.z", b"Sec-Fetch-Site: cross-site"),
    *(b"Content-Type: multipart/form-data; boundary=x", b"Content-Range: bytes 1-2/3"),
    *(b"Host: a.b", b"Host: a b", b"Content-Encoding: gzip", b"Sec-Fetch-Mode: cors"),
    *(b"Accept-Language: de", b"Connection: keep-alive", b"connection: Keep-Alive"),
    *(b"Connection: close", b"Connection: Close", b"Connection: keep-alive, close"),
    *(b"Connection: upgrade", b"Content-Type: application/json", b"Cookie: a=b"),
    *(b"Expect: 100-continue", b"Transfer-Encoding: chunked", b"If-None-Match: *"),
    *(b"If-Match: *", b"Idempotency-Key: k", b"X", b"X: ", b": x", b"X : y", b" x: y"),
    *(b"Transfer-Encoding: identity", b"Host: \xff", b"Host: a\x00b", b"Host: a\nb"),
    *(b"Accept: " + b"a" * 1100, b"Content-Length: 0", b"Content-Length: 14"),
    *(b"Content-Length: +14", b"Content-Length: 014", b"Content-Length: -1"),
    *(b"Content-Length: 14, 14", b"Content-Length: 1_4", b"Accept: \x0b", b"\rX: y"),
    *(b"Authorization: Bearer app_password", b"authorization:Bearer  admin_password "),
    *(b"Authorization: Bearer wrong", b"Authorization: Basic !", b"Authorization:"),
    *(b"X-Forwarded-For: 192.0.2.1, ::1", b"x-forwarded-for:", b"X-Request-Id: 1"),
    *(b"X: a\rb", b"X: a\nContent-Length: 1", b"X: \x00", b"X_y.z: \xff", b"X:\t"),
    *(b"Transfer_Encoding: chunked", b"Content-Length : 1", b"X: y\r\n\tExpect: z"),
    *(b"Hostile: x", b"Origin:", b"Origin", b"Cookie: =; ;\xff", b"X: " + b"y" * 16000),
    *(b"X:\r\n" * 90 + b"X:", b"X:\r\n" * 501 + b"X:", b"Connection: close, TE"),
    *(b"Connection:", b"Connection: Upgrade, HTTP2-Settings", b"Connection: closed"),
]

#: Headers of browsers and proxies, whose effects depend on each other.
FROM_AFAR = [
    *(b"Origin: http://allowed.example", b"Origin: http://other.example"),
    *(b"Sec-Fetch-Site: same-origin", b"Sec-Fetch-Site: cross-site"),
    *(b"Sec-Fetch-Mode: cors", b"Accept-Language: en", b"X-Forwarded-Proto: https"),
    *(b"X-Forwarded-For: 192.0.2.1, 10.0.0.1", b"X-Forwarded-For: nonsense"),
    *(b"Connection: close", b"Authorization: Bearer app_password"),
]
HEADERS += FROM_AFAR

BODIES = [
    *(b'{"foo": "bar"}', b'{"a": "1", "b": "2"}', b'{"foo": "bar"} ', b"{}", b"[]"),
    *(b'{"a": "1", "a": "2"}', b'{"a": 1}', b"", b" ", b"x", b'{"": "x"}', b"\xff"),
    *(b'{"\\ud800": ""}', b"[" * 200, b'{"k": "%b"}' % (b"v" * 41), b" " * 301),
    *(b'{"%b": ""}' % (b"k" * 21), b'{"a":"","b":"","c":"","d":""}', b'{"a": NaN}'),
    *(b'{"\xc3\xa9": "\\u00e9\\n"}', b"\xef\xbb\xbf{}", b"\r\n\r\n", b'{"a": "1"}{'),
]
