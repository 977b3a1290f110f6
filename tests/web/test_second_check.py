"""A secure node that may be behind gives no verdict that a change could overturn."""

import json

import pytest

from hraftd.security.adoption import MARKER
from hraftd.security.users import user_line
from tests.etcd_api import b64, kv
from tests.etcd_api.grpc import Client, message
from tests.tools.grpc_codes import Code
from tests.web.secure import SECRET, Connection, SecureNodes, request
from tests.web.secure_cluster import SecureCluster, headers_of, users_with

pytestmark = pytest.mark.medium

OTHERS = (
    f"{user_line('ops', f'ops{SECRET}', ['admin'])}\n"
    f"{user_line('anyone', None, ['write:public/'])}\n"
)
USERS = users_with("write") + OTHERS


@pytest.fixture
def cluster(tmp_path):
    cluster = SecureCluster(directory=tmp_path)
    cluster.write_file(USERS)
    return cluster


def login(name, password):
    body = json.dumps({"name": name, "password": password}).encode()
    return "POST /v3/auth/authenticate", None, body


def range_call(client, user):
    header = headers_of(user)["Authorization"]
    return client.call("KV/Range", message((1, b"k")), authorization=header)


def test_isolated_node_withholds_only_the_verdicts_that_are_in_doubt(cluster):
    cluster.isolate("c")
    for sent, code in (
        (("GET /key?level=none", "u"), 200),
        (("GET /key?unknown", "u"), 400),
        (("GET /status", "ops"), 200),
        (("GET /status", "u:wrong"), 503),
        (("GET /users", "u"), 503),
        (login("u", "wrong"), 503),
        # The body is invalid, so only a request that is admitted gets a 400.
        (("POST /leader", "ops", b"x"), 503),
        (("POST /leader", "admin", b"x"), 400),
        (("POST /v3/cluster/member/add", "u", b"x"), 400),
        # The cluster cannot change the administrator's password.
        (("GET /status", "admin:wrong"), 401),
        (login("admin", "wrong"), 400),
        # An anonymous client can log in instead.
        (("GET /status", None), 401),
        (("POST /key", None, b'{"k": "v"}'), 401),
    ):
        assert cluster.call("c", *sent).code == code, sent


def test_isolated_node_does_not_deny_a_client_certificate(cluster):
    cluster.isolate("c")
    connection = Connection(cluster.node("c"))
    connection.channel.certificate = b"of a new user"
    assert connection.send(request("GET /status")).startswith(b"HTTP/1.1 503")


def test_lagging_node_catches_up_before_it_denies_a_grpc_call(cluster):
    cluster.group.cut("c")
    cluster.set_users(users_with("read", password="new"), waits=False)
    client = Client(cluster.node("c"))
    calls = [range_call(client, user) for user in ("u:new", "u:wrong")]
    cluster.group.heal()
    cluster.group.until(lambda: client.settle() or all(it.status for it in calls))
    assert [it.status[0] for it in calls] == [Code.OK, Code.UNAUTHENTICATED]


def test_marker_without_users_in_the_cluster_denies_only_anonymous_clients(cluster):
    def answers():
        status = cluster.call("a", "GET /status", "admin").json
        is_reported = "restore a backup" in " ".join(status["weaknesses"])
        codes = [cluster.call("a", "GET /users", it).code for it in ("u", None)]
        return is_reported, codes

    (cluster.directory / "secure" / "users").write_text(MARKER)
    cluster.restart("a")
    assert answers() == (True, [503, 401])
    assert cluster.call("a", "GET /users", "admin").json["text"] == ""
    cluster.set_users(USERS)
    assert answers() == (False, [403, 401])


def test_marker_without_users_gets_a_503_even_from_a_node_that_is_current():
    nodes = SecureNodes()
    nodes.directory.current.file.is_marker = True
    assert nodes.ask("GET /key", "u").code == 503


@pytest.mark.parametrize(
    ("user", "headers", "code"),
    [
        ("u:new", (), 100),
        ("u:wrong", (), 401),
        ("u:new", ("Hraftd-If-Cluster: another",), 409),
    ],
)
def test_lagging_node_catches_up_before_it_asks_for_a_body(
    cluster, user, headers, code
):
    cluster.group.cut("c")
    cluster.set_users(users_with("write", password="new"), waits=False)
    connection = Connection(cluster.node("c"))
    expecting = "Expect: 100-continue", "Content-Length: 9", *headers
    assert not connection.send(request("PUT /key/k?forward", user, "", *expecting))
    cluster.group.heal()
    cluster.group.until(connection.transport.value)
    assert connection.transport.value().startswith(b"HTTP/1.1 %d" % code)


