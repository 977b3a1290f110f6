"""The lasting history in whole nodes: who and when, how long it lasts, and erasures."""

import json
from types import SimpleNamespace

import pytest
from attrs import evolve
from twisted.python.failure import Failure

from hraftd import OutcomeUnknown, PreconditionFailed, Refused
from hraftd.common.tuning import DEFAULT_TUNING, SharedTuning
from hraftd.node.gateway.limits import Limits
from hraftd.node.gateway.writes.authorship import Authorship
from tests.laws.nodes import enable_authentication
from tests.tools.site_cluster import SiteCluster
from tests.tools.sites import build_gateway, build_site
from tests.tools.virtual_cluster import NOW, cluster, host_of
from tests.web.monitoring import Audited
from tests.web.secure import Connection, Directory, SecureNodes, request

__all__ = ["cluster"]

CLIENT = "10.0.1.1"


def keep(cluster):
    cluster.boot()
    cluster.elect("a")
    return cluster.ask("a", lambda it: it.keep_history("flags/"))


def put(cluster, key, value, name="a"):
    reply = cluster.succeed(f"PUT /key/{key}?forward", value.encode(), name=name)
    return reply.content["index"]


def history(cluster, name, query="prefix=flags/"):
    return cluster.succeed(f"GET /history?{query}", name=name).content


def values(found):
    return [(it["old_value"], it["value"]) for it in found["changes"]]


@pytest.mark.medium
def test_history_is_the_same_on_every_node_after_snapshots_and_restarts(cluster):
    start = keep(cluster)
    for name in "abc":
        put(cluster, "flags/x", name, name)
    expected = history(cluster, "a")
    assert values(expected) == [(None, "a"), ("a", "b"), ("b", "c")]
    assert {(it["user"], it["address"]) for it in expected["changes"]} == {
        (None, CLIENT)
    }
    assert expected["complete_after"] == start
    [change, *_] = cluster.ask("b", lambda it: it.history("flags")).changes
    assert NOW <= change.time.timestamp() <= cluster.time_of_day()
    cluster.succeed("POST /snapshot", name="b")
    cluster.restart()
    for name in "abc":
        assert history(cluster, name) | {"index": 0} == expected | {"index": 0}


@pytest.mark.medium
def test_follower_that_has_not_applied_the_choice_still_names_the_author(
    cluster, monkeypatch
):
    cluster.boot()
    cluster.elect("a")
    monkeypatch.setattr(Authorship, "is_needed", lambda *_: False)
    cluster.ask("a", lambda it: it.keep_history("flags/"))
    exchanges = [
        cluster.begin(f"PUT /key/flags/{key}?forward", b"v", name="c") for key in "xyz"
    ]
    assert [cluster.finish(it).status for it in exchanges] == [200] * 3
    assert [it["address"] for it in history(cluster, "c")["changes"]] == [CLIENT] * 3


@pytest.mark.medium
def test_write_that_races_with_the_choice_has_an_author(cluster):
    cluster.boot()
    cluster.elect("a")
    choice = cluster.begin("PUT /kept-prefixes?prefix=flags/", name="a")
    cluster.until(lambda: cluster.nodes["a"].gateway._authorship._appended, step=1e-5)
    assert not cluster.nodes["a"].gateway.store.lasting.prefixes
    put(cluster, "flags/x", "v")
    cluster.finish(choice)
    assert [it["address"] for it in history(cluster, "a")["changes"]] == [CLIENT]


@pytest.mark.medium
def test_undo_reverts_one_of_the_writes_that_share_an_index(cluster):
    keep(cluster)
    exchanges = [
        cluster.begin(f"PUT /key/flags/{number}", b"v", name="a")
        for number in range(20)
    ]
    for exchange in exchanges:
        cluster.finish(exchange)
    changes = history(cluster, "a")["changes"]
    shared = next(it for it in changes if "." in it["write"])
    with pytest.raises(Refused, match="numbered"):
        cluster.ask("b", lambda it: it.undo(shared["index"]))
    cluster.ask("b", lambda it: it.undo(shared["write"]))
    left = {it.key for it in cluster.ask("b", lambda it: it.list("flags/")).items}
    assert left == {it["key"] for it in changes} - {shared["key"]}


@pytest.mark.medium
@pytest.mark.parametrize("later", ["PUT /key/flags/x", "DELETE /key/flags/x"])
def test_undo_fails_if_a_key_changes_after_the_plan(cluster, later):
    keep(cluster)
    index = put(cluster, "flags/x", "v")
    plan = cluster.succeed(f"GET /undo?write={index}").content
    cluster.succeed(later, name="a")
    assert (
        cluster.succeed("POST /txn", plan["transaction"], name="a").content["ran"]
        == "else"
    )
    with pytest.raises(PreconditionFailed, match="has changed since"):
        cluster.ask("a", lambda it: it.undo(index))


