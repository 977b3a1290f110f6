"""Browser requests: only pages from allowed origins may make changes."""

import pytest
from twisted.internet.task import Clock

from hraftd.node.web.access.origin_checks import parse_origin
from hraftd.raft.configuration import Configuration, Server
from tests.tools.sites import build_site
from tests.web import Answer, OneNode, ScriptedServer
from tests.web.exchanges import ask, exchange

OWN_PAGE = "http://localhost:3000"


@pytest.fixture(scope="module")
def node() -> OneNode:
    node = OneNode(Clock())
    node.site = build_site(
        node.gateway,
        node.server,
        node.clock,
        allowed_origins=[OWN_PAGE + "/"],
    )
    return node


def request(node: OneNode, line: str, *headers: str, body: str = "") -> Answer:
    length = f"Content-Length: {len(body)}"
    lines = [f"{line} HTTP/1.1", *headers, *([length] if body else []), "", body]
    return ask(node, "\r\n".join(lines).encode())


#: The Host header that a browser sends when a page calls fetch() on this node.
LOCAL = "Host: localhost:11000"


@pytest.mark.medium
@pytest.mark.parametrize(
    "headers",
    [
        (LOCAL, "Origin: http://evil.example"),
        (LOCAL, "Origin: http://localhost:8080"),
        (LOCAL, "Origin: null"),
        (LOCAL, "Sec-Fetch-Site: cross-site"),
        (LOCAL, "Sec-Fetch-Site: same-site", "Origin: http://localhost:8080"),
        (LOCAL, "Sec-Fetch-Site: cross-site", "Origin: http://evil.example"),
        # DNS rebinding: the browser believes that the page came from this node.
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
def test_cross_origin_pages_cannot_make_changes(
    node: OneNode, headers: tuple[str, ...], line: str, body: str
) -> None:
    """Every route refuses them, and the error names the relevant option."""
    before = node.server.status().last_log_index
    answer = request(node, line, *headers, body=body)
    assert answer.code == 403
    assert "--allow-origin" in answer.json["error"]
    assert "Access-Control-Allow-Origin" not in answer.headers
    assert node.server.status().last_log_index == before


@pytest.mark.parametrize(
    "headers",
    [
        # Non-browser clients, including fetch() in Node.js, may use any host name.
        ("Host: kv.example.com",),
        ("Host: kv.example.com", "User-Agent: curl/8", "Accept: */*"),
        ("Host: kv.example.com", "Accept-Language: *", "Sec-Fetch-Mode: cors"),
        # Browsers may use host names that an outsider cannot control.
        (LOCAL, "Sec-Fetch-Site: same-origin", "Origin: http://localhost:11000"),
        (LOCAL, "Origin: http://localhost:11000"),
        ("Host: node0", "Origin: http://node0"),
        ("Host: 10.0.0.7:11000", "Origin: http://10.0.0.7:11000"),
        ("Host: [::1]:11000", "Origin: http://[::1]:11000"),
        ("Host: kv-0.kv.svc.cluster.local", "Accept-Language: de"),
        # A proxy has a certificate for this name.
        (
            "Host: kv.example.com",
            "Origin: https://kv.example.com",
            "Sec-Fetch-Site: same-origin",
            "X-Forwarded-Proto: https",
        ),
        # The proxy does not forward its own host name.
        (LOCAL, "Origin: https://kv.example.com", "Sec-Fetch-Site: same-origin"),
        (LOCAL, "Sec-Fetch-Site: none"),
    ],
)
def test_non_browser_clients_proxies_and_same_origin_pages_are_allowed(
    node: OneNode, headers: tuple[str, ...]
) -> None:
    assert request(node, "PUT /key/foo", *headers, body="bar").code == 200
    assert request(node, "GET /key/foo", *headers).json == {"foo": "bar"}


def test_dns_rebinding_cannot_be_used_to_read_keys(node: OneNode) -> None:
    """Only the health checks are served under any host name."""
    rebound = ("Host: evil.example:11000", "Accept-Language: de")
    for path in ("/key/foo", "/key", "/status", "/watch", "/backup"):
        answer = request(node, f"GET {path}", *rebound)
        assert answer.code == 403
        assert "unknown host name evil.example" in answer.json["error"]
    for path in ("/healthz", "/readyz"):
        assert request(node, f"GET {path}", *rebound).code == 200


def test_host_names_of_members_and_allowed_origins_are_trusted() -> None:
    node = OneNode(Clock())
    browser = ("Host: DB1.example.com.:80", "Accept-Language: de")
    assert request(node, "GET /key", *browser).code == 403
    scripted = ScriptedServer(
        configuration=Configuration(
            (Server("a", "10.0.0.1:12000", "db1.example.com:11000"),)
        )
    )
    site, node.site = (
        node.site,
        build_site(node.gateway, scripted, node.clock),
    )
    assert request(node, "GET /key", *browser).code == 200
    node.site = site
    assert request(node, "GET /key", *browser).code == 403
    node.site = build_site(
        node.gateway,
        node.server,
        node.clock,
        allowed_origins=["http://db1.example.com"],
    )
    assert request(node, "GET /key", *browser).code == 200


def test_allowed_origin_can_write_and_read_responses_and_errors(node: OneNode) -> None:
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


def test_allowed_origin_can_open_an_event_stream(node: OneNode) -> None:
    headers = (LOCAL, f"Origin: {OWN_PAGE}", "Accept: text/event-stream")
    lines = ["GET /watch HTTP/1.1", *headers, "Last-Event-ID: 2", "", ""]
    stream = exchange(node, "\r\n".join(lines).encode()).decode()
    assert f"\r\nAccess-Control-Allow-Origin: {OWN_PAGE}\r\n" in stream
    assert "\r\nContent-Type: text/event-stream\r\n" in stream
    assert "id: 2\n" in stream


def test_preflight_succeeds_only_for_allowed_origins(node: OneNode) -> None:
    """A browser sends a preflight request before a PUT."""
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
def test_configured_origin_is_normalised_to_the_form_browsers_send(
    text: str, origin: str
) -> None:
    assert parse_origin(text) == origin


@pytest.mark.parametrize(
    "text", ["", "*", "null", "localhost:3000", "http://x/page", "http://é", "http://"]
)
def test_invalid_origin_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="invalid origin"):
        parse_origin(text)
