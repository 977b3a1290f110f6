"""A secure cluster's users in the replicated state, on whole nodes in virtual time."""

import json
import shutil
from unittest.mock import patch

import pytest

from hraftd.node.web.access import rights_history
from hraftd.node.web.access.login_throttle import FIRST
from hraftd.node.web.access.user_changes import MAX_USERS_BYTES
from hraftd.security.adoption import MARKER
from hraftd.security.credentials import POLL_SECONDS
from hraftd.security.edits import UserLines
from hraftd.security.grammar import combine
from hraftd.security.tokens import Tokens
from hraftd.security.users import Users, user_line
from tests.laws.nodes import etcd
from tests.laws.users import Credentials, ReplicatedUsers, with_password
from tests.laws.wires import HttpWire
from tests.tools.users import add_user, remove_user
from tests.tools.virtual_cluster import host_of

pytestmark = pytest.mark.medium

NOBODY = Credentials({})


class Cluster(ReplicatedUsers):
    """Three nodes, led by ``a``, whose files have the users ann and bob."""

    def start_with_users(self):
        self.ann, self.bob = (
            with_password(name, add_user(self.secure, name, ["write"]))
            for name in ("ann", "bob")
        )
        self.set_up()
        self.admin = Credentials(self.credentials)
        return self

    def begin_as(self, who, name, line, body=None):
        wire = self.open(HttpWire, NOBODY, name)
        with self.user.running():
            wire.begin(line, body, who.headers)
        return wire

    def ask_as(self, *request):
        wire = self.begin_as(*request)
        self.until(lambda: wire.is_answered, step=0.002)
        return wire

    def status_for(self, *request):
        return self.ask_as(*request).status

    def content_for(self, *request):
        return json.loads(self.ask_as(*request).received.partition(b"\r\n\r\n")[2])

    def begin_change(self, edit, name="a", who=None):
        """Send an edit of the users; return its connection and its result."""
        who = who or self.admin
        stored = self.content_for(who, name, "GET /users")
        users = UserLines(stored["text"])
        result = edit(users)
        body = {"version": stored["version"], "text": users.text}
        return self.begin_as(who, name, "PUT /users", body), result

    def change(self, edit, name="a", who=None):
        wire, result = self.begin_change(edit, name, who)
        self.until(lambda: wire.is_answered, step=0.001)
        assert wire.status == 200, wire.received
        return result

    def add(self, name, *rights):
        return with_password(name, self.change(lambda it: it.add_user(name, rights)))

    def remove(self, name):
        self.change(lambda it: it.remove_user(name))

    def block(self, links):
        for link in links:
            self.network.block(link)

    def unblock(self, links):
        for link in links:
            self.network.unblock(link)

    def poll_files(self):
        self.wait(2 * POLL_SECONDS + 0.5)

    def weaknesses(self, name):
        return " ".join(self.content_for(self.admin, name, "GET /status")["weaknesses"])

    def store(self, name):
        return self.nodes[name].gateway.store

    def backup(self):
        response = self.ask_as(self.admin, "a", "GET /backup").received
        return response.partition(b"\r\n\r\n")[2]

    def restore(self, data):
        """Restore a backup, and return the warnings."""
        wire = self.open(HttpWire, NOBODY, "a")
        headers = self.admin.headers | {"Content-Length": len(data)}
        with self.user.running():
            wire.begin("POST /restore?forward", None, headers)
            wire.write(data)
        self.until(lambda: wire.is_answered)
        assert wire.status == 200, wire.received
        self.wait(0.2)
        return " ".join(json.loads(wire.received.partition(b"\r\n\r\n")[2])["warnings"])

    def rebuild(self, text=None):
        """Start a new cluster with the same directories, or another ``users`` file."""
        for name in self.names:
            self.wipe(name)
            if text is not None:
                (self.directory_of(name) / "users").write_text(text)
        self.boot()


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path, "abc").start_with_users()
    yield cluster
    cluster.kill("".join(cluster.nodes))


