"""The header ``Hraftd-Ephemeral`` marks keys as soon as the cluster allows it."""

from types import SimpleNamespace

import pytest

from hraftd.common.releases import CURRENT, UNKNOWN
from hraftd.errors import Overloaded
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.node.gateway.writes.version_upgrade import VersionUpgrade
from hraftd.node.kv.codec import decode_command
from hraftd.node.kv.commands import Transaction
from hraftd.node.kv.store import KeyValueStore
from tests.tools.site_cluster import SiteCluster
from tests.tools.virtual_cluster import cluster
from tests.web import ScriptedServer, ask

__all__ = ["cluster"]

pytestmark = pytest.mark.medium

LOCK = {"Hraftd-Ephemeral": "lock"}


@pytest.mark.parametrize(
    ("uninformed", "mark"), [("", "lock"), ("a", None), ("b", None), ("ab", None)]
)
def test_lock_is_taken_whatever_the_nodes_know_of_a_member(
    cluster, monkeypatch, uninformed, mark
):
    """The version has not risen yet. The leader is ``a``, and ``b`` gets the write."""
    monkeypatch.setattr(VersionUpgrade, "poll", lambda _: None)
    cluster.boot()
    cluster.elect("a")
    for name in uninformed:
        gate = cluster.nodes[name].gateway.gate
        gate._last_version = lambda peer: UNKNOWN if peer == "c" else CURRENT
    headers = LOCK | {"If-None-Match": "*", "Idempotency-Key": "once"}
    cluster.succeed("PUT /key/job?ttl=60&forward", b"me", headers, name="b")
    assert cluster.succeed("GET /key/job").headers["Hraftd-Ephemeral"] == mark


def test_mark_is_refused_where_it_could_not_be_kept(cluster):
    cluster.boot()
    for line, body, headers, status in (
        ("PUT /key/k?forward", b"v", {"Hraftd-Ephemeral": "yes"}, 400),
        ("POST /key?forward", {"k": "v"}, LOCK, 400),
        ("PUT /key/etcd/key/k?forward", b"v", LOCK, 400),
        ("PATCH /key/etcd/members?ttl=9&forward", b"", LOCK, 400),
        ("PUT /key/etcd/upgrade-lock?forward", b"v", LOCK, 200),
    ):
        assert cluster.request(line, body, headers).status == status, line


def test_reads_and_listings_name_the_mark():
    cluster = SiteCluster()
    for key, mark, code in ("a", "lock", 200), ("b", "presence", 200), ("c", "x", 400):
        headers = {"Hraftd-Ephemeral": mark}
        assert cluster.ask("a", "PUT", f"/key/{key}?ttl=60", b"v", headers).code == code
    cluster.ask("a", "PUT", "/key/data", b"v")
    marks = {"a": "lock", "b": "presence", "data": None}
    listed = cluster.ask("b", "GET", "/key").json["keys"]
    assert {it["key"]: it.get("ephemeral") for it in listed} == marks
    for key, mark in marks.items():
        headers = cluster.ask("b", "GET", f"/key/{key}").headers
        assert headers.get("Hraftd-Ephemeral") == mark


@pytest.mark.parametrize(("peers", "is_left_out"), [(UNKNOWN, True), (CURRENT, False)])
def test_mark_is_left_out_only_for_an_outdated_member(peers, is_left_out):
    """Any other refusal does not lead to a second attempt."""
    store, server = KeyValueStore(), ScriptedServer(outcome=Overloaded("busy"))
    server.consensus = SimpleNamespace(has_unstarted_voters=False)
    gate = VersionGate(server, store, lambda _: peers)
    answer = ask(server, ("PUT", "/key/k", b"v", LOCK), store, gate=gate)
    assert answer.code == 503
    commands = [decode_command(command) for command, _ in server.proposed]
    assert [type(it) is Transaction for it in commands] == [is_left_out]
