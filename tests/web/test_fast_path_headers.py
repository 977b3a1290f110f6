"""
The fast path knows every header that can change how its routes are served.

It skips all other headers, so code that read one would behave differently on the two
paths. To fix a failure here, add the header to
:mod:`hraftd.node.web.fast_path.reading`.
"""

import ast
import importlib
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import Clock
from twisted.web.http_headers import Headers

import hraftd.node.web
from hraftd.node.gateway.pending import Pending
from hraftd.node.web.access.audit import AuditLog
from hraftd.node.web.connections.proxies import parse_proxy
from hraftd.node.web.fast_path.reading import KNOWN_HEADERS
from tests.tools.sites import build_site
from tests.web import OneNode, received
from tests.web.secure import Connection, Directory, request

pytestmark = pytest.mark.medium

KNOWN = set(KNOWN_HEADERS.values())

#: The modules whose routes only twisted.web serves.
SLOW_ROUTES = {
    "restricted",
    "routes.cluster",
    "routes.operations",
    "routes.page",
    "routes.watch",
}
#: Headers that are read only in OPTIONS requests, which twisted.web serves.
PREFLIGHT = {
    b"Access-Control-Request-Method",
    b"Access-Control-Request-Private-Network",
}
READERS = {"getHeader", "getRawHeaders", "hasHeader", "has_header", "_header"}

#: A valid request for each fast route: the rest of its target, and its body.
SAMPLES = {
    "PUT /key/": ("a", "1"),
    "PATCH /key/": ("a?ttl=9", ""),
    "GET /key/": ("a", ""),
    "DELETE /key/": ("a", ""),
    "GET /key": ("?prefix=a", ""),
    "POST /key": ("", '{"a": "1"}'),
    "DELETE /key": ("?prefix=a", ""),
    "POST /txn": ("", '{"then": [{"set": "a", "value": "1"}]}'),
    "POST /call/": ("add", "{}"),
    "POST /query/": ("total", "{}"),
    "POST /v3/kv/put": ("", '{"key": "YQ==", "value": "YQ=="}'),
    "POST /v3/kv/range": ("", '{"key": "YQ=="}'),
    "POST /v3/kv/deleterange": ("", '{"key": "YQ=="}'),
    "POST /v3/kv/txn": ("", "{}"),
}

#: Headers that lead to further checks.
EXTRAS = [
    (),
    ("Origin: http://allowed.example",),
    ("Origin: http://other.example",),
    ("Sec-Fetch-Site: same-origin",),
    ("Accept-Language: en",),
    ("If-Match: *", "Idempotency-Key: k", "X-Forwarded-For: 192.0.2.1"),
]


def new_node(*, fast_path: bool, **options: object) -> OneNode:
    def run(*_: object, **__: object) -> Pending[bytes]:
        return Pending.of(succeed(b"1"))

    node = OneNode(Clock())
    callee = SimpleNamespace(name="Counter", applied_index=0, call=run, query=run)
    node.gateway.application.attach(None, callee)
    node.site = build_site(
        node.gateway,
        node.server,
        node.clock,
        fast_path=fast_path,
        allowed_origins=["http://allowed.example"],
        trusted_proxies=[parse_proxy("0.0.0.0/0")],
        **options,
    )
    return node


def fast_routes() -> dict[str, tuple[str, str]]:
    """Return a sample for each route. The other etcd calls get an empty request."""
    fast_path = new_node(fast_path=True).site._fast_path
    routes = {each.decode(): ("", "{}") for each in fast_path._etcd_route_table}
    assert set(SAMPLES) - set(routes) == {each.decode() for each in fast_path._routes}
    return routes | SAMPLES


