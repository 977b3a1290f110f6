"""
Authorisation over HTTP. Each request goes through both the fast path and twisted.web,
which must respond identically.
"""

import json
from hashlib import sha256
from random import Random
from types import SimpleNamespace

import pytest
from klein import Klein
from twisted.internet.address import IPv4Address
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from hraftd.common import steps
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.access.login_throttle import FIRST, LOGIN_INTERVAL_SECONDS
from hraftd.node.web.root import APIS
from hraftd.raft.errors import NotLeader
from hraftd.security.users import Users
from tests.tools.servers import ServerGroup
from tests.tools.sites import build_gateway, build_site
from tests.web import LEADER, Answer, ScriptedServer, received
from tests.web.secure import Connection, SecureNodes, request


@pytest.fixture(scope="module")
def nodes() -> SecureNodes:
    nodes = SecureNodes(
        app="write:app/ read:config/",
        reader="read",
        writer="write",
        prometheus="",
        anyone="read:public/",
    )
    body = '{"app/x": "1", "config/x": "2", "other/x": "3", "public/x": "4"}'
    assert nodes.ask("POST /key", "admin", body).code == 200
    for node in nodes.nodes:
        node.site._access.file_users._throttle.wait = lambda *_: 0
    return nodes


#: Requests that need no user. The content of the response does not matter here.
FOR_ALL = ["GET /healthz", "GET /readyz", "GET /openapi.json", "OPTIONS /key"]

#: Requests that any user may make, even one without rights, and their statuses.
FOR_USERS = {
    "GET /status": 200,
    "GET /nodes": 200,
    "GET /leader": 200,
    "GET /metrics": 200,
    "GET /nothing": 404,
}

#: A request, its body, and the users who may make it. All others are refused.
ALLOWED = [
    ("GET /key/app/x", "", "app reader writer"),
    ("HEAD /key/app/x", "", "app reader writer"),
    ("GET /key/config/x", "", "app reader writer"),
    ("GET /key/config%2Fx", "", "app reader writer"),
    ("GET /key/other/x", "", "reader writer"),
    ("GET /key/other/none", "", "reader writer"),
    ("GET /key/public/x", "", "reader writer anyone"),
    ("GET /key", "", "reader writer"),
    ("GET /key?prefix=app/", "", "app reader writer"),
    ("GET /key?prefix=app/x&limit=1", "", "app reader writer"),
    ("GET /key?prefix=app", "", "reader writer"),
    ("GET /key?prefix=public/", "", "reader writer anyone"),
    ("GET /watch?prefix=app/", "", "app reader writer"),
    ("GET /watch", "", "reader writer"),
    ("GET /backup", "", "reader writer"),
    ("PUT /key/app/x", "1", "app writer"),
    ("PUT /key/config/x", "1", "writer"),
    ("DELETE /key/app/none", "", "app writer"),
    ("DELETE /key/other/none", "", "writer"),
    ("DELETE /key/etcd/lease/7", "", "writer"),
    ("DELETE /key?prefix=app/none", "", "app writer"),
    ("DELETE /key?prefix=none", "", "writer"),
    ("PATCH /key/app/x?ttl=none", "", "app writer"),
    ("PATCH /key/config/x?ttl=none", "", "writer"),
    ("POST /key", '{"app/x": "1"}', "app writer"),
    ("POST /key", '{"app/x": "\\u00e9"}', "app writer"),
    ("POST /key", '{"app/x": "1", "other/x": "1"}', "writer"),
    ("POST /key", '{"app/x": "\\u00e9", "other/x": "1"}', "writer"),
    ("POST /txn", '{"then": [{"get": "app/x"}]}', "app reader writer"),
    ("POST /txn", '{"then": [{"get": "config/x"}]}', "app reader writer"),
    ("POST /txn", '{"then": [{"delete": "config/y"}]}', "writer"),
    ("POST /txn", '{"then": [], "else": [{"get": "other/x"}]}', "reader writer"),
    (
        "POST /txn",
        '{"if": [{"key": "other/x", "exists": true}], "then": [{"get": "app/x"}]}',
        "reader writer",
    ),
    ("POST /join", "{}", ""),
    ("DELETE /nodes/nobody", "", ""),
    ("POST /leader", "", ""),
    ("POST /snapshot", "", ""),
    ("POST /restore", "nothing", ""),
]