def test_lagging_node_catches_up_before_it_denies_the_keys_in_a_body(cluster):
    cluster.write_file(users_with("write:other/"))
    cluster.group.cut("c")
    cluster.set_users(USERS, waits=False)
    pending = cluster.start("c", "POST", "/key?forward", b'{"k": ""}', headers_of("u"))
    cluster.group.heal()
    assert cluster.wait(pending).code == 200


def test_isolated_node_does_not_deny_the_keys_in_an_etcd_request(cluster):
    cluster.write_file(users_with("write:etcd/key/other"))
    cluster.isolate("c")
    body = json.dumps(kv("k")).encode()
    assert cluster.call("c", "POST /v3/kv/put", "u", body).code == 503
    client = Client(cluster.node("c"))
    call = client.put(b"k", authorization=headers_of("u")["Authorization"])
    cluster.group.until(lambda: client.settle() or call.status, 800)
    assert call.status[0] == Code.UNAVAILABLE


def test_isolated_node_shows_no_earlier_revision_to_a_user_with_a_new_right(cluster):
    cluster.call("a", "POST /v3/kv/put", "admin", json.dumps(kv("k")).encode())
    cluster.isolate("c")
    cluster.write_file(users_with("read:etcd/key/other"))
    cluster.write_file(users_with("read"))
    for revision, code in (0, 200), (1, 503):
        fields = {"key": b64("k"), "serializable": True, "revision": revision}
        sent = "POST /v3/kv/range", "u", json.dumps(fields).encode()
        assert cluster.call("c", *sent).code == code


def test_user_whom_the_nodes_file_has_removed_is_told_to_try_elsewhere(cluster):
    cluster.set_users(USERS)
    token = cluster.call("c", *login("u", f"u{SECRET}")).json["token"]
    cluster.write_file(OTHERS, readers="c")
    for headers in headers_of("u"), {"Authorization": token}:
        codes = [cluster.ask(it, "GET", "/key", None, headers).code for it in "bc"]
        assert codes == [200, 503]


READ = "GET /key?level=linearizable"


@pytest.mark.parametrize(
    ("sent", "is_cut_off"),
    [
        ((READ, "u"), True),
        ((READ, "ops"), False),
        (("POST /v3/kv/range", "u", json.dumps({"key": b64("k")})), True),
        # These are checked again when they are served.
        (("POST /key?forward", "u", json.dumps(kv("k"))), False),
        (("GET /watch?after=999", "u"), False),
    ],
)
def test_waiting_read_is_cut_off_when_its_user_changes(cluster, sent, is_cut_off):
    cluster.group.cut("c")
    connection = Connection(cluster.node("c"))
    assert not connection.send(request(*sent))
    # The second change finds a connection that is already closing.
    for right in "read:x", "read:y":
        cluster.write_file(users_with(right) + OTHERS)
        assert connection.transport.disconnecting == is_cut_off


def test_waiting_grpc_read_ends_when_the_nodes_file_removes_its_user(cluster):
    cluster.set_users(USERS)
    cluster.group.cut("c")
    client = Client(cluster.node("c"))
    call = range_call(client, "u")
    assert call.status is None
    cluster.write_file(OTHERS, readers="c")
    client.settle()
    assert call.status is not None


def test_watch_that_waits_for_the_date_of_its_right_is_not_cut_off(cluster):
    cluster.group.cut("c")
    cluster.write_file(users_with("read:x"))
    cluster.write_file(users_with("read"))
    connection = Connection(cluster.node("c"))
    assert not connection.send(request("GET /watch", "u"))
    cluster.write_file(users_with("write"))
    assert not connection.transport.disconnecting


def test_grpc_lookup_that_waits_is_not_served_to_a_user_who_was_removed(cluster):
    cluster.set_users(USERS)
    client = Client(cluster.node("c"))
    # A connection's later calls take the shortcut.
    first = range_call(client, "u")
    cluster.group.until(lambda: client.settle() or first.status)
    cluster.group.cut("c")
    cluster.set_users(OTHERS, waits=False)
    cluster.put("etcd/key/k", "secret")
    call = range_call(client, "u")
    cluster.group.heal()
    cluster.group.until(lambda: client.settle() or call.status)
    assert call.status[0] != Code.OK
    assert not call.data
