"""How a secure cluster's users are read, replaced and restored through its nodes."""

import json
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from hraftd.common.releases import CURRENT, UNKNOWN
from hraftd.interfaces import Applied
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.member_queries import MemberQueries
from hraftd.node.web.access import user_changes
from hraftd.raft.configuration import Configuration, Server
from hraftd.security.adoption import digest_of
from tests.tools.site_cluster import SiteCluster
from tests.tools.sites import build_gateway, build_site
from tests.web import ME, Browser, ScriptedServer, ask
from tests.web.secure import SECRET, Directory, SecureNodes
from tests.web.secure_cluster import SecureCluster, headers_of, users_with

pytestmark = pytest.mark.medium

ADMIN = headers_of("admin")
READER = users_with("read")


@pytest.fixture
def cluster(tmp_path):
    return SecureCluster(directory=tmp_path)


def change(version, text):
    return (
        "PUT",
        "/users",
        json.dumps({"version": version, "text": text}).encode(),
        ADMIN,
    )


def scripted(**fields):
    """Return a client of a secure node that has a scripted server."""
    clock, server = Clock(), ScriptedServer(outcome=Applied(7, True), **fields)
    gateway = build_gateway(server, KeyValueStore(), clock)
    server.consensus = SimpleNamespace(current_term=1)
    directory = Directory()
    directory.current.file.is_marker = True
    return Browser(build_site(gateway, server, clock, security=directory), clock)


def load(store, chunks):
    restoration = store.restore()
    for chunk in chunks:
        restoration.add(chunk)
    restoration.finish()


def test_node_without_a_security_directory_has_no_users():
    answer = ask(ScriptedServer(), ("GET", "/users"))
    assert (answer.code, answer.json["code"]) == (404, "path_not_found")


def test_text_is_checked_before_it_replaces_the_users(cluster, monkeypatch):
    monkeypatch.setattr(user_changes, "MAX_USERS_BYTES", len(READER))
    cluster.set_users("")
    version = f"1-{digest_of('')}"
    for sent, code in (
        (change(version, READER + "\n"), 413),
        (change(version, "a b c\n"), 400),
        (change(f"1-{digest_of('other')}", READER), 412),
        (change(version, READER), 200),
    ):
        assert cluster.ask("b", *sent).code == code


def test_lagging_node_accepts_the_latest_version(cluster):
    cluster.group.cut("c")
    cluster.set_users("", waits=False)
    pending = cluster.start("c", *change(f"1-{digest_of('')}", READER))
    cluster.group.heal()
    assert cluster.wait(pending).code == 200


def test_change_returns_the_version_that_a_lagging_node_then_reads(cluster):
    cluster.set_users("")
    cluster.group.cut("c")
    changed = cluster.ask("a", *change(f"1-{digest_of('')}", READER)).json
    pending = cluster.start("c", "GET", "/users?level=linearizable", None, ADMIN)
    cluster.group.heal()
    read = cluster.wait(pending).json
    assert changed == {"version": read["version"], "revision": 2}
    assert read["text"] == READER


def test_routes_need_a_user_even_with_insecure_too_and_take_no_conditions():
    nodes = SecureNodes(insecure_too=True)
    body = json.dumps({"version": "outdated", "text": ""})
    for sent, code in (
        (("GET /users",), 401),
        (("PUT /users", None, body), 401),
        (("PUT /users?forward", "admin", body), 412),
        (("PUT /users?unknown", "admin", body), 400),
        (("PUT /users", "admin", body, 'If-Match: "1"'), 400),
    ):
        assert nodes.ask(*sent).code == code, sent


@pytest.mark.parametrize(("peers", "revision"), [(CURRENT, 0), (UNKNOWN, None)])
def test_status_has_a_revision_once_all_members_could_keep_users(peers, revision):
    clock, server, store = Clock(), ScriptedServer(), KeyValueStore()
    server.consensus = SimpleNamespace(has_unstarted_voters=False)
    gate = VersionGate(server, store, lambda _: peers)
    gateway = build_gateway(server, store, clock, gate=gate)
    directory = Directory()
    browser = Browser(build_site(gateway, server, clock, security=directory), clock)
    status = browser.start("GET", "/status", None, ADMIN).result.json
    assert status["users_revision"] == revision
    assert status["users"] == directory.current.users.version
    assert status["issuing_ca"] == directory.current.certificates.issuing_ca