@pytest.mark.medium
def test_history_of_a_key_is_refused_if_only_the_keys_under_it_are_kept(cluster):
    keep(cluster)
    put(cluster, "flags", "on")
    with pytest.raises(Refused, match="'flags' is not under a prefix"):
        cluster.ask("a", lambda it: it.history("flags"))
    assert cluster.ask("a", lambda it: it.history("flags/")).changes == ()


@pytest.mark.medium
def test_dry_run_refuses_an_undo_that_is_too_large_for_a_transaction(cluster):
    keep(cluster)

    def delete_two_values(size):
        for key in "xy":
            put(cluster, f"flags/{key}", "\x01" * size)
        return cluster.succeed("DELETE /key?prefix=flags/", name="a").content["index"]

    # JSON needs six bytes for each of these characters.
    most = Limits().max_body_bytes // (2 * 6)
    index = delete_two_values(most)
    with pytest.raises(Refused, match=f"one transaction.* --at {index - 1}"):
        cluster.ask("a", lambda it: it.undo(index, dry_run=True))
    index = delete_two_values(most - 20)
    assert cluster.ask("a", lambda it: it.undo(index)).index


@pytest.mark.medium
def test_restore_keeps_the_changes_but_ends_their_completeness(cluster):
    keep(cluster)
    backup = cluster.succeed("GET /backup", name="a").body
    index = put(cluster, "flags/x", "v")
    restored = cluster.succeed("POST /restore", backup, name="a").content["index"]
    found = history(cluster, "b")
    assert (values(found), found["complete_after"]) == ([(None, "v")], restored)
    refused = cluster.request(f"GET /export?prefix=flags/&at={index}")
    assert (refused.status, refused.content["first"]) == (410, restored + 1)
    assert cluster.ask("a", lambda it: it.values_at("flags/", restored)) == {}


@pytest.mark.medium
@pytest.mark.parametrize("key", ["flags/token", "other/token"])
def test_no_node_shows_an_erased_value(cluster, key):
    start = keep(cluster)
    prefix = key.removesuffix("token")
    pasted = put(cluster, key, "hunter2")
    reading = "POST /txn?forward", {"then": [{"get": key}]}, {"Idempotency-Key": "k"}
    assert b"hunter2" in cluster.succeed(*reading).body
    put(cluster, key, "new")
    lines = [
        f"GET /history?prefix={prefix}",
        f"GET /export?prefix={prefix}&at={pasted}",
        f"GET /undo?write={pasted + 2}",
        f"GET /key?prefix={prefix}&at={pasted}",
        f"GET /key?at={pasted}",
        "GET /backup",
    ]
    assert b"hunter2" in cluster.succeed(lines[3]).body
    erased = cluster.ask("b", lambda it: it.erase_history(key))

    def check():
        for name in "abc":
            for line in lines:
                assert b"hunter2" not in cluster.request(line, name=name).body
            for watched in ("", prefix, key):
                line = f"GET /watch?prefix={watched}&after={start}"
                assert cluster.request(line, name=name).status == 410
            assert b"hunter2" not in cluster.succeed(*reading, name=name).body
            assert cluster.ask(name, lambda it: it.value(key)) == "new"

    check()
    elsewhere = cluster.begin(f"GET /watch?prefix=else/&after={start}")
    cluster.until(lambda: elsewhere.received.startswith(b"HTTP/1.1 200"))
    cluster.succeed(f"GET /key?prefix=else/&at={pasted}")
    cluster.wait(1)
    assert all(
        it.server.consensus.log.first_index > erased for it in cluster.nodes.values()
    )
    cluster.restart()
    check()


@pytest.mark.medium
def test_erasure_ends_a_watch_that_has_yet_to_send_the_value(cluster):
    start = keep(cluster)
    watches = [
        cluster.begin(f"GET /watch?prefix={it}&after={start}", name="a")
        for it in ("flags/", "flags/t")
    ]
    cluster.until(lambda: all(it.received for it in watches))
    site = cluster.nodes["a"].parts.site
    [slow] = [it for it in site._watchers._all if it.prefix == "flags/t"]
    slow.pauseProducing()
    for value in ("hunter2", "new"):
        put(cluster, "flags/token", value)
    cluster.ask("a", lambda it: it.erase_history("flags/token"))
    with cluster.program("a").running():
        slow.resumeProducing()
    put(cluster, "flags/x", "later")
    cluster.until(lambda: watches[1].is_over and b"later" in watches[0].received)
    assert b"hunter2" not in watches[1].received
    assert b"compacted" not in watches[0].received