def test_first_change_adopts_the_file_whole_and_survives_restarts(cluster):
    before = (cluster.secure / "users").read_text()
    assert cluster.content_for(cluster.admin, "b", "GET /users")["revision"] == 0
    new = cluster.add("new", "read")
    assert cluster.store("a").users.text.startswith(before)
    cluster.remove("bob")
    assert cluster.status_for(cluster.admin, "b", "POST /snapshot") == 200
    cluster.kill("abc")
    cluster.boot()
    for name in "abc":
        people = cluster.ann, new, cluster.bob
        found = [cluster.status_for(it, name, "GET /key") for it in people]
        assert found == [200, 200, 401]
        assert cluster.weaknesses(name).count("users") == 0


def test_files_that_differ_are_not_adopted(cluster):
    remove_user(cluster.directory_of("c"), "bob")
    cluster.poll_files()
    wire, _ = cluster.begin_change(lambda it: it.add_user("new", ["read"]))
    cluster.until(lambda: wire.is_answered)
    assert (wire.status, cluster.store("a").users) == (503, None)
    assert b"the users file of c differs" in wire.received
    for name in "ab":
        shutil.copy(cluster.directory_of("c") / "users", cluster.directory_of(name))
    cluster.poll_files()
    cluster.add("new", "read")
    assert cluster.status_for(cluster.bob, "a", "GET /key") == 401


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({"version": "0-00000000", "text": ""}, 412),
        ({"text": "a b c\n"}, 400),
        ({"text": "#" * (5 << 20)}, 413),
        ({"text": None}, 400),
        ({"other": ""}, 400),
    ],
    ids=["outdated", "malformed", "large", "no text", "unknown field"],
)
def test_bad_change_is_refused(cluster, body, status):
    version = cluster.content_for(cluster.admin, "a", "GET /users")["version"]
    body = {"version": version} | body
    assert cluster.status_for(cluster.admin, "b", "PUT /users", body) == status
    assert cluster.store("a").users is None


def test_users_can_be_changed_up_to_their_limit(cluster):
    stored = cluster.content_for(cluster.admin, "b", "GET /users")
    for excess, status in (1, 413), (0, 200):
        comment = "#" * (MAX_USERS_BYTES + excess - len(stored["text"]) - 1)
        body = {"version": stored["version"], "text": f"{stored['text']}{comment}\n"}
        assert cluster.status_for(cluster.admin, "b", "PUT /users", body) == status
    assert len(cluster.store("a").users.text) == MAX_USERS_BYTES


def test_nodes_work_only_on_the_users_who_have_changed(cluster):
    def add_users(users):
        for role, members in ("many", 50), ("few", 1):
            users.set_role(role, ["read"])
            for number in range(members):
                users.add_user(f"{role}{number}", [f"role:{role}"])

    cluster.change(add_users)
    cluster.wait(0.2)
    stored = cluster.content_for(cluster.admin, "a", "GET /users")
    text = stored["text"].replace("role:few read", "role:few write")
    text += f"{user_line('new', 'password', ['write'])}\n"
    body = {"version": stored["version"], "text": text}
    prefixes = rights_history._Prefixes
    with (
        patch("hraftd.security.users.combine", wraps=combine) as parsed,
        patch.object(rights_history, "_Prefixes", wraps=prefixes) as recorded,
    ):
        assert cluster.status_for(cluster.admin, "a", "PUT /users", body) == 200
        cluster.wait(0.2)
    nodes = len(cluster.nodes)
    # One node has also checked the text before it proposed the change.
    assert (parsed.call_count, recorded.call_count) == (2 * (nodes + 1), 2 * nodes)


