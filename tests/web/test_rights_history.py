"""No user sees a value that was replaced before they had the right to read it."""

import json
from itertools import count
from random import Random
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import SetUsers
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.kv.users import StoredUsers
from hraftd.node.web.access import rights_history
from hraftd.raft.configuration import Configuration
from hraftd.raft.errors import NotLeader
from hraftd.security.adoption import MARKER
from tests.etcd_api import b64, kv
from tests.tools.sites import build_gateway, build_site
from tests.web import LEADER, ScriptedServer
from tests.web.secure import Directory, SecureNodes, request
from tests.web.secure_cluster import SecureCluster, users_with


@pytest.mark.parametrize("adopts_at", [0, 20, 99])
def test_past_values_follow_the_judge(tmp_path, adopts_at):
    """The judge knows for each value whether the user could ever have read it."""
    rng = Random(adopts_at)
    cluster = SecureCluster(directory=tmp_path)
    choices = [(), ("read:x",), ("read:y",), ("read",), ("read", "deny:x")]
    readable = dict(zip(choices, ["", "x", "y", "xy", "y"], strict=True))
    rights = ()
    #: For each key: the index of each value, and whether it was current with the right.
    values = {key: [[cluster.put(key, "v"), False]] for key in "xy"}
    #: For each key, the first index that was written with the present right.
    granted = {}
    seen = set()
    for step in range(45):
        roll = rng.random()
        if roll < 0.3:
            rights = rng.choice(choices)
            change = cluster.write_file if step < adopts_at else cluster.set_users
            change(users_with(*rights))
            granted = {it: granted[it] for it in readable[rights] if it in granted}
        elif roll < 0.4:
            cluster.restart(rng.choice("abc"))
        else:
            key = rng.choice("xy")
            values[key].append([cluster.put(key, "v"), False])
            if key in readable[rights]:
                granted.setdefault(key, values[key][-1][0])
        for key in readable[rights]:
            values[key][-1][1] = True
            name = rng.choice("abc")
            place = rng.randrange(len(values[key]))
            index, was_readable = values[key][place]
            page = cluster.call(name, f"GET /key?prefix={key}&at={index}")
            watch = cluster.call(name, f"HEAD /watch?prefix={key}&after={index}")
            codes = page.code, watch.code
            if index >= granted.get(key, index + 1):
                assert codes == (200, 200)
            assert page.code == 410 or was_readable
            assert watch.code == 410 or all(it[1] for it in values[key][place + 1 :])
            seen.update(codes)
    assert seen == {200, 410}


def test_node_that_lags_when_it_reads_its_file_catches_up_first(tmp_path):
    cluster = SecureCluster(directory=tmp_path)
    cluster.group.cut("c")
    secret = cluster.put("k", "secret")
    cluster.put("k", "public")
    cluster.write_file(users_with("read"))
    assert cluster.call("c", "HEAD /watch?after=0").code == 503
    cluster.group.heal()
    cluster.elect()
    cluster.catch_up()
    assert cluster.call("c", f"GET /key?at={secret}").code == 410
    first = cluster.call("c", "GET /watch?after=0").json["first"]
    assert first > secret + 1
    assert cluster.call("c", f"HEAD /watch?after={first - 1}").code == 200


def test_right_dates_from_catching_up_and_not_from_the_first_request(tmp_path):
    cluster = SecureCluster(directory=tmp_path)
    cluster.group.cut("c")
    cluster.write_file(users_with("read"))
    # The node's first attempt to catch up fails.
    assert cluster.call("c", "HEAD /watch?after=0").code == 503
    cluster.group.heal()
    cluster.elect()
    cluster.catch_up()
    index = cluster.put("k", "first")
    cluster.put("k", "second")
    assert cluster.call("c", f"GET /key?at={index}").code == 200


@pytest.mark.parametrize("content", [None, b"", b"\xff", b'{"format": 2}'])
def test_users_count_as_new_without_the_marker(tmp_path, content):
    cluster = SecureCluster(directory=tmp_path)
    secret = cluster.put("k", "secret")
    cluster.put("k", "public")
    cluster.write_file(users_with("read"))
    marker = tmp_path / "c" / "hraftd.sqlite3-rights"
    marker.unlink()
    if content is not None:
        marker.write_bytes(content)
    cluster.restart("c")
    assert cluster.call("c", f"GET /key?at={secret}").code == 410


@pytest.mark.parametrize(
    ("changed", "code"), [({}, 200), ({"cluster": "other"}, 410), ({"format": 2}, 410)]
)
def test_only_this_clusters_marker_keeps_the_past_across_a_restart(
    tmp_path, changed, code
):
    cluster = SecureCluster(directory=tmp_path)
    cluster.write_file(users_with("read"))
    index = cluster.put("k", "first")
    cluster.put("k", "second")
    marker = tmp_path / "c" / "hraftd.sqlite3-rights"
    marker.write_text(json.dumps(json.loads(marker.read_text()) | changed))
    cluster.restart("c")
    assert cluster.call("c", f"GET /key?at={index}").code == code


