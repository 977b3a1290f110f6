"""A write is attempted again only if that is safe, and if it may help."""

import json

import pytest
from twisted.internet.defer import fail, succeed
from twisted.internet.task import Clock

from hraftd.common.causes import Cause
from hraftd.errors import LeadershipLost, Overloaded
from hraftd.interfaces import Applied
from hraftd.node.gateway.limits import Limits
from tests.etcd_api import b64, kv
from tests.etcd_api.grpc import Client, message
from tests.tools.grpc_codes import Code
from tests.tools.site_cluster import SiteCluster
from tests.web import OneNode

pytestmark = pytest.mark.medium


@pytest.mark.parametrize(
    ("first_outcome", "is_repeated"),
    [
        (lambda: fail(Overloaded("busy")), True),
        (lambda: fail(Overloaded("changed", Cause.USER_CHANGED)), False),
        (lambda: fail(LeadershipLost("unknown")), False),
        (lambda: succeed(Applied(1, None)), False),
    ],
    ids=["busy", "user changed", "unknown outcome", "undecodable result"],
)
def test_only_a_passing_refusal_leads_to_another_attempt(
    monkeypatch, first_outcome, is_repeated
):
    node = OneNode(Clock())
    client = Client(node)
    client.put(b"earlier")

    def propose_once(*_):
        monkeypatch.undo()
        return first_outcome()

    monkeypatch.setattr(node.server, "propose", propose_once)
    call = client.put(b"k")
    client.wait(1)
    assert (call.status[0] == Code.OK) == is_repeated
    assert "see this node's log" not in call.status[1]
    assert (node.store.get("etcd/key/k") is not None) == is_repeated


def test_write_of_one_key_over_grpc_is_subject_to_the_limit_on_operations():
    client = Client(OneNode(Clock(), limits=Limits(max_operations=2)))
    client.put(b"earlier")
    key = message((1, b"k"))
    compare = message((2, 2), (3, b"k"), (6, 0))
    txn = message((1, compare), (2, message((2, key))), (3, message((1, key))))
    assert "too many operations" in client.call("KV/Txn", txn).status[1]


def test_lagging_node_catches_up_before_it_reads_the_past_for_a_write():
    def body(**fields):
        return json.dumps(fields).encode()

    cluster = SiteCluster()
    cluster.ask("c", "POST", "/v3/kv/put", body(**kv("a", "old")))
    cluster.group.cut("c")
    header = cluster.ask("a", "POST", "/v3/kv/put", body(**kv("a", "new"))).json[
        "header"
    ]
    past = {"request_range": {"key": b64("a"), "revision": header["revision"]}}
    txn = body(success=[past, {"request_put": kv("b")}])
    pending = cluster.start("c", "POST", "/v3/kv/txn", txn)
    cluster.group.heal()
    assert b64("new").encode() in cluster.wait(pending).body
