"""Random HTTP requests: mostly valid, with occasional errors."""

from typing import TYPE_CHECKING

from tests.web.wires import BODIES as USUAL_BODIES
from tests.web.wires import HEADERS as USUAL_HEADERS

from .mutation import mutated, nonsense

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

METHODS = [
    *(b"GET", b"GET", b"HEAD", b"POST", b"POST", b"PUT", b"PUT", b"DELETE", b"PATCH"),
    *(b"OPTIONS", b"TRACE", b"CONNECT", b"PRI", b"get", b"#", b"\xff"),
]

#: Targets that match no route, or almost match one.
ODD_TARGETS = [b"/", b"*", b"http://x", b"/key/", b"/nodes/"]

#: Values for the variable parts of a route.
SEGMENTS = [
    *(b"foo", b"a/b", b"%C3%A9", b"%00", b"%2F", b"..", b"%FF", b"+", b"a;b", b"node1"),
    b"k" * 21,
]

#: What may follow a target.
PIECES = [
    *(b"/", b"//", b"%2f", b"%", b"%ff", b"%00", b"%C3%A9", b"+", b"foo", b".."),
    *(b"?redirect", b"?redirect=no", b"?", b"&", b"=", b"level=x", b";", b"#", b"\x90"),
    *(b"?level=weak", b"&level=none", b"?freshness=1s", b"?forward", b"&forward=0"),
]

#: Extends the headers in :mod:`tests.web.wires`.
HEADERS = [
    *USUAL_HEADERS,
    *(b"Content-Type: application/x-www-form-urlencoded", b"Host: \xff\x00"),
    *(b"Cookie: a=b; =; ;", b'If-Match: "3", W/"4"', b"If-Match: 3", b"If-Match: "),
    *(b'If-None-Match: "1", "2", "3"', b'If-Match: "99999999999999999999"'),
    *(b"Idempotency-Key: " + b"t" * 300, b"Range: bytes=0-", b"Upgrade: h2c"),
    *(b"Connection: upgrade, close", b"X-Large: " + b"x" * 9000, b"Last-Event-ID: 1"),
    *(b"Origin: null", b"Content-Type: multipart/form-data; boundary=raw"),
]

BODIES = [
    *USUAL_BODIES,
    *(b'{"id": "node0", "addr": "localhost:12000"}', b'{"id": "x", "addr": "x:1"}'),
    *(b'{"id": "x", "addr": "x:1", "voter": true}', b'{"id": "node1", "voter": 1}'),
    *(b"raw value", b"\xff\xfe", b"null", b"1e999"),
    b'{"if": [], "then": [], "else": []}',
    b'{"if": [{"key": "a", "value": "1"}], "then": [{"set": {"a": "2"}}]}',
    b'{"then": [{"set": {"b": "1"}}, {"delete": "a"}, {"get": "b"}]}',
    b'{"if": [{"key": "a", "exists": false}], "then": [{"delete": 1}], "else": null}',
    b'{"if": [{"key": "a", "index": 3}], "then": [' + b'{"get": "a"},' * 20 + b"{}]}",
]

#: The method, target and body of some valid requests.
SENSIBLE = [
    (b"POST", b"/key", BODIES[0]),
    (b"POST", b"/key?redirect", BODIES[1]),
    (b"DELETE", b"/key/foo", b""),
    (b"DELETE", b"/key/a/b?redirect=1", b""),
    (b"POST", b"/join", b'{"id": "x", "addr": "x:1"}'),
    (b"POST", b"/join?redirect", b'{"id": "x", "addr": "x:1", "http": "x:2"}'),
    (b"POST", b"/join?forward", b'{"id": "x", "addr": "x:1", "voter": false}'),
    (b"POST", b"/key?forward", BODIES[0]),
    (b"GET", b"/key/foo?level=linearizable", b""),
    (b"GET", b"/key/foo?level=none&freshness=10ms", b""),
    (b"GET", b"/nodes", b""),
    (b"DELETE", b"/nodes/node2?forward", b""),
    (b"POST", b"/leader", b'{"id": "node1"}'),
    (b"POST", b"/leader?forward", b""),
    (b"GET", b"/leader", b""),
    (b"POST", b"/snapshot", b""),
    (b"PUT", b"/key/foo", b"value"),
    (b"PUT", b"/key/foo?forward", b"\xff"),
    (b"GET", b"/key?prefix=f&limit=2&after=a&level=weak", b""),
    (b"GET", b"/key?limit=0", b""),
    (b"POST", b"/txn", b'{"then": [{"get": "foo"}]}'),
    (
        b"POST",
        b"/txn?forward",
        b'{"if": [{"key": "foo", "index": 3}, {"key": "a", "exists": false}],'
        b'"then": [{"set": "a", "value": "b"}], "else": [{"delete": "foo"}]}',
    ),
]


def random_request(rng: Random, routes: Sequence[bytes]) -> bytes:
    """
    Return a whole request, which may be nonsense.

    :param routes: the possible targets, such as ``/key/<segment>``.
    """
    if rng.random() < 0.05:
        return nonsense(rng)
    if rng.random() < 0.4:
        method, target, body = rng.choice(SENSIBLE)
    else:
        method, body = rng.choice(METHODS), rng.choice(BODIES)
        target = rng.choice([*routes, *ODD_TARGETS])
    while b"<" in target:
        before, _, rest = target.partition(b"<")
        target = before + rng.choice(SEGMENTS) + rest.partition(b">")[2]
    if rng.random() < 0.3:
        target += b"".join(rng.choices(PIECES, k=rng.choice((1, 2))))
    if rng.random() < 0.1:
        target = mutated(rng, target).replace(b" ", b"")
    if rng.random() < 0.15:
        body = mutated(rng, body)
    headers = rng.sample(HEADERS, rng.choice((0, 0, 0, 0, 1, 3)))
    if rng.random() < 0.97:
        headers.append(b"Host: localhost:11000")
    if rng.random() < 0.15:
        headers.append(b"Transfer-Encoding: chunked")
        middle = rng.randrange(len(body) + 1)
        chunks = [chunk for chunk in (body[:middle], body[middle:]) if chunk]
        body = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
        body += b"0\r\n\r\n"
    else:
        headers.append(b"Content-Length: %d" % len(body))
    head = b"\r\n".join([b"%b %b HTTP/1.1" % (method, target), *headers])
    return head + b"\r\n\r\n" + body