def test_new_password_keeps_the_past_but_a_namesake_does_not(tmp_path):
    cluster = SecureCluster(directory=tmp_path)
    old = users_with("read", password="old")
    for between, code in (old + users_with("read"), 200), (old, 410):
        cluster.set_users(old)
        index = cluster.put("k", "first")
        cluster.put("k", "second")
        cluster.set_users(between)
        cluster.set_users(users_with("read"))
        assert cluster.call("b", f"GET /key?at={index}").code == code


def test_rights_of_a_removed_password_do_not_bridge_a_gap(tmp_path):
    cluster = SecureCluster(directory=tmp_path)
    cluster.set_users(users_with("read", password="old") + users_with("read:y"))
    cluster.set_users(users_with("read:y"))
    secret = cluster.put("k", "secret")
    cluster.put("k", "public")
    cluster.set_users(users_with("read"))
    assert cluster.call("b", f"GET /key?at={secret}").code == 410


def test_right_from_a_file_dates_from_the_adoption_on_a_node_that_lags(tmp_path):
    cluster = SecureCluster(directory=tmp_path)
    cluster.group.cut("c")
    cluster.write_file(users_with("read"))
    cluster.set_users(users_with("read"), waits=False)
    index = cluster.put("k", "first")
    cluster.put("k", "second")
    cluster.group.heal()
    cluster.elect()
    cluster.catch_up()
    assert cluster.call("c", f"GET /key?at={index}").code == 200


def test_users_from_a_snapshot_see_all_that_the_node_knows(tmp_path):
    cluster = SecureCluster(directory=tmp_path)
    cluster.set_users(users_with("read"))
    (tmp_path / "secure" / "users").write_text(MARKER)
    cluster.take_snapshot("c")
    cluster.restart("c")
    index = cluster.put("k", "first")
    cluster.put("k", "second")
    assert cluster.call("c", f"GET /key?at={index}").code == 200


def test_new_user_may_name_an_earlier_index_if_the_keys_are_unchanged(tmp_path):
    """That holds even on a node that has started from a snapshot."""
    cluster = SecureCluster(directory=tmp_path)
    cluster.set_users("")
    cluster.take_snapshot("c")
    cluster.restart("c")
    index = cluster.put("k", "v")
    cluster.set_users(users_with("read"))
    assert cluster.call("c", f"GET /key?at={index}").code == 200


def test_marker_is_written_once_and_says_nothing_of_the_administrator(tmp_path):
    cluster = SecureCluster(directory=tmp_path)
    cluster.write_file(users_with("read"))
    marker = tmp_path / "c" / "hraftd.sqlite3-rights"
    assert {"u", "admin"} & set(json.loads(marker.read_text())["readers"]) == {"u"}
    marker.unlink()
    cluster.restart("a")
    assert not marker.exists()


def test_reload_that_leaves_the_users_alone_keeps_the_past():
    nodes = SecureNodes(u="read")
    index = nodes.ask("PUT /key/k", "admin", "v").json["index"]
    nodes.directory.use(nodes.directory.current.users)
    assert nodes.ask(f"GET /key?at={index}", "u").code == 200


@pytest.mark.parametrize("end", ["joined", "stopped", "leaderless"])
def test_node_polls_rapidly_only_while_a_leader_is_adding_it(end):
    clock = Clock()
    server = ScriptedServer(configuration=Configuration(), outcome=NotLeader(None))
    members = ScriptedServer().configuration
    server.running, server.consensus = True, SimpleNamespace(leader_id=LEADER.id)
    gateway = build_gateway(server, KeyValueStore(), clock)
    build_site(gateway, server, clock, security=Directory(u="read"))

    def is_polling():
        clock.advance(1)
        return any(it.getTime() < clock.seconds() + 0.01 for it in clock.calls)

    assert is_polling()
    match end:
        case "joined":
            server.configuration = members
        case "stopped":
            server.running = False
        case "leaderless":
            server.consensus.leader_id = None
    assert not is_polling()


def test_only_the_latest_changes_are_kept(monkeypatch):
    monkeypatch.setattr(rights_history, "_KEPT", 3)
    nodes = SecureNodes(u="read:k")
    index = nodes.ask("PUT /key/k", "admin", "v").json["index"]
    for number in count():
        nodes.directory.change(u=f"read:k read:{number}")
        if nodes.ask(f"GET /key?prefix=k&at={index}", "u").code == 410:
            break
        assert number < 3
    assert number == 2


class Etcd:
    """A node whose key ``k`` had two values before the user ``u`` existed."""

    def __init__(self):
        self.nodes = SecureNodes()
        self.secret = self.put("secret")
        self.public = self.put("public")
        self.call("admin", "PUT /key/own")
        self.nodes.directory.change(u="read")

    def call(self, user, line, **fields):
        connection, _ = self.nodes.connect()
        return connection.send(request(line, user, json.dumps(fields))).decode()

    def put(self, value):
        sent = self.call("admin", "POST /v3/kv/put", **kv("k", value))
        return int(json.loads(sent.partition("\r\n\r\n")[2])["header"]["revision"])

    def watch(self, revision, user="u"):
        fields = {"key": b64("k"), "start_revision": revision, "prev_kv": True}
        return self.call(user, "POST /v3/watch", create_request=fields)