class RecordingHeaders(Headers):
    """Records the names of the headers that are read, spelled as they were asked."""

    def __init__(self, names: set[bytes]) -> None:
        super().__init__()
        self.names = names

    def hasHeader(self, name):
        self.names.add(name)
        return super().hasHeader(name)

    def getRawHeaders(self, name, default=None):
        # twisted.web parses every request's cookies, whether or not they are used.
        if sys._getframe(1).f_code.co_name != "parseCookies":
            self.names.add(name)
        return super().getRawHeaders(name, default)

    def getAllRawHeaders(self):
        self.names.add(b"(all headers)")
        return super().getAllRawHeaders()


def test_serving_a_fast_route_through_twisted_web_reads_only_known_headers() -> None:
    """Klein, the origin checks, the permissions and the audit log are covered too."""
    names: set[bytes] = set()
    routes = fast_routes()
    for security, user, is_plain in [
        (None, None, True),
        (Directory(), "admin", False),
        (Directory(), None, False),
        (Directory(app="write:other"), "app", False),
        (Directory(), "admin:wrong", False),
        (Directory(insecure_too=True), "admin", True),
    ]:
        audit = AuditLog([].append, int)
        node = new_node(fast_path=False, security=security, audit=audit)

        class Request(audit.request_class):
            def __init__(self, *arguments: object) -> None:
                super().__init__(*arguments)
                self.requestHeaders = RecordingHeaders(names)

        node.site.requestFactory = Request
        for extras in EXTRAS:
            for route, (end, body) in routes.items():
                data = request(route + end, user, body, *extras)
                if extras:
                    data = data.replace(b"localhost", b"public.example")
                [answer] = received(Connection(node, is_plain).send(data))
                if user == "admin" and not extras and route in SAMPLES:
                    assert answer.code == 200, route
    # Equal, so that the list has no needless entries and the recording is complete.
    assert names == KNOWN - {b"Content-Length", b"Transfer-Encoding"}


def test_source_code_names_only_known_headers() -> None:
    """A header may be read in a branch that the test above misses."""
    names = set()
    package = Path(hraftd.node.web.__file__).parents[1]
    for path in [
        *package.glob("web/**/[a-z]*.py"),
        *package.glob("etcd_api/**/[a-z]*.py"),
    ]:
        module = ".".join(path.relative_to(package).with_suffix("").parts)
        if module.removeprefix("web.") in SLOW_ROUTES:
            continue
        constants = vars(importlib.import_module(f"hraftd.node.{module}"))
        for call in ast.walk(ast.parse(path.read_text("utf-8"))):
            match call:
                case ast.Call(ast.Attribute(attr=name) | ast.Name(id=name), arguments):
                    if name in READERS:
                        names |= names_in(arguments, constants)
    assert b"Authorization" in names
    assert names - KNOWN == PREFLIGHT


def names_in(arguments: list[ast.expr], constants: dict[str, object]) -> set[object]:
    """Return the strings among a call's arguments, including global constants."""
    values = [
        constants.get(each.id)
        if isinstance(each, ast.Name)
        else getattr(each, "value", None)
        for each in arguments
    ]
    return {each for each in values if each and isinstance(each, bytes | str)}


@pytest.mark.parametrize("extras", EXTRAS)
def test_every_fast_route_responds_and_audits_like_twisted_web(
    extras: tuple[str, ...],
) -> None:
    routes = fast_routes()
    results = []
    for fast_path in (True, False):
        output: list[object] = []
        audit = AuditLog(output.append, int)
        node = new_node(fast_path=fast_path, security=Directory(), audit=audit)
        for more in ("Cookie: a=b", "Connection: close"):
            for route, (end, body) in routes.items():
                if route not in SAMPLES:
                    # A lease gets a random id.
                    body = '{"ID": 1, "TTL": 60}'
                connection = Connection(node)
                data = request(route + end, "admin", body, more, *extras)
                # twisted.web has its own rule for the case of a header's name.
                answer = connection.send(data).replace(b"Hraftd-Ttl:", b"Hraftd-TTL:")
                output += [answer, connection.transport.disconnecting]
        results.append(output)
    assert results[0] == results[1]
