"""When a client moves to the successor of its cluster, or to any replacement."""

import gc

import pytest
from twisted.logger import capturedLogs

from hraftd.client import Unavailable, blocking
from tests.client import SILENT, A, B, FakeNode, FakeResponse, World, busy

VARIABLE = "HRAFTD_FOLLOW_REPLACEMENT"

FORBIDDEN = FakeResponse(403, b"Forbidden")
OVERLOADED = FakeResponse(503, {"error": "busy", "code": "overloaded"})


def served_by(cluster):
    return FakeResponse(200, {"k": cluster}, {"Hraftd-Cluster": cluster, "ETag": '"1"'})


class LeaderlessNode(FakeNode):
    """A node that has lost its leader after one request, and still answers probes."""

    def __init__(self, health, stale_read):
        super().__init__(A, otherwise=busy())
        self.script.append(served_by("old"))
        self._health, self._stale_read = health, stale_read

    def received(self, connection, asked):
        if asked.target == "/healthz":
            connection.say(self._health)
        elif "level=none" in asked.target:
            connection.say(self._stale_read)
        else:
            super().received(connection, asked)


def successor(request):
    if request.headers["hraftd-if-cluster"] == "new":
        return served_by("new")
    facts = {"code": "wrong_cluster", "cluster": "new", "restored": True}
    return FakeResponse(409, {"error": "another cluster", **facts})


def beside_a_successor(node):
    """Return a world whose client has used a node, before its successor appeared."""
    world = World(A, B)
    world.network.sites[A] = node
    del world.network.sites[B]
    assert world.result_of(world.client.value("k")) == "old"
    world.network.sites[B] = FakeNode(B, otherwise=successor)
    return world


@pytest.mark.parametrize("forbids_health", [False, True])
@pytest.mark.parametrize(
    ("answer", "stays"),
    [
        (served_by("old"), True),
        (OVERLOADED, True),
        (served_by("other"), False),
        (FakeResponse(502, b"Bad Gateway"), False),
    ],
)
def test_client_stays_while_a_node_may_be_in_its_cluster_even_behind_a_proxy(
    forbids_health, answer, stays
):
    health = FORBIDDEN if forbids_health else answer
    world = beside_a_successor(LeaderlessNode(health, stale_read=answer))
    reading = world.client.value("k", timeout=3)
    if stays:
        with pytest.raises(Unavailable, match="stays with cluster old"):
            world.result_of(reading)
    else:
        assert world.result_of(reading) == "new"


def test_client_that_closes_while_it_waits_for_a_silent_node_logs_no_error(caplog):
    world = beside_a_successor(LeaderlessNode(SILENT, stale_read=SILENT))
    with pytest.raises(Unavailable, match="stays with cluster old"):
        world.result_of(world.client.value("k", timeout=3))
    with capturedLogs() as events:
        world.result_of(world.client.close())
        world.pass_time(5)
        gc.collect()
    assert [event for event in events if "log_failure" in event] == []
    assert "replaced" not in caplog.text


@pytest.mark.parametrize(
    ("value", "options", "follows"),
    [
        ("", {}, False),
        ("on", {}, True),
        ("0", {}, False),
        ("on", {"follow_replacement": False}, False),
    ],
)
def test_variable_is_the_default_of_the_option(monkeypatch, value, options, follows):
    monkeypatch.setenv(VARIABLE, value)
    with blocking.Client.from_env(**options) as client:
        assert client._twisted()._session.succession._follows_replacement is follows


def test_misspelled_value_is_an_error(monkeypatch):
    monkeypatch.setenv(VARIABLE, "always")
    with pytest.raises(ValueError, match=f"{VARIABLE} must be on or off"):
        blocking.Client.from_env()