def test_only_one_of_two_concurrent_changes_succeeds(cluster):
    cluster.add("new")
    stored = cluster.content_for(cluster.admin, "a", "GET /users")
    wires = [cluster.open(HttpWire, NOBODY, name) for name in "bc"]
    for number, wire in enumerate(wires):
        body = {"version": stored["version"], "text": f"{stored['text']}# {number}\n"}
        with cluster.user.running():
            wire.begin("PUT /users", body, cluster.admin.headers)
    cluster.until(lambda: all(it.is_answered for it in wires))
    assert sorted(it.status for it in wires) == [200, 412]


def test_only_operators_use_the_routes_and_admin_outlives_them(cluster):
    assert cluster.status_for(cluster.ann, "a", "GET /users") == 403
    assert cluster.status_for(NOBODY, "a", "PUT /users", {"text": ""}) == 401
    operator = cluster.add("ops", "admin")
    cluster.change(lambda it: it.remove_user("ops"), "b", operator)
    assert cluster.store("a").users.author == "ops"
    assert cluster.status_for(operator, "b", "GET /users") == 401
    cluster.kill("ab")
    cluster.wait(5)
    for line in ("GET /status", "GET /users", "GET /backup?level=none"):
        assert cluster.status_for(cluster.admin, "c", line) == 200
    assert cluster.status_for(cluster.ann, "c", "GET /key") == 200
    wrong = with_password("admin", "wrong")
    assert cluster.status_for(wrong, "c", "GET /status") == 401


def test_node_that_has_missed_a_removal_shows_nothing_newer_and_writes_nothing(cluster):
    cluster.add("new")
    cluster.block(cluster.links("c"))
    cluster.remove("ann")
    assert cluster.status_for(cluster.bob, "a", "PUT /key/secret", "new") == 200
    write = cluster.begin_as(cluster.ann, "c", "PUT /key/late?forward", "x")
    read = cluster.begin_as(cluster.ann, "c", "GET /key/secret?level=linearizable")
    honest = cluster.begin_as(cluster.bob, "c", "PUT /key/honest?forward", "x")
    assert cluster.status_for(cluster.ann, "c", "GET /key/secret?level=none") == 404
    cluster.unblock(cluster.links("c"))
    cluster.until(lambda: write.is_answered and read.is_answered and honest.is_answered)
    assert (write.status, honest.status) == (503, 200)
    assert b"new" not in read.received
    assert cluster.store("a").get("late") is None


def test_delayed_request_of_a_removed_user_has_no_effect_in_any_api(tmp_path):
    cluster = Cluster(tmp_path, "abc")
    cluster.has_class = True
    cluster.start_with_users()
    try:
        lease = {"ID": 7, "TTL": 3600}
        assert cluster.call(*etcd("lease/grant", **lease)[:2])
        doomed = cluster.add("doomed", "write", "call")
        cluster.wait(0.2)
        requests = [
            ("POST /call/add", {"name": "late"}),
            ("POST /txn?forward", {"then": [{"set": "late", "value": "1"}]}),
            ("DELETE /key?prefix=etcd/&forward", None),
            etcd("kv/put", key="late", value="1")[:2],
            etcd("lease/grant", ID=8, TTL=3600)[:2],
            etcd("lease/revoke", ID=7)[:2],
        ]
        cluster.block(cluster.links("c"))
        cluster.remove("doomed")
        keys = [*cluster.store("a").records("", "")]
        wires = [cluster.begin_as(doomed, "c", *it) for it in requests]
        assert not any(it.is_answered for it in wires)
        cluster.unblock(cluster.links("c"))
        cluster.until(lambda: all(it.is_answered for it in wires))
        cluster.wait(1)
        assert {it.status for it in wires} <= {503, None}
        assert [*cluster.store("a").records("", "")] == keys
        counts = cluster.content_for(cluster.admin, "a", "POST /query/counts")
        assert not counts["result"]
    finally:
        cluster.kill("abc")