def test_adoption_names_the_other_members_whose_file_differs(monkeypatch):
    ours = digest_of("")
    # Each member's revision and digest. One has applied a rival change.
    reports = {"same": (0, ours), "other": (0, "x"), "rival": (1, "x")}

    async def statuses_of(_, addresses):
        assert sorted(addresses) == sorted(reports)
        return [
            SimpleNamespace(me=Server(it, ""), users_revision=revision, users=users)
            for it, (revision, users) in reports.items()
        ]

    monkeypatch.setattr(MemberQueries, "statuses_of", statuses_of)
    others = [Server(it, f"{it}:1", it) for it in reports]
    members = Configuration((ME, Server("unstarted", "unstarted:1"), *others))
    browser = scripted(configuration=members)
    answer = browser.start(*change(f"0-{ours}", READER)).result
    assert answer.code == 503
    assert "the users file of other differs" in answer.json["error"]


@pytest.mark.parametrize("has_caught_up", [False, True])
def test_missing_users_are_reported_only_after_catching_up(has_caught_up):
    browser = scripted(has_caught_up=has_caught_up)
    status = browser.start("GET", "/status", None, ADMIN).result.json
    assert ("restore a backup" in " ".join(status["weaknesses"])) == has_caught_up


def test_administrator_can_log_in_before_the_node_has_a_cluster():
    body = json.dumps({"name": "admin", "password": f"admin{SECRET}"}).encode()
    answer = scripted(cluster_id=None).start("POST", "/v3/auth/authenticate", body)
    assert answer.result.json["token"]


def test_log_names_an_author_only_for_a_change_that_the_node_has_applied(cluster):
    store = cluster.group.stores["c"]
    with capturedLogs() as events:
        cluster.set_users(READER)
        cluster.group.cut("c")
        for text in "", "# nobody\n":
            cluster.set_users(text, waits=False)
        cluster.group.ticks(8)
        load(store, cluster.group.stores["a"].snapshot())
    assert [it for it in map(formatEvent, events) if "of the users" in it] == [
        *3 * ["admin made revision 1 of the users, which changes u"],
        *2 * ["admin made revision 2 of the users, which changes u"],
        *2 * ["admin made revision 3 of the users, which changes nobody"],
        "loaded revision 3 of the users",
    ]


def test_file_applies_again_after_a_snapshot_without_users(cluster):
    cluster.write_file(READER)
    before = [*cluster.group.stores["a"].snapshot()]
    cluster.set_users("")
    assert cluster.call("a", "GET /status").code == 401
    load(cluster.group.stores["a"], before)
    assert cluster.call("a", "GET /status").code == 200


def backup(cluster):
    return cluster.call("a", "GET /backup", "admin").body


def restore(cluster, data):
    """Return the warnings, and the number of entries that the restore has taken."""
    log = cluster.group.servers["a"].consensus.log
    before = log.last_index
    answer = cluster.ask("a", "POST", "/restore", data, ADMIN).json
    return " ".join(answer.get("warnings", ())), log.last_index - before


def test_restore_leaves_the_clusters_own_users_alone(cluster):
    without_users = backup(cluster)
    cluster.set_users(READER)
    with_users = backup(cluster)
    _, entries = restore(cluster, without_users)
    assert restore(cluster, with_users) == ("", entries)


@pytest.mark.parametrize(
    ("password", "warning"),
    [(f"u{SECRET}", "now those of the backup"), ("other", "has kept its own users")],
)
def test_new_cluster_takes_a_backups_users_if_its_file_is_related(
    cluster, tmp_path, password, warning
):
    cluster.set_users(READER)
    (tmp_path / "new").mkdir()
    new = SecureCluster(directory=tmp_path / "new")
    new.write_file(users_with("write", password=password))
    assert warning in restore(new, backup(cluster))[0]


def test_cluster_that_is_not_secure_ignores_a_backups_users(cluster):
    cluster.set_users(READER)
    warnings, _ = restore(SiteCluster(), backup(cluster))
    assert "the cluster is not secure" in warnings
