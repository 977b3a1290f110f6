"""The routes of the lasting history: their limits, their refusals and their waits."""

import json
from types import SimpleNamespace

import pytest
from attrs import evolve
from twisted.internet.task import Clock

from hraftd.common.tuning import DEFAULT_TUNING, SharedTuning
from hraftd.node.gateway.limits import Limits
from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import SetAccounts
from hraftd.node.member_queries import MemberQueries
from hraftd.node.web.connections.backpressure import Output
from hraftd.security.users import Users
from tests.tools.servers import member
from tests.tools.site_cluster import SiteCluster
from tests.web import OneNode, received
from tests.web.secure import Connection, SecureNodes, request

pytestmark = pytest.mark.medium

#: How long an erasure waits for the members.
CONFIRM_SECONDS = 3


class Keeping(OneNode):
    """A node that has kept the prefix ``k/`` since the index ``start``."""

    def __init__(self, tuning=DEFAULT_TUNING, **options):
        clock = Clock()
        super().__init__(
            clock, tuning, time_of_day=lambda: 1e9 + clock.seconds(), **options
        )
        self.start = self.write("PUT /kept-prefixes?prefix=k/")

    def ask(self, line, body=""):
        [answer] = received(Connection(self).send(request(line, None, body)))
        return answer

    def write(self, line, body=""):
        return self.ask(line, body).json["index"]

    def undo(self, write):
        return self.ask(f"GET /undo?write={write}")


def test_export_serves_each_index_from_the_start_to_the_present():
    node = Keeping()
    last = node.write("PUT /key/k/a", "v")
    early, first, latest, late = (
        node.ask(f"GET /export?prefix=k/&at={it}").json
        for it in (node.start - 1, node.start, last, last + 1)
    )
    assert (early["code"], early["first"]) == ("compacted", node.start + 1)
    assert (first["values"], latest["values"]) == ({}, {"k/a": "v"})
    assert late["code"] == "unknown_index"


def test_since_counts_back_from_the_present():
    node = Keeping()
    for key in "k/old", "k/new":
        node.write(f"PUT /key/{key}", "v")
        node.clock.pump([1] * 4)
    changes = node.ask("GET /history?prefix=k/&since=6s").json["changes"]
    assert [it["key"] for it in changes] == ["k/new"]


def test_prefixes_are_kept_up_to_their_limit():
    node = Keeping(evolve(DEFAULT_TUNING, shared=SharedTuning(lasting_prefixes=1)))
    assert node.ask("PUT /kept-prefixes?prefix=more/").code == 409
    assert node.ask("GET /history?prefix=more/").code == 409
    assert node.ask("GET /kept-prefixes").json == {"prefixes": ["k/"]}


def test_plan_reverts_each_change_unless_its_key_has_changed_since():
    node = Keeping()
    node.write("POST /key", '{"k/deleted": "old", "k/set": "old"}')
    changes = [{"set": key, "value": "new"} for key in ("k/created", "k/set")]
    changes.insert(1, {"delete": "k/deleted"})
    index = node.write("POST /txn", json.dumps({"then": changes}))
    assert node.undo(index).json["transaction"] == {
        "if": [
            {"key": "k/created", "index": index},
            {"key": "k/deleted", "exists": False},
            {"key": "k/set", "index": index},
        ],
        "then": [
            {"delete": "k/created"},
            {"set": "k/deleted", "value": "old"},
            {"set": "k/set", "value": "old"},
        ],
    }
    node.write("PUT /key/k/set", "newer")
    refused = node.undo(index)
    assert (refused.code, refused.json["value"]) == (412, "newer")


def test_undo_says_what_the_history_lacks():
    node = Keeping()
    unkept = node.write("PUT /key/other", "v")
    partly_kept = node.write("POST /key", '{"k/a": "v", "other": "v"}')
    whole = node.write("POST /key", '{"k/b": "v", "k/c": "v"}')
    assert node.undo(whole).code == 200
    for write, reason in (
        (unkept, "no such write"),
        (partly_kept, "keys outside the kept prefixes"),
        (f"{whole}.2", f"the history has {whole} ('k/b')"),
    ):
        assert reason in node.undo(write).json["error"]
    node.write("DELETE /history?key=k/c")
    assert "incomplete" in node.undo(whole).json["error"]