@pytest.mark.parametrize("line", FOR_ALL)
def test_public_routes_need_no_credentials(nodes: SecureNodes, line: str) -> None:
    assert nodes.ask(line).code not in (401, 403)
    assert nodes.ask(line, "app:wrong").code not in (401, 403)


@pytest.mark.parametrize("line", FOR_USERS)
def test_user_without_rights_can_see_the_cluster_state(
    nodes: SecureNodes, line: str
) -> None:
    if line == "GET /metrics":
        # The figures differ between the two nodes, so their responses are not compared.
        for connection in nodes.connect():
            [answer] = received(connection.send(request(line, "prometheus")))
            connection.lose()
            assert answer.code == FOR_USERS[line]
            assert b"hraftd_has_leader 1" in answer.body
    else:
        assert nodes.ask(line, "prometheus").code == FOR_USERS[line]
    assert nodes.ask(line).code == 401


@pytest.mark.medium
@pytest.mark.parametrize(("line", "body", "allowed"), ALLOWED)
def test_request_without_the_required_permission_gets_401_or_403(
    nodes: SecureNodes, line: str, body: str, allowed: str
) -> None:
    for user in ("app", "reader", "writer", "prometheus", "admin"):
        if user in (*allowed.split(), "admin"):
            if "watch" not in line and "backup" not in line:
                assert nodes.ask(line, user, body).code not in (401, 403), user
        else:
            assert nodes.ask(line, user, body).code == 403, user
    if "anyone" in allowed:
        assert nodes.ask(line, None, body).code == 200
    else:
        assert nodes.ask(line, None, body).code == 401
    assert nodes.ask(line, "admin:wrong", body).code == 401


def test_every_route_has_an_explicit_access_rule(nodes: SecureNodes) -> None:
    """Anyone who adds a route has to decide who may use it."""
    free = set()
    for rule in (rule for api in APIS for rule in api.app.url_map.iter_rules()):
        for method in (rule.methods or set()) - {"HEAD", "OPTIONS"}:
            line = f"{method} {rule.rule.replace('<segment>', 'x')}"
            query = "?prefix=x" if line == "DELETE /key" else ""
            answer = nodes.connect()[0].send(request(line + query, "prometheus"))
            if not answer.startswith(b"HTTP/1.1 403 "):
                free.add(line)
            assert b"no permission rule" not in answer, line
    of_the_page = {"GET /", "GET /page/x", "GET /events"}
    known = {line for line in (*FOR_ALL, *FOR_USERS) if line != "GET /nothing"}
    assert free == known - {"OPTIONS /key"} | of_the_page


