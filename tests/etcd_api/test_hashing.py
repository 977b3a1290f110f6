"""Hashes are equal exactly if the keys are, at any member and revision."""

import json
from random import Random

import pytest
from twisted.internet.task import Clock

from hraftd.common.tuning import Tuning
from tests.cost.etcd_node import EtcdNode as CostNode
from tests.etcd_api import b64, kv
from tests.etcd_api.auth import EtcdNode
from tests.etcd_api.grpc import Client, message
from tests.tools.grpc_codes import Code
from tests.tools.site_cluster import SiteCluster
from tests.web import OneNode

pytestmark = pytest.mark.medium

HASH = "maintenance/hashkv"


def test_hash_follows_the_keys_whatever_the_size_of_the_steps() -> None:
    """The judge is the response to a range, which has all of each key's metadata."""
    nodes, rng = [CostNode(), CostNode(Tuning(etcd_step_keys=2))], Random(1)
    states, hashes = {}, {}
    for _ in range(40):
        key, value = rng.choice(["a", "ab", "b", "c", "d"]), rng.choice(["", "b"])
        write = rng.choice(["kv/put", "kv/put", "kv/deleterange"])
        for node in nodes:
            node.call(write, key=key, value=value)
        found = nodes[0].call("kv/range", key="\0", range_end="\0")
        revision = found["header"]["revision"]
        states[revision] = json.dumps(found.get("kvs"))
        hashes[revision] = nodes[0].call(HASH)["hash"]
    for revision, expected in hashes.items():
        assert {it.call(HASH, revision=revision)["hash"] for it in nodes} == {expected}
    pairs = {(states[it], hashes[it]) for it in states}
    assert len(pairs) == len({*states.values()}) == len({*hashes.values()}) > 20


@pytest.mark.parametrize("other", [kv("a", "c"), kv("ab"), kv("a", "b", lease=1)])
def test_keys_that_differ_at_the_same_revision_have_different_hashes(other) -> None:
    hashes = set()
    for fields in kv("a", "b"), other:
        node = EtcdNode()
        node.call(None, "lease/grant", ID=1, TTL=60)
        node.call(None, "kv/put", **fields)
        hashes.add(node.call(None, HASH).json["hash"])
    assert len(hashes) == 2


def test_member_hashes_its_own_keys_even_if_it_is_cut_off_and_outvoted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = SiteCluster()
    cluster.ask("a", "POST", "/v3/kv/put", json.dumps(kv("k")).encode())

    def hash_at(name: str) -> int:
        return cluster.ask(name, "POST", f"/v3/{HASH}", b"{}").json["hash"]

    [before] = {*map(hash_at, "abc")}
    cluster.group.cut("c")
    odd = cluster.group.servers["c"].health
    monkeypatch.setattr(type(odd), "is_outvoted", property(lambda it: it is odd))
    cluster.ask("a", "POST", "/v3/kv/put", json.dumps(kv("k")).encode())
    assert hash_at("a") == hash_at("b") != hash_at("c") == before


def test_long_read_does_not_wait_for_a_hash() -> None:
    node, finished = CostNode(Tuning(etcd_step_keys=2)), []
    node.put(f"k{number:03}" for number in range(200))
    page = {"key": b64("k"), "range_end": b64("l"), "limit": 10}
    for method, fields in (HASH, {}), ("kv/range", page):
        call = node.browser.start("POST", f"/v3/{method}", json.dumps(fields).encode())
        call.addCallback(lambda it, name: finished.append((name, it.code)), method)
    node.browser.finish_steps()
    assert finished == [("kv/range", 200), (HASH, 200)]


def test_read_of_one_run_does_not_wait_for_a_long_read() -> None:
    node, finished = CostNode(Tuning(etcd_step_keys=20)), []
    node.put(f"k{number:03}" for number in range(500))
    for limit in 0, 0, 20:
        body = json.dumps({"key": b64("k"), "range_end": b64("l"), "limit": limit})
        call = node.browser.start("POST", "/v3/kv/range", body.encode())
        call.addCallback(lambda _, limit: finished.append(limit), limit)
    node.browser.finish_steps()
    assert finished == [20, 0, 0]


def test_revision_must_be_kept() -> None:
    hash_field, compacted_field, revision_field = 2, 3, 4
    client = Client(OneNode(Clock()))
    response = client.call("Maintenance/HashKV").response
    assert response[hash_field] != [0]
    assert response[compacted_field] == [-1]
    for _ in range(2):
        client.put(b"k")
    [revision] = client.call("Maintenance/HashKV").response[revision_field]
    client.call("KV/Compact", message((1, revision)))
    assert client.call("Maintenance/HashKV").response[compacted_field] == [revision]
    for wrong, reason in (revision - 1, "compacted"), (revision + 99, "future"):
        code, text = client.call("Maintenance/HashKV", message((1, wrong))).status
        assert (code, reason in text) == (Code.OUT_OF_RANGE, True)


@pytest.mark.parametrize("tuning", [Tuning(history_changes=5), Tuning(undo_bytes=2000)])
def test_compact_revision_is_the_oldest_that_can_be_hashed(tuning: Tuning) -> None:
    client, rng = Client(OneNode(Clock(), tuning)), Random(1)
    compacted_field = 3
    for _ in range(30):
        client.put(rng.choice([b"a", b"b", b"c"]))
        [oldest] = client.call("Maintenance/HashKV").response[compacted_field]
        accepted = client.call("Maintenance/HashKV", message((1, max(oldest, 1))))
        assert accepted.status == (Code.OK, "")
    refused = client.call("Maintenance/HashKV", message((1, oldest - 1)))
    assert refused.status[0] == Code.OUT_OF_RANGE


def test_user_must_be_allowed_to_read_everything() -> None:
    node = EtcdNode()
    node.add_user("ann", ("READ", "a", "b"))
    node.enable()
    assert node.call(node.login("ann"), HASH).code == 403
    assert node.call(node.root, HASH).code == 200