@pytest.mark.parametrize("excess", [0, 1])
def test_plan_may_be_as_large_as_a_transaction(excess):
    old = "v" * 100
    plan = {
        "if": [{"key": "k/a", "exists": False}],
        "then": [{"set": "k/a", "value": old}],
    }
    node = Keeping(limits=Limits(max_body_bytes=len(json.dumps(plan)) - excess))
    before = node.write("PUT /key/k/a", old)
    found = node.undo(node.write("DELETE /key/k/a")).json
    if excess:
        assert f"--at {before}` shows them" in found["error"]
    else:
        assert found["transaction"] == plan


def test_read_does_not_wait_for_other_reservations_while_there_is_room():
    node = Keeping()
    budget = node.site.output_budget
    assert Output(budget, None).reserve(budget.limit // 4).called
    assert node.ask("GET /history?prefix=k/").code == 200


def test_user_is_checked_again_after_a_wait():
    nodes = SecureNodes(u="read")
    connection, _ = nodes.connect()
    budget = connection.node.site.output_budget
    budget.add(budget.limit)
    assert not connection.send(request("GET /kept-prefixes", "u"))
    nodes.directory.current.users = Users.parse("", [])
    budget.add(-budget.limit)
    assert connection.send(b"").startswith(b"HTTP/1.1 401")


def test_follower_catches_up_only_for_a_level_or_an_index_that_requires_it():
    cluster = SiteCluster()
    old = cluster.ask("a", "PUT", "/kept-prefixes?prefix=k/").json["index"]
    cluster.group.cut("c")
    new = cluster.ask("a", "PUT", "/key/k/a", b"new").json["index"]
    known, *missed = (
        cluster.start("c", "GET", target)
        for target in (
            f"/export?prefix=k/&level=none&at={old}",
            f"/export?prefix=k/&level=none&at={new}",
            "/history?prefix=k/&level=linearizable",
        )
    )
    assert known.result.code == 200
    cluster.group.heal()
    assert all(b"new" in cluster.wait(it).body for it in missed)


@pytest.fixture
def cluster(monkeypatch):
    """Return three nodes that get each other's status from ``cluster.report``."""
    cluster = Reporting()

    async def statuses_of(_, addresses):
        return [cluster.report(it.partition(":")[0]) for it in addresses]

    monkeypatch.setattr(MemberQueries, "statuses_of", statuses_of)
    return cluster


class Reporting(SiteCluster):
    #: Which node responds at each member's address. ``b`` cannot reach its own.
    responders = {"a": "a", "b": "nobody", "c": "c"}

    def report(self, name):
        applied = self.group.servers[name].last_applied
        return SimpleNamespace(me=member(self.responders[name]), last_applied=applied)

    def erase(self):
        return self.start("b", "DELETE", "/history?key=k&forward")


def test_erasure_is_done_as_soon_as_the_last_member_has_applied_it(cluster):
    began = cluster.time_of_day()
    cluster.group.cut("c")
    erasing = cluster.erase()
    cluster.group.ticks(12)
    cluster.network.settle()
    assert not erasing.called
    cluster.group.heal()
    assert cluster.wait(erasing).code == 200
    assert cluster.time_of_day() - began < CONFIRM_SECONDS


def test_erasure_does_not_wait_for_the_writes_that_follow_it(cluster):
    erasing = cluster.erase()
    index = cluster.group.servers["a"].last_applied + 1
    cluster.group.cut("c")
    cluster.group.until(lambda: cluster.group.servers["b"].last_applied == index)
    cluster.group.ticks(4)
    cluster.ask("a", "PUT", "/key/later", b"v")
    cluster.report = lambda name: SimpleNamespace(me=member(name), last_applied=index)
    assert cluster.wait(erasing).code == 200


@pytest.mark.parametrize("fault", ["cut off", "replaced", "cut off, with accounts"])
def test_erasure_names_a_member_that_has_not_confirmed_it(cluster, fault):
    if "accounts" in fault:
        # Until authentication is enabled, a member that lags still serves reads.
        command = encode_command(SetAccounts(Accounts(revision=2)))
        cluster.group.servers["a"].propose(command)
        cluster.group.ticks(8)
    if fault == "replaced":
        cluster.responders = cluster.responders | {"c": "stranger"}
    else:
        cluster.group.cut("c")
    answer = cluster.wait(cluster.erase())
    assert answer.code == 504
    assert "may still be shown by c;" in answer.json["error"]
