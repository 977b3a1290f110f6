"""A read without a level asks the leader, or says that it could not."""

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred, fail

from hraftd.common.parsing import ReadLevel
from hraftd.errors import Overloaded
from hraftd.node.gateway.reads import STARTUP_SECONDS
from hraftd.raft.configuration import Suffrage
from hraftd.raft.ready import Timing
from hraftd.server.timers import TICK
from tests.tools.servers import member, set_command
from tests.tools.site_cluster import SiteCluster
from tests.tools.sites import build_gateway, build_site

ELECTION_TICKS = Timing().election_timeout
LARGE = "x" * 100_000
TARGETS = "/key/k", "/key/k?raw", "/key/large", "/key?prefix=k", "/backup"


@pytest.fixture(params=[True, False], ids=["fast", "plain"])
def cluster(request):
    cluster = SiteCluster(fast_path=request.param)
    cluster.ask("a", "PUT", "/key/large", LARGE.encode())
    cluster.ask("a", "PUT", "/key/k", b"old")
    return cluster


def read(cluster, name, target):
    """Return a response, and the number of ticks that it took."""
    began = cluster.group.clock.seconds()
    pending = cluster.start(name, "GET", target)
    cluster.network.settle()
    cluster.group.until(lambda: cluster.network.settle() or pending.called, 800)
    return pending.result, round((cluster.group.clock.seconds() - began) / TICK)


def fallback(answer):
    return answer.headers.get("Hraftd-Fallback")


def write_without(cluster, name):
    """Commit a new value that one follower has not heard of."""
    cluster.group.cut(name)
    written = cluster.group.servers["a"].propose(set_command("k", "new"))
    cluster.group.until(lambda: written.called)


