"""What all responses have in common, whatever their route, status or code path."""

import pytest
from twisted.internet.task import Clock

from tests.web import OneNode
from tests.web.exchanges import ask, exchange

pytestmark = pytest.mark.medium

TAGGED = b'If-None-Match: "3"'

#: The expected status, the request line and a header.
REQUESTS = [
    (200, b"GET /key/foo", b"Accept: */*"),
    (200, b"GET /key/foo", b"X-Not-For-The-Fast-Path: 1"),
    (200, b"GET /key/foo?level=linearizable", b"Accept: */*"),
    (200, b"GET /key", b"Accept: */*"),
    (200, b"HEAD /key/foo", b"Accept: */*"),
    (200, b"GET /status", b"Accept: */*"),
    (200, b"GET /nodes", b"Accept: */*"),
    (200, b"GET /leader", b"Accept: */*"),
    (200, b"GET /healthz", b"Accept: */*"),
    (200, b"GET /openapi.json", b"Accept: */*"),
    (200, b"GET /metrics", b"Accept: */*"),
    (200, b"PUT /key/bar", b"Accept: */*"),
    (200, b"DELETE /key/bar", b"Accept: */*"),
    (304, b"GET /key/foo", TAGGED),
    (304, b"HEAD /key/foo", TAGGED),
    (400, b"POST /key", b"Accept: */*"),
    (400, b"GET /key/%", b"Accept: */*"),
    (400, b"nonsense", b"Accept: */*"),
    (404, b"GET /key/nobody", b"Accept: */*"),
    (404, b"GET /key/nobody", b"X-Not-For-The-Fast-Path: 1"),
    (404, b"GET /nothing", b"Accept: */*"),
    (405, b"PATCH /txn", b"Accept: */*"),
    (412, b"GET /key/foo", b'If-Match: "1"'),
    (413, b"POST /key", b"Content-Length: 99999999"),
]


def test_head_has_the_same_headers_as_get() -> None:
    """The headers match even where ``GET`` returns a stream."""
    node = OneNode(Clock())
    for path in (
        b"/key",
        b"/key/foo",
        b"/status",
        b"/metrics",
        b"/openapi.json",
        b"/watch",
        b"/backup",
    ):
        headers = []
        for method in (b"GET", b"HEAD"):
            written = exchange(
                node, b"%b %b HTTP/1.1\r\nHost: x\r\n\r\n" % (method, path)
            )
            head, _, body = written.partition(b"\r\n\r\n")
            assert bool(body) == (method == b"GET")
            lines = head.split(b"\r\n")
            headers.append({line for line in lines if not line.startswith(b"Date")})
        if path == b"/metrics":
            # The metrics change from one moment to the next, and so may their length.
            headers = [{line.split(b":")[0] for line in lines} for lines in headers]
        if path == b"/watch":
            # This describes the connection, which only a real stream ends.
            headers[0].remove(b"Connection: close")
        assert headers[0] == headers[1], path


@pytest.mark.parametrize(("code", "line", "header"), REQUESTS)
def test_every_response_has_a_no_cache_header_and_ends_with_a_newline(
    code: int, line: bytes, header: bytes
) -> None:
    node = OneNode(Clock())
    written = ask(
        node,
        b'POST /key HTTP/1.1\r\nHost: x\r\nContent-Length: 14\r\n\r\n{"foo": "bar"}',
    )
    assert written.body == b'{"index": 3}\n'
    assert written.headers["Cache-Control"] == "no-cache"
    answer = ask(node, b"%b HTTP/1.1\r\nHost: x\r\n%b\r\n\r\n" % (line, header))
    assert answer.code == code
    assert answer.headers["Cache-Control"] == "no-cache"
    if code != 304 and not line.startswith(b"HEAD"):
        assert answer.body.endswith(b"\n")
        assert not answer.body.endswith(b"\n\n")