def test_write_cannot_follow_a_removal_that_is_not_committed_yet(cluster):
    cluster.add("new")
    stored = cluster.content_for(cluster.admin, "a", "GET /users")
    users = UserLines(stored["text"])
    users.remove_user("ann")
    log = cluster.nodes["a"].server.consensus.log
    before = log.last_index
    body = {"version": stored["version"], "text": users.text}
    early = [cluster.open(HttpWire, NOBODY, "a") for _ in range(2)]
    removal = cluster.begin_as(cluster.admin, "a", "PUT /users", body)
    cluster.until(lambda: log.last_index > before, step=0.00002)
    cluster.block(cluster.links("a"))
    with cluster.user.running():
        early[0].begin("PUT /key/late", "x", cluster.ann.headers)
        early[1].begin("PUT /key/honest", "x", cluster.bob.headers)
    cluster.wait(0.1)
    assert not removal.is_answered
    cluster.unblock(cluster.links("a"))
    cluster.until(lambda: all(it.is_answered for it in (removal, *early)))
    assert [it.status for it in (removal, *early)] == [200, 503, 200]
    assert cluster.store("a").get("late") is None


def test_new_leader_takes_no_write_before_it_knows_of_a_removal(cluster):
    cluster.add("new")
    cluster.wait(0.2)
    stored = cluster.content_for(cluster.admin, "a", "GET /users")
    users = UserLines(stored["text"])
    users.remove_user("ann")
    late = cluster.open(HttpWire, NOBODY, "b")
    heir = cluster.nodes["b"].server
    before = heir.consensus.log.last_index
    cluster.block([(host_of("a"), host_of("c"))])
    body = {"version": stored["version"], "text": users.text}
    cluster.begin_as(cluster.admin, "a", "PUT /users", body)
    cluster.until(lambda: heir.consensus.log.last_index > before, step=0.00002)
    cluster.kill("a")
    cluster.until(lambda: heir.leads, step=0.0001)
    cluster.block(cluster.links("b"))
    with cluster.user.running():
        late.begin("PUT /key/late", "x", cluster.ann.headers)
    cluster.wait(0.05)
    assert cluster.store("b").users_revision == 1
    cluster.unblock(cluster.links("b"))
    cluster.until(lambda: late.is_answered)
    assert (late.status, cluster.store("b").get("late")) == (503, None)


def test_removed_operator_changes_no_member_through_a_lagging_node(cluster):
    operator = cluster.add("ops", "admin")
    cluster.wait(0.2)
    cluster.block(cluster.links("c"))
    cluster.remove("ops")
    wire = cluster.begin_as(operator, "c", "DELETE /nodes/b?forward")
    cluster.wait(0.05)
    cluster.unblock(cluster.links("c"))
    cluster.until(lambda: wire.is_answered)
    assert wire.status in (401, 503)
    assert cluster.nodes["a"].server.configuration.get("b") is not None


def test_isolated_node_serves_an_operator(cluster):
    operator = cluster.add("ops", "admin")
    cluster.wait(0.2)
    cluster.block(cluster.links("c"))
    cluster.wait(5)
    assert cluster.status_for(operator, "c", "GET /status") == 200


@pytest.mark.parametrize("is_login", [False, True])
def test_new_user_is_not_denied_by_a_lagging_node(cluster, is_login):
    def begin(who):
        name, _, password = who.user.partition(":")
        login = etcd("auth/authenticate", name=name, password=password)[:2]
        request = (NOBODY, "c", *login) if is_login else (who, "c", "GET /key")
        return cluster.begin_as(*request)

    cluster.remove("bob")
    cluster.block(cluster.links("c"))
    wire = begin(cluster.add("new", "read"))
    cluster.wait(0.05)
    cluster.unblock(cluster.links("c"))
    cluster.until(lambda: wire.is_answered)
    assert wire.status == 200
    cluster.block(cluster.links("c"))
    wire = begin(cluster.add("newer", "read"))
    cluster.until(lambda: wire.is_answered)
    assert wire.status == 503
    assert cluster.status_for(NOBODY, "c", "GET /key") == 401


