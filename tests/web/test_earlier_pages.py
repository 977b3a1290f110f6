"""``GET /key?at=INDEX`` waits for its index, and for room, only if it has to."""

import pytest
from twisted.internet.task import Clock

from hraftd.node.web.connections.backpressure import Output
from tests.tools.site_cluster import SiteCluster
from tests.web import OneNode
from tests.web.secure import Connection, request


def test_node_catches_up_only_for_an_index_that_it_lacks():
    cluster = SiteCluster()
    old = cluster.ask("a", "PUT", "/key/k", b"old").json["index"]
    cluster.group.cut("c")
    new = cluster.ask("a", "PUT", "/key/k", b"new").json["index"]
    known, missed, unknown = (
        cluster.start("c", "GET", f"/key?level=none&at={it}")
        for it in (old, new, new + 1)
    )
    assert b"old" in known.result.body
    cluster.group.heal()
    assert b"new" in cluster.wait(missed).body
    assert cluster.wait(unknown).json["code"] == "unknown_index"


@pytest.fixture
def large_page():
    """Return a connection, its node's budget, and the request for a large page."""
    node = OneNode(Clock())
    connection = Connection(node)
    budget = node.site.output_budget
    connection.send(request("PUT /key/k", None, "v" * 2 * budget.small_bytes))
    return connection, budget, request(f"GET /key?at={node.gateway.applied_index}")


def test_page_that_has_waited_for_room_may_fill_the_budget(large_page):
    connection, budget, reading = large_page
    budget.add(budget.max_response_bytes)
    assert not connection.send(reading)
    budget.add(-1)
    assert connection.send(b"").startswith(b"HTTP/1.1 200")


def test_page_does_not_wait_for_other_reservations_while_there_is_room(large_page):
    connection, budget, reading = large_page
    assert Output(budget, None).reserve(budget.limit // 4).called
    assert connection.send(reading).startswith(b"HTTP/1.1 200")


def test_upload_of_a_large_backup_leaves_room_for_a_page(large_page, monkeypatch):
    connection, budget, reading = large_page
    monkeypatch.setattr(type(connection.node.store), "staged_bytes", budget.limit)
    assert connection.send(reading).startswith(b"HTTP/1.1 200")