@pytest.mark.medium
def test_erasure_is_not_reported_as_done_while_a_member_may_lack_it(cluster):
    keep(cluster)
    cluster.kill("c")
    with pytest.raises(OutcomeUnknown, match="may still be shown by c;"):
        cluster.ask("a", lambda it: it.erase_history("flags/token"))
    cluster.start("c")
    cluster.ask("a", lambda it: it.erase_history("flags/token"))
    # This time c responds to the node that asks, but hears nothing from the leader.
    cluster.network.block((host_of("a"), host_of("c")))
    with pytest.raises(OutcomeUnknown, match="may still be shown by c;"):
        cluster.ask("b", lambda it: it.erase_history("flags/token"))


@pytest.mark.medium
def test_erasure_awaits_no_member_if_etcd_authentication_is_enabled(cluster):
    """Such a member serves nothing until it has caught up."""
    keep(cluster)
    cluster.credentials = enable_authentication(cluster)
    cluster.kill("c")
    cluster.succeed("DELETE /history?key=flags/x", name="a")


def test_erasure_awaits_every_member_of_a_secure_cluster():
    group = SiteCluster().group
    group.kill("c")
    server, clock = group.servers["a"], group.clock
    gateway = build_gateway(server, group.stores["a"], clock)
    site = build_site(gateway, server, clock, security=Directory())
    connection = Connection(SimpleNamespace(site=site, clock=clock))
    connection.send(request("DELETE /history?key=flags/x", "admin"))
    group.until(connection.transport.value)
    assert b"may still be shown" in connection.transport.value()


@pytest.mark.medium
def test_erasure_is_confirmed_without_delay_while_other_writes_continue(cluster):
    keep(cluster)
    erasure = cluster.begin("DELETE /history?key=flags/x&forward", name="b")
    start = cluster.world.now
    while not erasure.is_over:
        put(cluster, "busy", "v")
    assert cluster.finish(erasure).status == 200
    assert cluster.world.now - start < 1


@pytest.mark.medium
@pytest.mark.parametrize(
    "line",
    [
        "GET /history?prefix=flags/&level=linearizable",
        "GET /export?prefix=flags/&at={}&level=none",
        "GET /undo?write={}&level=none",
    ],
)
def test_follower_that_lags_catches_up_before_it_responds(cluster, line):
    keep(cluster)
    link = host_of("a"), host_of("c")
    cluster.network.block(link)
    index = put(cluster, "flags/x", "v")
    reading = cluster.begin(line.format(index), name="c")
    cluster.wait(0.05)
    cluster.network.unblock(link)
    assert b"flags/x" in cluster.finish(reading).body


@pytest.mark.medium
def test_client_reads_every_page_of_what_it_selects(cluster):
    cluster.tuning = evolve(DEFAULT_TUNING, lasting_page_items=2)
    keep(cluster)
    old = put(cluster, "flags/x/old", "v")
    cluster.wait(10)
    keys = ["flags/x", "flags/x/1", "flags/x/2", "flags/x/3"]
    for key in keys:
        put(cluster, key, "v")
    last = put(cluster, "flags/xy", "v")

    def selected(**options):
        found = cluster.ask("a", lambda it: it.history("flags/x", **options))
        return [it.key for it in found.changes]

    assert selected() == selected(since=20) == ["flags/x/old", *keys]
    assert selected(since=5) == selected(after=old) == keys
    assert selected(after=old, literal=True) == [*keys, "flags/xy"]
    before = cluster.ask("a", lambda it: it.values_at("flags/", last - 1))
    assert before == dict.fromkeys(["flags/x/old", *keys], "v")


@pytest.mark.medium
def test_only_one_of_two_simultaneous_undos_succeeds(cluster):
    keep(cluster)
    index = put(cluster, "flags/x", "v")
    cluster.disk("a").hang()
    cluster.disk("b").hang()
    undos = [cluster.send("a", lambda it: it.undo(index)) for _ in range(2)]
    cluster.wait(0.1)
    cluster.disk("a").resume()
    cluster.disk("b").resume()
    cluster.until(lambda: all(undos))
    [lost] = [it.value for [it] in undos if isinstance(it, Failure)]
    assert isinstance(lost, PreconditionFailed)
    assert "has just changed" in str(lost)


def test_retry_withholds_only_the_values_that_are_erased_and_replaced():
    nodes = SecureNodes()
    old = dict.fromkeys(["x/replaced", "x/current", "other"], "old")
    nodes.ask("POST /key", "admin", json.dumps(old))
    gets = [{"get": key} for key in (*old, "x/new")]
    body = json.dumps({"then": [*gets, {"delete": "x/none"}]})
    reading = "POST /txn", "admin", body, "Idempotency-Key: once"
    expected = nodes.ask(*reading).json
    index = expected["results"][0]["index"]
    new = dict.fromkeys(["x/replaced", "other", "x/new"], "new")
    nodes.ask("POST /key", "admin", json.dumps(new))
    assert nodes.ask("DELETE /history?prefix=x/", "admin").code == 200
    assert nodes.ask("DELETE /key/other", "admin").code == 200
    del expected["results"][0]["value"]
    assert nodes.ask(*reading).json == expected
    assert nodes.ask(f"GET /key?prefix=x/&at={index}", "admin").code == 410