def test_new_user_with_many_requests_is_not_throttled_by_a_lagging_node(cluster):
    cluster.remove("bob")
    cluster.block(cluster.links("c"))
    new = cluster.add("new", "read")
    wires = [cluster.begin_as(new, "c", "GET /key") for _ in range(FIRST + 2)]
    login = etcd("auth/authenticate", name="new", password=new.user[len("new:") :])
    wires.append(cluster.begin_as(NOBODY, "c", *login[:2]))
    cluster.wait(0.05)
    cluster.unblock(cluster.links("c"))
    cluster.until(lambda: all(it.is_answered for it in wires))
    assert {it.status for it in wires} == {200}
    assert cluster.status_for(cluster.bob, "c", "GET /key") == 429


@pytest.mark.parametrize(
    "sent",
    [
        ("POST /txn?forward", {"then": [{"set": "k", "value": "1"}]}),
        ("POST /key?forward", {"k": "1"}),
        etcd("kv/put", key="k", value="1")[:2],
        etcd("kv/range", key="k")[:2],
    ],
    ids=lambda sent: sent[0],
)
def test_lagging_node_does_not_deny_a_new_right_to_the_keys_in_a_body(cluster, sent):
    user = cluster.add("new", "write:other/")
    cluster.wait(0.2)
    assert cluster.status_for(user, "c", *sent) == 403
    cluster.block(cluster.links("c"))
    cluster.change(lambda it: it.change_rights("new", ["write"]))
    wire = cluster.begin_as(user, "c", *sent)
    cluster.wait(0.05)
    cluster.unblock(cluster.links("c"))
    cluster.until(lambda: wire.is_answered)
    # A read that has waited is cut off when its user changes, and clients repeat it.
    assert wire.status in ((200, None) if "/v3/" in sent[0] else (200,))


def test_file_takes_a_user_away_whose_password_the_cluster_has_replaced(cluster):
    ann = with_password("ann", cluster.change(lambda it: it.rotate("ann")))
    bob = with_password("bob", cluster.change(lambda it: it.rotate("bob")))
    cluster.change(lambda it: it.remove_user("ann", but_newest=True))
    remove_user(cluster.directory_of("c"), "ann")
    cluster.poll_files()
    assert [cluster.status_for(it, "c", "GET /key") for it in (ann, bob)] == [503, 200]


def test_changed_file_only_takes_away(cluster):
    cluster.remove("bob")
    own = cluster.directory_of("c")
    remove_user(own, "ann")
    added = with_password("added", add_user(own, "added", ["write"]))
    cluster.poll_files()
    people = cluster.ann, cluster.bob, added, cluster.bystander
    found = [cluster.status_for(it, "c", "GET /key") for it in people]
    assert found == [503, 401, 401, 200]
    assert cluster.status_for(cluster.ann, "b", "GET /key") == 200
    assert "delete the file. Until then, this node refuses ann" in cluster.weaknesses(
        "c"
    )
    metrics = cluster.ask_as(cluster.admin, "c", "GET /metrics").received
    assert b"hraftd_security_outdated 1" in metrics
    (own / "users").unlink()
    cluster.poll_files()
    assert cluster.status_for(cluster.ann, "c", "GET /key") == 200
    assert "users" not in cluster.weaknesses("c")


def test_node_with_an_old_file_gets_the_users_from_a_snapshot(cluster):
    cluster.kill("c")
    cluster.remove("ann")
    new = cluster.add("new", "read")
    for name in "ab":
        cluster.status_for(cluster.admin, name, "POST /snapshot")
    chunks = [*cluster.store("a").snapshot()]
    cluster.start("c")
    store = cluster.store("c")
    with cluster.program("c").running():
        restoration = store.restore()
        for chunk in chunks:
            restoration.add(chunk)
        restoration.finish()
    assert sum(store.checksums()) == sum(cluster.store("a").checksums())
    security = cluster.nodes["c"].parts.security
    header = new.headers["Authorization"].encode()
    assert security.current.users.find(header).name == "new"
    assert "ann" not in {it.name for it in security.current.users.by_digest.values()}