def test_route_without_an_access_rule_is_refused(
    nodes: SecureNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    class ForgottenAPI:
        app = Klein()

        @app.route("/forgotten", methods=["GET"])
        @app.route("/status", methods=["POST"])
        def forgotten(self, request: object) -> bytes:
            return b""

    assert nodes.ask("GET /forgotten", "prometheus").code == 404
    assert nodes.ask("POST /status", "prometheus").code == 405
    monkeypatch.setattr("hraftd.node.web.root.APIS", (*APIS, ForgottenAPI))
    for line in ("GET /forgotten", "POST /status"):
        assert nodes.ask(line).code == 401
        for user in ("prometheus", "admin"):
            answer = nodes.ask(line, user)
            assert answer.code == 403
            assert "no permission rule" in answer.json["error"]


def test_denial_message_explains_the_login_failure_or_names_the_user_and_key(
    nodes: SecureNodes,
) -> None:
    """The message is the same whether or not the key exists."""
    for user, sentence in (
        (None, "authentication required; use -u NAME:PASSWORD"),
        ("app:wrong", "wrong user name or password"),
        ("reader:app_password", "wrong user name or password"),
    ):
        answer = nodes.ask("GET /key/app/x", user)
        assert (answer.code, answer.json) == (
            401,
            {"error": sentence, "code": "not_authenticated"},
        )
    for line, body, sentence in (
        ("GET /key/other/x", "", "app is not allowed to read 'other/x'"),
        ("GET /key/other/none", "", "app is not allowed to read 'other/none'"),
        ("GET /key", "", "app is not allowed to read all keys"),
        (
            "GET /watch?prefix=a",
            "",
            "app is not allowed to read all keys with the prefix 'a'",
        ),
        ("PUT /key/config/x", "", "app is not allowed to write 'config/x'"),
        ("POST /key", '{"x": "1"}', "app is not allowed to write 'x'"),
        (
            "POST /snapshot",
            "",
            "app is not allowed to do this; it requires the right admin",
        ),
    ):
        answer = nodes.ask(line, "app", body)
        assert (answer.code, answer.json) == (
            403,
            {"error": sentence, "code": "not_allowed"},
        )
        assert "WWW-Authenticate" not in answer.headers


@pytest.mark.parametrize(
    ("header", "offer"),
    [
        ("Accept: */*", 'Basic realm="hraftd", Bearer realm="hraftd"'),
        ("User-Agent: Wget/1.21.4", 'Basic realm="hraftd", Bearer realm="hraftd"'),
        ("User-Agent: Mozilla/5.0 (X11)", 'Bearer realm="hraftd"'),
        ("Sec-Fetch-Site: same-origin", 'Bearer realm="hraftd"'),
        ("sec-fetch-mode: cors", 'Bearer realm="hraftd"'),
    ],
)
def test_only_non_browser_clients_are_offered_basic_auth_in_a_401_response(
    nodes: SecureNodes, header: str, offer: str
) -> None:
    """A browser would prompt for a password and then add it to other requests."""
    for line, body in (("GET /key/app/x", ""), ("POST /key", '{"app/x": "1"}')):
        for user in (None, "app:wrong"):
            answer = nodes.ask(line, user, body, header)
            assert (answer.code, answer.headers["WWW-Authenticate"]) == (401, offer)


def test_password_in_the_url_is_not_accepted(nodes: SecureNodes) -> None:
    """It would end up in logs and histories."""
    assert nodes.ask("GET /key/app/x?password=app_password").code == 401
    assert nodes.ask("GET http://app:app_password@x/key/app/x").code == 401
    assert nodes.ask("GET /key/app/x?password=x", "app").code == 400


def test_removed_user_is_refused_on_an_open_connection(nodes: SecureNodes) -> None:
    """The user is refused even for a read whose response is cached."""
    nodes = SecureNodes(app="write:app/", web="write:app/")
    assert nodes.ask("POST /key", "app", '{"app/x": "1"}').code == 200
    read = request("GET /key/app/x", "app")
    connections = nodes.connect()
    for connection in connections:
        assert connection.send(read).startswith(b"HTTP/1.1 200 ")
        assert connection.send(read).startswith(b"HTTP/1.1 200 ")
    nodes.directory.change(web="read:other/", app="read:other/")
    for connection in connections:
        assert connection.send(read).startswith(b"HTTP/1.1 403 ")
    nodes.directory.change(web="read:other/")
    for connection in connections:
        assert connection.send(read).startswith(b"HTTP/1.1 401 ")
    nodes.directory.change(app="read:app/")
    for connection in connections:
        assert connection.send(read).startswith(b"HTTP/1.1 200 ")


@pytest.mark.medium
@pytest.mark.parametrize("line", ["POST /key?ttl=9", "POST /txn"])
@pytest.mark.parametrize(
    ("rights", "code"), [("", 403), ("write:other/", 403), (None, 401)]
)
def test_write_is_refused_if_access_rights_are_revoked_while_its_body_is_parsed(
    line: str, rights: str | None, code: int
) -> None:
    """Rights are checked once all keys are parsed, so none of them is written."""
    nodes = SecureNodes(app="write:app/")
    pairs = {f"app/{number}": "1" for number in range(10_000)}
    if line == "POST /txn":
        body = json.dumps({"then": [{"set": key, "value": "1"} for key in pairs]})
    else:
        body = json.dumps(pairs)
    for node, connection in zip(nodes.nodes, nodes.connect(), strict=True):
        nodes.directory.change(app="write:app/")
        connection.channel.dataReceived(request(line, "app", body))
        assert connection.transport.value() == b""
        nodes.directory.change(**({} if rights is None else {"app": rights}))
        while not connection.transport.value():
            node.clock.advance(steps.STEP_DELAY_SECONDS)
        assert connection.transport.value().startswith(b"HTTP/1.1 %d " % code)
        assert len(node.store) == 0


@pytest.mark.medium
def test_restore_is_aborted_if_the_admin_password_changes() -> None:
    """The aborted restore changes nothing."""
    nodes = SecureNodes()
    # Random data, so it does not compress and the backup has several chunks.
    value = Random(1).randbytes(150_000).hex()
    for key in "abcd":
        assert nodes.ask(f"PUT /key/{key}", "admin", value).code == 200
    download = nodes.connect()[0]
    download.send(request("GET /backup", "admin"))
    download.node.clock.pump([0.025] * 20)
    backup = download.transport.value().partition(b"\r\n\r\n")[2]
    chunks = b"%x\r\n%b\r\n0\r\n\r\n" % (len(backup), backup)
    head = request("POST /restore", "admin", "", "Transfer-Encoding: chunked")
    for node, connection in zip(nodes.nodes, nodes.connect(), strict=True):
        nodes.directory.change()
        connection.channel.dataReceived(head + chunks[:-5])
        nodes.directory.current.users = Users.parse("", ["another password"])
        index = node.server.status().last_applied
        with capturedLogs() as events:
            answer = connection.send(chunks[-5:])
            node.clock.pump([0.025] * 40)
        assert answer.startswith(b"HTTP/1.1 401 ")
        assert [event for event in events if "log_failure" in event] == []
        assert node.server.status().last_applied <= index + 1
        assert connection.transport.producerState == "producing"


def test_watch_is_closed_when_its_user_loses_read_permission() -> None:
    nodes = SecureNodes(app="read:app/", web="read:app/")
    app, web, admin = (nodes.connect()[0] for _ in range(3))
    for connection, user in ((app, "app"), (web, "web"), (admin, "admin")):
        answer = connection.send(request("GET /watch?prefix=app/", user))
        assert answer.startswith(b"HTTP/1.1 200 ")
    nodes.directory.change(app="read:app/ read:b/", web="read:b/")
    nodes.nodes[0].clock.advance(0)
    assert web.transport.disconnecting
    assert not app.transport.disconnecting
    nodes.directory.change()
    nodes.nodes[0].clock.advance(0)
    assert app.transport.disconnecting
    assert not admin.transport.disconnecting


@pytest.mark.parametrize("user", [None, "app", "app:wrong"])
def test_watch_that_needed_no_rights_survives_a_change_of_users(
    user: str | None,
) -> None:
    nodes = SecureNodes(insecure_too=True, app="read:app/")
    watch = nodes.connect(is_plain=True)[0]
    assert watch.send(request("GET /watch", user)).startswith(b"HTTP/1.1 200 ")
    nodes.directory.change()
    watch.node.clock.advance(0)
    assert not watch.transport.disconnecting


def test_page_event_stream_is_closed_when_its_user_is_removed() -> None:
    """Any existing user may keep the page open."""
    nodes = SecureNodes(prometheus="")
    page = nodes.connect()[0]
    assert page.send(request("GET /events", "prometheus")).startswith(b"HTTP/1.1 200 ")
    nodes.directory.change(prometheus="", app="")
    nodes.nodes[0].clock.advance(0)
    assert not page.transport.disconnecting
    nodes.directory.change(app="")
    nodes.nodes[0].clock.advance(0)
    assert page.transport.disconnecting


def test_page_event_stream_names_the_security_directory_only_to_administrators():
    nodes = SecureNodes(app="write", operator="admin")
    path = json.dumps(str(nodes.directory.directory.absolute()))[1:-1].encode()
    streams = {}
    for user in ("admin", "operator", "app"):
        streams[user] = page = nodes.connect()[0]
        events = page.send(request("GET /events", user))
        page.node.clock.advance(1)
        assert b'"isSecure":true' in events
        assert (path in page.transport.value()) is (user != "app")
    nodes.directory.change(app="write", operator="write call")
    nodes.nodes[0].clock.advance(0)
    assert streams["operator"].transport.disconnecting
    assert not streams["admin"].transport.disconnecting


@pytest.mark.medium
def test_rechecking_access_rights_of_many_watches_does_not_block_the_node() -> None:
    nodes = SecureNodes(app="read:app/")
    watches = [nodes.connect()[0] for _ in range(600)]
    for watch in watches:
        watch.channel.dataReceived(request("GET /watch?prefix=app/", "app"))
    clock, ended = nodes.nodes[0].clock, []
    clock.advance(0)
    nodes.directory.change(app="")
    # This runs between the first turn and the second.
    clock.callLater(
        0, lambda: ended.extend(it for it in watches if it.transport.disconnecting)
    )
    clock.advance(0)
    assert 100 < len(ended) < 500
    assert all(watch.transport.disconnecting for watch in watches)


def test_cors_allows_the_authorization_header_and_exposes_401_responses() -> None:
    own = "https://own.example"
    nodes = SecureNodes(allowed_origins=[own], app="write:app/")
    asked = "Access-Control-Request-Method: PUT"
    answer = nodes.ask("OPTIONS /key/app/x", None, "", f"Origin: {own}", asked)
    assert answer.code == 204
    assert "Authorization" in answer.headers["Access-Control-Allow-Headers"]
    answer = nodes.ask("GET /key/app/x", None, "", f"Origin: {own}")
    assert (answer.code, answer.headers["Access-Control-Allow-Origin"]) == (401, own)
    foreign = "Origin: https://evil.example"
    assert nodes.ask("PUT /key/app/x", "app", "1", foreign).code == 403
    answer = nodes.ask("OPTIONS /key/app/x", None, "", foreign, asked)
    assert "Access-Control-Allow-Headers" not in answer.headers


def test_browser_may_use_any_host_name_over_tls() -> None:
    """With TLS, the browser has verified a certificate for that name."""
    nodes = SecureNodes(insecure_too=True)
    own = ("Sec-Fetch-Site: same-origin", "Accept-Language: de")
    for headers, is_plain, code in (
        (own, False, 200),
        (own, True, 403),
        # A proxy without TLS is in between.
        (own[1:], False, 403),
    ):
        data = request("GET /status", "admin", "", *headers)
        data = data.replace(b"Host: localhost:11000", b"Host: balancer.example")
        for connection in nodes.connect(is_plain=is_plain):
            assert connection.send(data).startswith(b"HTTP/1.1 %d " % code)


def test_follower_checks_rights_before_forwarding_a_request(nodes: SecureNodes) -> None:
    """The leader trusts its peers, and does not check again."""
    group = ServerGroup()
    group.first("node0")
    group.join("node1")
    group.ticks(20)
    follower, clock = group.servers["node1"], group.clock
    requests = build_gateway(
        follower, group.stores["node1"], clock, on_follower=OnFollower.FORWARD
    )
    site = build_site(requests, follower, clock, security=nodes.directory)
    connection = Connection(SimpleNamespace(site=site, clock=clock))
    connection.send(request("POST /key", "app", '{"other/x": "1"}'))
    assert connection.transport.value().startswith(b"HTTP/1.1 403 ")
    connection.send(request("POST /key", "app", '{"app/x": "1"}'))
    group.ticks(20)
    assert connection.transport.value().startswith(b"HTTP/1.1 200 ")
    assert group.stores["node0"].get("app/x").value == "1"


def test_insecure_too_option_allows_plaintext_and_anonymous_clients() -> None:
    nodes = SecureNodes(insecure_too=True, app="write:app/")
    body = '{"other/x": "1"}'
    for user in (None, "app", "app:wrong"):
        with capturedLogs() as events:
            assert nodes.ask("POST /key", user, body, is_plain=True).code == 200
            assert nodes.ask("GET /key/other/x", user, is_plain=True).code == 200
        # Once for each of the nodes.
        assert len(events) == (0 if user == "app:wrong" else 2)
    for node in nodes.nodes:
        assert node.site._access.file_users.insecure_requests == 12
    assert nodes.ask("POST /key", None, body).code == 200
    assert nodes.ask("GET /key/other/x").code == 200
    for node in nodes.nodes:
        assert node.site._access.file_users.insecure_requests == 16
    assert nodes.ask("GET /key/other/x", "app").code == 403
    assert nodes.ask("GET /key/app/x", "app").code == 404
    assert nodes.ask("GET /key/app/x", "app:wrong").code == 401
    for node in nodes.nodes:
        assert node.site._access.file_users.insecure_requests == 16


def test_plaintext_or_anonymous_client_is_logged_once_a_day_per_address() -> None:
    """It does not matter which code path serves the client."""
    nodes = SecureNodes(insecure_too=True, app="read")
    said = "the client at 192.168.1.1 still connects without {}, which works only with "
    for _ in range(2):
        with capturedLogs() as events:
            for is_plain in (True, False):
                for line in ("GET /key/x", "GET /status"):
                    nodes.ask(line, is_plain=is_plain)
            nodes.ask("GET /key/x", "app")
        lines = [str(formatEvent(event)).partition("--")[0] for event in events]
        assert lines == [said.format("TLS")] * 2 + [said.format("a user")] * 2
        for node in nodes.nodes:
            node.clock.advance(86_400)


def test_insecure_request_counter_is_zero_on_a_secure_node(nodes: SecureNodes) -> None:
    """The counter is still exported, so that an alert can use it."""
    counter, _ = nodes.nodes[0].site._access.file_users.metrics()
    assert [sample.value for sample in counter.samples] == [0]


def test_denial_is_logged_with_user_and_address_but_no_password(
    nodes: SecureNodes,
) -> None:
    """The log line also names the request."""
    nodes = SecureNodes(app="write:app/")
    connection = nodes.connect()[0]
    with capturedLogs() as events:
        for line, user in (
            ("GET /key/%1b%0a", "app"),
            ("PUT /key/x?password=secret", "app"),
            ("GET /status", None),
            ("GET /status", "app:wrong"),
            ("GET /status", "wrong:app_password"),
            ("GET /status", "app_password:"),
            ("GET /healthz", None),
            ("GET /status", "app"),
        ):
            connection.send(request(line, user))
        connection.send(request("GET /status", None, "", "Authorization: Digest x"))
    digests = [
        sha256(text).hexdigest()[:8] for text in (b"wrong", b"app_password", b"")
    ]
    assert [formatEvent(event) for event in events] == [
        f"refused {line} from 192.168.1.1: {reason}"
        for line, reason in (
            ("'GET /key/%1b%0a'", "permission denied for app"),
            ("'PUT /key/x'", "permission denied for app"),
            ("'GET /status'", "no credentials provided"),
            (
                "'GET /status'",
                f"unknown password for app (SHA-256 {digests[0]}...)",
            ),
            ("'GET /status'", f"unknown password (SHA-256 {digests[1]}...)"),
            ("'GET /status'", f"unknown password (SHA-256 {digests[2]}...)"),
            ("'GET /status'", "the Authorization scheme is neither Basic nor Bearer"),
        )
    ]


@pytest.mark.medium
def test_flood_of_wrong_passwords_does_not_fill_the_log_or_the_header_cache() -> None:
    """They cause only a few log lines, and the fast path does not cache them."""
    nodes = SecureNodes(app="write:app/")
    connection = nodes.connect()[0]
    read = request("GET /key/app/x", "app")
    connection.send(read)
    known = dict(connection.channel.fast_path._blocks)
    with capturedLogs() as events:
        for number in range(3000):
            connection.channel.dataReceived(request("GET /key/app/x", f"app:{number}"))
    assert len(events) < 10
    answers = connection.transport.value()
    assert answers.count(b"HTTP/1.1 401 ") == FIRST
    assert answers.count(b"HTTP/1.1 429 ") == 3000 - FIRST
    assert connection.channel.fast_path._blocks.keys() <= known.keys()


def test_password_guessing_is_throttled_without_locking_others_out() -> None:
    """A guesser cannot confirm a short password on any connection."""
    nodes = SecureNodes(app="read")
    nodes.ask("POST /key", "admin", '{"x": "1"}')
    read = request("GET /key/x", "admin")
    early = nodes.connect()
    for connection in early:
        assert connection.send(read).startswith(b"HTTP/1.1 200 ")
    for _ in range(FIRST):
        for connection in nodes.connect():
            answer = connection.send(request("GET /key/x", "admin:wrong"))
            assert answer.startswith(b"HTTP/1.1 401 ")
    for user in ("admin:wrong", "admin"):
        for connection in (*early, *nodes.connect()):
            answer = connection.send(request("GET /key/x", user))
            assert answer.startswith(b"HTTP/1.1 429 Too Many Requests\r\n")
            assert b"\r\nRetry-After: " in answer
    # This password cannot be guessed, and no guesses came from the other address.
    assert nodes.ask("GET /key/x", "app").code == 200
    assert nodes.ask("GET /readyz", "admin:wrong").code != 429
    for connection in nodes.connect():
        connection.transport.peerAddr = IPv4Address("TCP", "192.168.1.2", 1)
        assert connection.send(read).startswith(b"HTTP/1.1 200 ")
    for node in nodes.nodes:
        node.clock.advance(LOGIN_INTERVAL_SECONDS)
    assert nodes.ask("GET /key/x", "admin").code == 200


def test_huge_authorization_header_gets_401() -> None:
    nodes = SecureNodes(app="write:app/")
    for scheme in ("Basic", "Bearer", "Negotiate"):
        header = f"Authorization: {scheme} {'x' * 10_000}"
        assert nodes.ask("GET /key/app/x", None, "", header).code == 401


@pytest.mark.parametrize("is_plain", [True, False])
@pytest.mark.parametrize("fast_path", [True, False])
def test_redirect_keeps_the_scheme_of_the_request(
    is_plain: bool, fast_path: bool
) -> None:
    clock = Clock()
    server = ScriptedServer(outcome=NotLeader(LEADER))
    requests = build_gateway(
        server, KeyValueStore(), clock, on_follower=OnFollower.REDIRECT
    )
    site = build_site(requests, server, clock, fast_path=fast_path)
    for line in ("POST /key", "PUT /key/x?redirect"):
        connection = Connection(SimpleNamespace(site=site, clock=clock), is_plain)
        answer = connection.send(request(line, None, '{"x": "1"}'))
        scheme = "http" if is_plain else "https"
        location = f"Location: {scheme}://{LEADER.http}{line.split()[1]}\r\n"
        assert location.encode() in answer


def test_unauthorised_upload_gets_401_or_403_instead_of_100_continue(
    nodes: SecureNodes,
) -> None:
    expect = ("Expect: 100-continue", "Content-Length: 9")
    for line in ("PUT /key/config/x", "POST /restore", "PUT /key/other/x"):
        for user, code in ((None, 401), ("app", 403), ("admin:wrong", 401)):
            fast, slow = nodes.connect()
            answer = fast.send(request(line, user, "", *expect))
            assert answer == slow.send(request(line, user, "", *expect))
            assert answer.startswith(b"HTTP/1.1 %d " % code)
    assert nodes.connect()[0].send(request("PUT /key/app/x", "app", "", *expect)) == (
        b"HTTP/1.1 100 Continue\r\n\r\n"
    )


def test_unauthorised_long_body_is_refused_before_it_is_buffered() -> None:
    nodes = SecureNodes(app="write:app/", prometheus="")
    for line in ("POST /key", "POST /txn", "PUT /key/x", "POST /restore"):
        for user in (None, "prometheus"):
            for length in ("Content-Length: 50000", "Transfer-Encoding: chunked"):
                for connection in nodes.connect():
                    head = request(line, user, "", length)
                    answer = connection.send(head)
                    assert answer.startswith(b"HTTP/1.1 40%d " % (3 if user else 1))


@pytest.mark.parametrize(
    "line",
    [
        "POST /healthz",
        "PUT /page/page.js",
        "GET /",
        "OPTIONS /key",
        "GET /key/public/x",
    ],
)
def test_long_body_is_refused_on_public_routes(line: str) -> None:
    nodes = SecureNodes(anyone="read:public/")
    for connection in nodes.connect():
        head = request(line, None, "", "Transfer-Encoding: chunked")
        answer = connection.send(head + b"c350\r\n" + b"x" * 50_000)
        assert answer.startswith(b"HTTP/1.1 4")
        assert connection.node.site.arriving_bytes == 0
        assert connection.send(b"\r\n0\r\n\r\n") == b""


def test_idempotency_keys_are_scoped_per_user() -> None:
    nodes = SecureNodes(one="write", two="write")

    def put(user: str, value: str) -> Answer:
        return nodes.ask("PUT /key/x", user, value, "Idempotency-Key: deploy-42")

    first = put("one", "1")
    assert first.json == {"index": 3}
    assert put("two", "2").code == 200
    assert put("one", "1").body == first.body
    assert put("two", "3").code == 422
    assert nodes.ask("GET /key/x", "one").json == {"x": "2"}


def test_retry_finds_an_idempotency_key_that_was_stored_without_a_user() -> None:
    """Data from before wire version 3 has such keys, like that of an open cluster."""
    nodes = SecureNodes(insecure_too=True, app="write")

    def put(user: str | None, value: str, key: str) -> Answer:
        return nodes.ask("PUT /key/x", user, value, f"Idempotency-Key: {key}")

    assert put(None, "1", "old").body == put("app", "1", "old").body
    assert put("app", "2", "old").code == 200
    # The user's own key comes first.
    own = put("app", "3", "both")
    assert put(None, "3", "both").body != own.body
    assert put("app", "3", "both").body == own.body