def nodes_with_history():
    nodes = SecureNodes(
        dev="write:flags/ deny:flags/secret/", guest="read:flags/a/", other="write:x/"
    )
    for prefix in ("flags/", "x/"):
        assert nodes.ask(f"PUT /kept-prefixes?prefix={prefix}", "admin").code == 200
    return nodes


@pytest.mark.parametrize(
    ("line", "user", "code"),
    [
        ("GET /history?prefix=flags/a/", "guest", 200),
        ("GET /history?prefix=flags/", "guest", 403),
        ("GET /history?prefix=flags/a/&key=flags/a", "guest", 403),
        ("GET /history?prefix=flags/", "dev", 403),
        ("GET /history?key=flags/secret", "dev", 200),
        ("GET /history?key=flags/secret/db", "dev", 403),
        ("GET /history?prefix=flags/a/", None, 401),
        ("GET /export?prefix=flags/&at=1", "dev", 403),
        ("PUT /kept-prefixes?prefix=flags/a/", "dev", 403),
        ("DELETE /kept-prefixes?prefix=x/", "other", 403),
        ("DELETE /history?prefix=x/", "other", 403),
        ("PUT /kept-prefixes?prefix=", "admin", 400),
        ("PUT /kept-prefixes?prefix=etcd/key/a/", "admin", 400),
        ("DELETE /history", "admin", 400),
        pytest.param(f"DELETE /history?key={'k' * 1025}", "admin", 400, id="long key"),
        ("GET /history?prefix=y/", "admin", 409),
        ("GET /history?prefix=x/&since=soon", "admin", 400),
        ("GET /export?prefix=x/", "admin", 400),
        ("GET /export?prefix=x/&at=999", "admin", 410),
        ("GET /undo?write=1.", "admin", 400),
    ],
)
def test_rights_and_bad_requests(line, user, code):
    assert nodes_with_history().ask(line, user).code == code


def test_users_see_authors_but_nothing_of_keys_that_they_may_not_read():
    nodes = nodes_with_history()
    nodes.ask("POST /key", "dev", '{"flags/a/x": "1", "flags/b": "hidden"}')
    *_, change = nodes.ask("GET /history?prefix=flags/a/", "guest").json["changes"]
    assert (change["user"], change["address"]) == ("dev", None)
    assert nodes.ask(f"GET /undo?write={change['write']}", "dev").code == 200
    refused = nodes.ask(f"GET /undo?write={change['write']}", "guest")
    assert (refused.code, "flags/b" in refused.json["error"]) == (409, False)
    assert nodes.ask("GET /kept-prefixes", "guest").json == {"prefixes": ["flags/"]}
    assert nodes.ask("GET /kept-prefixes", "admin").json == {
        "prefixes": ["flags/", "x/"]
    }


def test_user_sees_a_kept_prefix_that_lies_within_its_rights():
    nodes = SecureNodes(guest="read:flags/")
    nodes.ask("PUT /kept-prefixes?prefix=flags/a/", "admin")
    assert nodes.ask("GET /kept-prefixes", "guest").json == {"prefixes": ["flags/a/"]}


@pytest.mark.parametrize("route", ["PUT /kept-prefixes", "DELETE /history"])
def test_change_refuses_a_precondition_and_is_audited_with_its_prefix(route):
    audited, line = Audited(), f"{route}?prefix=flags/"
    assert audited.ask(line, None, "", 'If-Match: "1"')["status"] == 400
    logged = audited.ask(line, None, "")
    assert (logged["status"], logged["prefix"]) == (200, "flags/")


@pytest.mark.medium
def test_prefix_beyond_the_limit_is_refused(cluster):
    cluster.tuning = evolve(DEFAULT_TUNING, shared=SharedTuning(lasting_prefixes=1))
    keep(cluster)
    with pytest.raises(Refused, match="at most 1 prefixes"):
        cluster.ask("a", lambda it: it.keep_history("more/"))


def test_read_waits_until_there_is_room_for_its_response():
    connection, _ = nodes_with_history().connect()
    budget = connection.node.site.output_budget
    budget.add(budget.limit)
    assert not connection.send(request("GET /history?prefix=flags/a/", "guest"))
    budget.add(-budget.limit)
    assert connection.send(b"").startswith(b"HTTP/1.1 200")