def test_restore_does_not_revive_a_removed_user(cluster):
    cluster.add("new")
    backup = cluster.backup()
    cluster.remove("ann")
    assert "has kept its own users" in cluster.restore(backup)
    assert {cluster.status_for(cluster.ann, it, "GET /key") for it in "abc"} == {401}


@pytest.mark.parametrize(
    "text", [None, MARKER, "# none\n"], ids=["old", "marker", "new"]
)
def test_rebuilt_cluster_gets_its_users_back(cluster, text):
    new = cluster.add("new", "read")
    cluster.remove("ann")
    backup = cluster.backup()
    cluster.rebuild(text)
    if text == MARKER:
        assert cluster.status_for(new, "b", "GET /key") == 503
        # Otherwise a browser would not offer the administrator to log in.
        assert cluster.status_for(NOBODY, "b", "GET /key") == 401
        assert "restore a backup" in cluster.weaknesses("b")
        assert cluster.content_for(cluster.admin, "b", "GET /users")["text"] == ""
        assert cluster.status_for(new, "a", "GET /key") == 503
    assert "repeat any later removal" in cluster.restore(backup)
    for name in "abc":
        assert cluster.status_for(new, name, "GET /key") == 200
        assert cluster.status_for(cluster.ann, name, "GET /key") == 401
    assert "restore a backup" not in cluster.weaknesses("b")


def test_cluster_with_unrelated_users_does_not_take_a_backups(cluster):
    """Anonymous rights have no password, so they do not make two clusters related."""
    cluster.add("anyone", "read:public/")
    backup = cluster.backup()
    staging = UserLines("")
    staging.add_user("anyone", ["read:public/"])
    tester = with_password("tester", staging.add_user("tester", ["read"]))
    cluster.rebuild(staging.text)
    assert "has kept its own users" in cluster.restore(backup)
    assert cluster.status_for(tester, "b", "GET /key") == 200
    assert cluster.status_for(cluster.bob, "b", "GET /key") == 401


def test_token_outlasts_the_adoption(cluster):
    name, _, password = cluster.ann.user.partition(":")
    login = etcd("auth/authenticate", name=name, password=password)[:2]
    token = cluster.content_for(NOBODY, "a", *login)["token"]
    cluster.add("new")
    holder = Credentials({"Authorization": token})
    assert cluster.status_for(holder, "a", "GET /key") == 200


def test_backup_is_no_means_of_forging_a_token_despite_a_short_password(tmp_path):
    cluster = Cluster(tmp_path, "a").start_with_users()
    try:
        # Only a new cluster refuses to start with such a password.
        cluster.kill("a")
        (cluster.directory_of("a") / "admin.password").write_text("short\n")
        cluster.admin = with_password("admin", "short")
        cluster.boot()
        operator = cluster.add("ops", "admin")
        stored = cluster.store("a").users
        backup = cluster.backup()
        password = operator.user.partition(":")[2]
        assert stored.text.encode() in backup
        assert stored.token_secret.encode() not in backup
        assert password.encode() not in backup
        users = Users.parse(stored.text, ["guess"])
        digest = stored.text.split()[-2]
        salt = cluster.nodes["a"].server.cluster_id
        for secret, status in ("", 401), (stored.token_secret, 200):
            token = Tokens(lambda: users, (salt + secret).__str__).issue(digest)
            forger = Credentials({"Authorization": token.decode()})
            assert cluster.status_for(forger, "a", "GET /users") == status
    finally:
        cluster.kill("a")