@pytest.mark.parametrize("target", ["/key/k", "/key?prefix=k", "/backup"])
def test_follower_sees_the_write_that_was_just_acknowledged(cluster, target):
    write_without(cluster, "b")
    pending = cluster.start("b", "GET", target)
    cluster.network.settle()
    cluster.group.ticks(ELECTION_TICKS // 4)
    assert not pending.called
    cluster.group.heal()
    answer = cluster.wait(pending)
    assert (answer.code, fallback(answer)) == (200, None)
    assert b"new" in answer.body


def test_leader_answers_at_once(cluster):
    answer, ticks = read(cluster, "a", "/key/k")
    assert (answer.json, fallback(answer), ticks) == ({"k": "old"}, None, 0)


@pytest.mark.parametrize("target", [*TARGETS, "/key?at=1", "/key/missing"])
def test_node_whose_leader_is_silent_falls_back_and_says_so(cluster, target):
    cluster.group.cut("b")
    answer, ticks = read(cluster, "b", target)
    assert answer.code == (404 if "missing" in target else 200)
    assert fallback(answer) == "local"
    assert ELECTION_TICKS // 2 < ticks <= ELECTION_TICKS + 2


def test_read_behind_another_does_not_wait_twice(cluster):
    cluster.group.cut("b")
    cluster.start("b", "GET", "/key/k")
    cluster.network.settle()
    cluster.group.ticks(2)
    assert read(cluster, "b", "/key/k")[1] <= ELECTION_TICKS


@pytest.mark.parametrize("name", "ab")
def test_last_survivor_answers_at_once(cluster, name):
    assert fallback(read(cluster, name, "/key/k")[0]) is None
    cluster.group.cut(name)
    cluster.group.ticks(4 * ELECTION_TICKS)
    answer, ticks = read(cluster, name, "/key/k")
    assert (answer.json, fallback(answer), ticks) == ({"k": "old"}, "local", 0)
    assert read(cluster, name, "/key/k?level=lease")[0].code == 503
    cluster.group.heal()
    cluster.elect()
    assert fallback(read(cluster, name, "/key/k")[0]) is None


def test_nonvoter_that_is_cut_off_answers_at_once(cluster):
    nonvoter = evolve(member("b"), suffrage=Suffrage.NONVOTER)
    changed = cluster.group.servers["a"].add_server(nonvoter)
    cluster.group.until(lambda: changed.called)
    cluster.group.ticks(8)
    assert not cluster.group.servers["b"].configuration.is_voter("b")
    cluster.group.cut("b")
    cluster.group.ticks(4 * ELECTION_TICKS)
    answer, ticks = read(cluster, "b", "/key/k")
    assert (fallback(answer), ticks) == ("local", 0)


@pytest.mark.parametrize("name", "abc")
def test_handover_causes_no_fallback(cluster, name):
    moved = cluster.group.servers["a"].transfer_leadership("c")
    reads = []
    while not moved.called or len(reads) < 5:
        reads.append(cluster.start(name, "GET", "/key/k"))
        cluster.network.settle()
        cluster.group.ticks(1)
    assert {(it.code, fallback(it)) for it in map(cluster.wait, reads)} == {(200, None)}


def test_restarted_node_waits_for_its_leader(cluster):
    cluster.group.cut("b")
    cluster.restart("b")
    pending = cluster.start("b", "GET", "/key/k")
    cluster.network.settle()
    cluster.group.ticks(2 * ELECTION_TICKS)
    cluster.group.heal()
    answer = cluster.wait(pending)
    assert (answer.json, fallback(answer)) == ({"k": "old"}, None)


@pytest.mark.parametrize("query", ["", "?level=local"])
def test_restarted_node_that_finds_no_leader_has_no_copy_to_fall_back_on(
    cluster, query
):
    cluster.group.cut("b")
    cluster.restart("b")
    answer, ticks = read(cluster, "b", f"/key/k{query}")
    assert (answer.code, fallback(answer)) == (503, None)
    assert ticks * TICK == pytest.approx(STARTUP_SECONDS, abs=0.2)
    assert read(cluster, "b", f"/key/k{query}")[0].code == 503
    assert not cluster.group.failures


def test_node_that_hears_its_leader_waits_for_its_slow_disk(cluster):
    cluster.group.servers["b"].consensus.max_unsynced_bytes = 0
    cluster.group.disk("b").hold()
    cluster.group.servers["a"].propose(set_command("k", "new"))
    cluster.group.ticks(ELECTION_TICKS + 8)
    pending = cluster.start("b", "GET", "/key/k")
    cluster.network.settle()
    cluster.group.ticks(1)
    cluster.group.disk("b").release()
    assert cluster.wait(pending).json == {"k": "new"}


def test_overloaded_node_with_a_leader_does_not_fall_back(cluster, monkeypatch):
    follower = cluster.group.servers["b"]
    monkeypatch.setattr(follower, "until_applied", lambda _: fail(Overloaded()))
    answer, _ = read(cluster, "b", "/key/k")
    assert (answer.code, fallback(answer)) == (503, None)


def test_node_that_has_its_leaders_answer_waits_to_catch_up(cluster, monkeypatch):
    follower = cluster.group.servers["b"]
    applied = Deferred()
    monkeypatch.setattr(follower, "until_applied", lambda _: applied)
    pending = cluster.start("b", "GET", "/key/k")
    cluster.network.settle()
    cluster.group.ticks(3 * ELECTION_TICKS)
    cluster.network.settle()
    assert not pending.called
    # The entries that it lacks may never come, once it has lost the leader.
    cluster.group.cut("b")
    began = cluster.group.clock.seconds()
    assert fallback(cluster.wait(pending)) == "local"
    assert cluster.group.clock.seconds() - began < 5 * ELECTION_TICKS * TICK


@pytest.mark.parametrize("query", ["level=local", "level=none", "freshness=1m"])
def test_read_that_asks_for_the_nodes_copy_gets_it_at_once(cluster, query):
    write_without(cluster, "b")
    answer, ticks = read(cluster, "b", f"/key/k?{query}")
    assert (answer.json, fallback(answer), ticks) == ({"k": "old"}, None, 0)


@pytest.mark.parametrize(
    ("level", "code"), [(ReadLevel.LOCAL, 200), (ReadLevel.LEASE, 503)]
)
def test_configured_level_has_no_fallback(cluster, level, code):
    group = cluster.group
    server = group.servers["b"]
    gateway = build_gateway(server, group.stores["b"], group.clock, read_level=level)
    cluster.network.sites[member("b").http] = build_site(gateway, server, group.clock)
    write_without(cluster, "b")
    answer, _ = read(cluster, "b", "/key/k")
    assert (answer.code, fallback(answer)) == (code, None)
