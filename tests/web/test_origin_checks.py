"""Requests of browsers: pages of strangers change nothing, and allowed pages may."""

from __future__ import annotations

import pytest
from twisted.internet.task import Clock

from hraftd.raft.configuration import Configuration, Server
from hraftd.web.origin_checks import parse_origin
from hraftd.web.site import HttpSite
from tests.web import Answer, OneNode, ScriptedServer
from tests.web.test_every_answer import ask, exchange

OWN_PAGE = "http://localhost:3000"


@pytest.fixture(scope="module")
def node() -> OneNode:
    node = OneNode(Clock())
    node.site = HttpSite(
        node.requests, node.server, node.clock, allowed_origins=[OWN_PAGE + "/"]
    )
    return node


def request(node: OneNode, line: str, *headers: str, body: str = "") -> Answer:
    length = f"Content-Length: {len(body)}"
    lines = [f"{line} HTTP/1.1", *headers, *([length] if body else []), "", body]
    return ask(node, "\r\n".join(lines).encode())


#: What a browser sends for fetch(), from the page's point of view.
LOCAL = "Host: localhost:11000"


@pytest.mark.parametrize(
    "headers",
    [
        (LOCAL, "Origin: http://evil.example"),
        (LOCAL, "Origin: http://localhost:8080"),
        (LOCAL, "Origin: null"),
        (LOCAL, "Sec-Fetch-Site: cross-site"),
        (LOCAL, "Sec-Fetch-Site: same-site", "Origin: http://localhost:8080"),
        (LOCAL, "Sec-Fetch-Site: cross-site", "Origin: http://evil.example"),
        # DNS rebinding: for the browser the page is of this node.
        ("Host: evil.example:11000", "Origin: http://evil.example:11000"),
        ("Host: evil.example", "Sec-Fetch-Site: same-origin"),
        ("Host: evil.example", "Accept-Language: de"),
    ],
)
@pytest.mark.parametrize(
    ("line", "body"),
    [
        ("POST /key", '{"foo": "bar"}'),
        ("PUT /key/foo", "bar"),
        ("DELETE /key/foo", ""),
        ("POST /txn", '{"then": []}'),
        ("POST /restore", "hraftd"),
        ("POST /leader", ""),
        ("POST /snapshot", ""),
        ("DELETE /nodes/node0", ""),
    ],
)
def test_pages_of_strangers(
    node: OneNode, headers: tuple[str, ...], line: str, body: str
) -> None:
    """They change nothing on any route, and the error names the option."""
    before = node.server.status().last_log_index
    answer = request(node, line, *headers, body=body)
    assert answer.code == 403
    assert "--allow-origin" in answer.json["error"]
    assert "Access-Control-Allow-Origin" not in answer.headers
    assert node.server.status().last_log_index == before


@pytest.mark.parametrize(
    "headers",
    [
        # Programs may use any name, and fetch() of Node.js is one.
        ("Host: kv.example.com",),
        ("Host: kv.example.com", "User-Agent: curl/8", "Accept: */*"),
        ("Host: kv.example.com", "Accept-Language: *", "Sec-Fetch-Mode: cors"),
        # Browsers may use names that no stranger can have.
        (LOCAL, "Sec-Fetch-Site: same-origin", "Origin: http://localhost:11000"),
        (LOCAL, "Origin: http://localhost:11000"),
        ("Host: node0", "Origin: http://node0"),
        ("Host: 10.0.0.7:11000", "Origin: http://10.0.0.7:11000"),
        ("Host: [::1]:11000", "Origin: http://[::1]:11000"),
        ("Host: kv-0.kv.svc.cluster.local", "Accept-Language: de"),
        # A proxy has a certificate for this one.
        (
            "Host: kv.example.com",
            "Origin: https://kv.example.com",
            "Sec-Fetch-Site: same-origin",
            "X-Forwarded-Proto: https",
        ),
        # The name of the proxy is not passed on.
        (LOCAL, "Origin: https://kv.example.com", "Sec-Fetch-Site: same-origin"),
        (LOCAL, "Sec-Fetch-Site: none"),
    ],
)
def test_everybody_else(node: OneNode, headers: tuple[str, ...]) -> None:
    """Programs, proxies, and people who use an address or a name of their own."""
    assert request(node, "PUT /key/foo", *headers, body="bar").code == 200
    assert request(node, "GET /key/foo", *headers).json == {"foo": "bar"}