def test_earlier_revision_of_etcd_counts_as_compacted():
    etcd = Etcd()
    etcd.put("later")
    for revision, is_shown in (etcd.secret, False), (etcd.public, True):
        read = {"key": b64("k"), "revision": revision}
        for method, fields in (
            ("kv/range", read),
            ("kv/txn", {"success": [{"request_range": read}]}),
            ("maintenance/hashkv", {"revision": revision}),
        ):
            sent = etcd.call("u", f"POST /v3/{method}", **fields)
            assert sent.startswith("HTTP/1.1 200") == is_shown
            assert ("has been compacted" in sent) != is_shown


def test_new_user_may_read_the_present_revision_by_any_name():
    etcd = Etcd()
    for method in "kv/range", "maintenance/hashkv":
        for revision in 0, -1:
            sent = etcd.call("u", f"POST /v3/{method}", key=b64("k"), revision=revision)
            assert sent.startswith("HTTP/1.1 200")


def test_watch_of_etcd_hides_what_the_last_write_before_a_right_has_replaced():
    """The administrator's watch of the same key has just been sent that value."""
    etcd = Etcd()
    etcd.nodes.directory.change(u="")
    revision = etcd.put("latest")
    etcd.nodes.directory.change(u="read")
    assert b64("public") in etcd.watch(revision, "admin")
    sent = etcd.watch(revision)
    assert b64("latest") in sent
    assert b64("public") not in sent


def test_watch_of_etcd_from_before_a_right_says_where_it_could_start():
    etcd = Etcd()
    etcd.nodes.directory.change(u="")
    etcd.call("admin", "POST /v3/kv/put", **kv("k1"))
    first = etcd.put("public") - 1
    etcd.call("admin", "POST /v3/kv/put", **kv("k2"))
    latest = etcd.put("latest")
    etcd.call("admin", "PUT /key/own")
    etcd.nodes.directory.change(u="read")
    fields = {"key": b64("k1"), "range_end": b64("l"), "start_revision": first}
    sent = etcd.call("u", "POST /v3/watch", create_request=fields)
    # The client has read the first revision, whose value is still current.
    assert b64("k1") in sent
    assert b64("k2") not in sent
    assert f'"compact_revision":"{latest + 1}"' in sent


def test_watch_of_etcd_starts_at_the_revision_that_a_new_user_has_read():
    etcd = Etcd()
    etcd.put("later")
    assert b64("secret") in etcd.watch(etcd.public, "admin")
    for revision in 1, etcd.secret:
        sent = etcd.watch(revision)
        assert "compact_revision" in sent
        assert b64("secret") not in sent
    for revision in etcd.public, etcd.public + 1:
        sent = etcd.watch(revision)
        assert "compact_revision" not in sent
        assert b64("secret") not in sent
        assert b64("public") in sent
        assert b64("later") in sent


def test_watch_of_etcd_names_no_key_that_was_deleted_at_an_earlier_revision():
    etcd = Etcd()
    etcd.nodes.directory.change(u="")
    deletions = []
    for name in "k1", "k2":
        etcd.call("admin", "POST /v3/kv/put", **kv(name, "v"))
        sent = etcd.call("admin", "POST /v3/kv/deleterange", key=b64(name))
        deletions.append(
            json.loads(sent.partition("\r\n\r\n")[2])["header"]["revision"]
        )
    etcd.nodes.directory.change(u="read")
    earlier, latest = (
        etcd.call(
            "u",
            "POST /v3/watch",
            create_request={
                "key": b64("k"),
                "range_end": b64("l"),
                "start_revision": it,
            },
        )
        for it in deletions
    )
    assert b64("k1") not in earlier
    assert "compact_revision" in earlier
    # A client may start at the revision that it has just read.
    assert "compact_revision" not in latest


@pytest.mark.parametrize(
    ("line", "body"),
    [
        ("GET /watch", ""),
        ("POST /v3/watch", json.dumps({"create_request": {"key": b64("k")}})),
    ],
)
@pytest.mark.parametrize(("between", "ends"), [("read write:x", False), ("", True)])
def test_watch_ends_even_if_its_right_returns_at_once(line, body, between, ends):
    nodes = SecureNodes(u="read")
    connection, _ = nodes.connect()
    assert connection.send(request(line, "u", body)).startswith(b"HTTP/1.1 200")
    nodes.directory.change(u=between)
    nodes.directory.change(u="read")
    connection.node.clock.pump([0.025] * 5)
    assert connection.transport.disconnecting == ends


def test_watch_ends_if_the_clusters_users_lose_and_regain_a_right_in_one_turn():
    nodes = SecureNodes(u="read")
    connection, _ = nodes.connect()
    assert connection.send(request("GET /watch", "u")).startswith(b"HTTP/1.1 200")
    for revision, text in enumerate([users_with("read:y"), users_with("read")], 1):
        command = SetUsers(StoredUsers(revision, text, "admin"))
        connection.node.server.propose(encode_command(command))
    connection.node.clock.pump([0.025] * 5)
    assert connection.transport.disconnecting