def test_reads_under_a_foreign_name(node: OneNode) -> None:
    """A rebound page cannot read keys either; only health is told under any name."""
    rebound = ("Host: evil.example:11000", "Accept-Language: de")
    for path in ("/key/foo", "/key", "/status", "/watch", "/backup"):
        answer = request(node, f"GET {path}", *rebound)
        assert answer.code == 403
        assert "no node of this cluster is called evil.example" in answer.json["error"]
    for path in ("/healthz", "/readyz"):
        assert request(node, f"GET {path}", *rebound).code == 200


def test_names() -> None:
    """The name in the address of a member, and that in an allowed origin, are known."""
    node = OneNode(Clock())
    browser = ("Host: DB1.example.com.:80", "Accept-Language: de")
    assert request(node, "GET /key", *browser).code == 403
    scripted = ScriptedServer(
        configuration=Configuration(
            (Server("a", "10.0.0.1:12000", "db1.example.com:11000"),)
        )
    )
    site, node.site = node.site, HttpSite(node.requests, scripted, node.clock)
    assert request(node, "GET /key", *browser).code == 200
    node.site = site
    assert request(node, "GET /key", *browser).code == 403
    node.site = HttpSite(
        node.requests,
        node.server,
        node.clock,
        allowed_origins=["http://db1.example.com"],
    )
    assert request(node, "GET /key", *browser).code == 200


def test_allowed_page(node: OneNode) -> None:
    """It may write, and the browser lets it read the answers, errors included."""
    headers = (LOCAL, f"Origin: {OWN_PAGE}", "Sec-Fetch-Site: same-site")
    for line, body, code in (
        ("PUT /key/foo", "bar", 200),
        ("GET /key/foo", "", 200),
        ("GET /key/nobody", "", 404),
        ("POST /key", "x", 400),
        ("POST /restore", "x", 400),
        ("GET /%", "", 400),
    ):
        answer = request(node, line, *headers, body=body)
        assert answer.code == code
        assert answer.headers["Access-Control-Allow-Origin"] == OWN_PAGE
        assert answer.headers["Vary"] == "Origin"
        assert "ETag" in answer.headers["Access-Control-Expose-Headers"]


def test_event_source(node: OneNode) -> None:
    headers = (LOCAL, f"Origin: {OWN_PAGE}", "Accept: text/event-stream")
    lines = ["GET /watch HTTP/1.1", *headers, "Last-Event-ID: 2", "", ""]
    stream = exchange(node, "\r\n".join(lines).encode()).decode()
    assert f"\r\nAccess-Control-Allow-Origin: {OWN_PAGE}\r\n" in stream
    assert "\r\nContent-Type: text/event-stream\r\n" in stream
    assert "id: 2\n" in stream


def test_preflight(node: OneNode) -> None:
    """A browser asks before it sends a PUT, and is answered only for allowed pages."""
    asked = (LOCAL, "Access-Control-Request-Method: PUT")
    answer = request(node, "OPTIONS /key/foo", *asked, f"Origin: {OWN_PAGE}")
    assert (answer.code, answer.body) == (204, b"")
    assert answer.headers["Access-Control-Allow-Origin"] == OWN_PAGE
    assert "PUT" in answer.headers["Access-Control-Allow-Methods"]
    assert "If-None-Match" in answer.headers["Access-Control-Allow-Headers"]
    assert "Access-Control-Allow-Private-Network" not in answer.headers
    private = "Access-Control-Request-Private-Network: true"
    answer = request(node, "OPTIONS /key/foo", *asked, f"Origin: {OWN_PAGE}", private)
    assert answer.headers["Access-Control-Allow-Private-Network"] == "true"
    answer = request(node, "OPTIONS /key/foo", *asked, "Origin: http://evil.example")
    assert answer.code == 405
    assert "Access-Control-Allow-Origin" not in answer.headers


@pytest.mark.parametrize(
    ("text", "origin"),
    [
        ("http://localhost:3000", "http://localhost:3000"),
        (" HTTP://KV.Example.com:80/ ", "http://kv.example.com"),
        ("https://kv.example.com:443", "https://kv.example.com"),
        ("https://kv.example.com:80", "https://kv.example.com:80"),
    ],
)
def test_origins(text: str, origin: str) -> None:
    """An origin is taken as people copy it, and compared as browsers write it."""
    assert parse_origin(text) == origin


@pytest.mark.parametrize(
    "text", ["", "*", "null", "localhost:3000", "http://x/page", "http://é", "http://"]
)
def test_no_origins(text: str) -> None:
    with pytest.raises(ValueError, match="is not the origin of a page"):
        parse_origin(text)
