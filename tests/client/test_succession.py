"""When a client moves to the successor of its cluster, or to any replacement."""

import gc
from itertools import cycle

import pytest
from twisted.logger import capturedLogs

from hraftd.client import Unavailable, blocking
from hraftd.client.failover.cluster_pin import ANY, ClusterPin
from hraftd.client.responses import Reply
from hraftd.client.transport.connections import Connections
from tests.client import SILENT, A, B, C, FakeNode, FakeResponse, World, busy, done

VARIABLE = "HRAFTD_FOLLOW_REPLACEMENT"

FORBIDDEN = FakeResponse(403, b"Forbidden")
BAD_GATEWAY = FakeResponse(502, b"Bad Gateway")
OVERLOADED = FakeResponse(503, {"error": "busy", "code": "overloaded"})
WRONG_CLUSTER = FakeResponse(
    409, {"error": "other", "code": "wrong_cluster", "cluster": "new"}
)

RESTORED = {"cluster": "new", "restored": True}


def served_by(cluster, members=""):
    headers = {"Hraftd-Cluster": cluster, "Hraftd-Members": members, "ETag": '"1"'}
    return FakeResponse(200, {"k": cluster}, headers)


class LeaderlessNode(FakeNode):
    """A node that has lost its leader after one request, and still answers probes."""

    def __init__(self, health, stale_read=SILENT, members=""):
        super().__init__(A, otherwise=busy())
        self.script.append(served_by("old", members))
        self.health, self._stale_read = health, stale_read

    def received(self, connection, asked):
        if asked.target == "/healthz":
            self.answer_probe(connection)
        elif "level=none" in asked.target:
            connection.say(self._stale_read)
        else:
            super().received(connection, asked)

    def answer_probe(self, connection):
        connection.say(self.health)


def successor(facts):
    def respond(request):
        if request.headers["hraftd-if-cluster"] == "new":
            return served_by("new")
        return FakeResponse(409, WRONG_CLUSTER.content | facts)

    return FakeNode(B, otherwise=respond)


def beside_a_successor(node, facts=RESTORED, **options):
    """Return a world whose client has used a node, before its successor appeared."""
    world = World(A, B, **options)
    world.network.sites[A] = node
    del world.network.sites[B]
    assert world.result_of(world.client.value("k")) == "old"
    world.network.sites[B] = successor(facts)
    return world


def moves(world, seconds=3):
    """Return whether a read is served by the new cluster, rather than by none."""
    try:
        return world.result_of(world.client.value("k", timeout=seconds)) == "new"
    except Unavailable as error:
        if "stays with cluster old" not in str(error):
            raise
        return False


@pytest.mark.parametrize("forbids_health", [False, True])
@pytest.mark.parametrize(
    ("answer", "stays"),
    [
        (served_by("old"), True),
        (OVERLOADED, True),
        (served_by("other"), False),
        (BAD_GATEWAY, False),
    ],
)
def test_client_stays_while_a_node_may_be_in_its_cluster_even_behind_a_proxy(
    forbids_health, answer, stays
):
    health = FORBIDDEN if forbids_health else answer
    world = beside_a_successor(LeaderlessNode(health, stale_read=answer))
    assert moves(world) != stays


@pytest.mark.parametrize(
    ("facts", "follows_replacement", "is_successor"),
    [
        (RESTORED, False, True),
        ({"cluster": "new", "recovered": True}, False, True),
        ({"cluster": "new"}, False, False),
        ({"cluster": "new"}, True, True),
        ({"cluster": None, "restored": True}, True, False),
    ],
)
def test_client_moves_only_to_a_named_cluster_that_succeeds_its_own(
    caplog, facts, follows_replacement, is_successor
):
    node = LeaderlessNode(BAD_GATEWAY, BAD_GATEWAY)
    world = beside_a_successor(node, facts, follow_replacement=follows_replacement)
    assert moves(world) == is_successor
    assert ("cluster old has been replaced by new" in caplog.text) == is_successor


def test_client_that_has_stayed_moves_once_its_cluster_is_gone():
    node = LeaderlessNode(served_by("old"))
    world = beside_a_successor(node)
    assert not moves(world)
    node.health = served_by("other")
    assert moves(world)


@pytest.mark.parametrize(("delay", "checks"), [(0, 3), (3.5, 1)])
def test_checks_run_one_at_a_time_and_a_second_apart(delay, checks):
    node, probes = LeaderlessNode(served_by("old")), []
    world = beside_a_successor(node)
    node.answer_probe = lambda it: probes.append(
        world.clock.callLater(delay, it.say, node.health)
    )
    for _ in range(10):
        assert not moves(world, seconds=0.25)
    assert 1 <= len(probes) <= checks


@pytest.mark.medium
@pytest.mark.parametrize(
    ("timeout", "delay", "stays"),
    [(3, 3.5, True), (3, 4.5, False), (18, 5.5, True), (18, 6.5, False)],
)
def test_node_is_gone_after_four_seconds_or_a_third_of_the_timeout(
    timeout, delay, stays
):
    node = LeaderlessNode(served_by("old"))
    world = beside_a_successor(node, timeout=timeout)
    node.answer_probe = lambda it: world.clock.callLater(delay, it.say, node.health)
    assert moves(world, seconds=9) != stays


def test_client_stays_if_its_cluster_serves_a_request_during_the_check():
    node = LeaderlessNode(SILENT)
    world = beside_a_successor(node)
    assert not moves(world, seconds=1)
    node.otherwise = served_by("old")
    assert world.result_of(world.client.value("k")) == "old"
    world.pass_time(5)
    world.result_of(world.client.value("k"))
    assert node.asked[-1].headers["hraftd-if-cluster"] == "old"


@pytest.mark.parametrize("cluster", ["old", "other"])
def test_client_asks_the_members_whose_addresses_it_was_not_given(cluster):
    node = LeaderlessNode(served_by("other"), members=f"host:no-port {C}")
    world = beside_a_successor(node)
    world.network.sites[C] = LeaderlessNode(served_by(cluster))
    assert moves(world) == (cluster != "old")


@pytest.mark.parametrize("cluster", ["old", "other"])
def test_client_asks_every_ip_address_of_a_name(monkeypatch, cluster):
    clusters = {"192.0.2.1": "other", "192.0.2.2": cluster}

    async def probe(_, address, ip, *__):
        return Reply(200, {"hraftd-cluster": clusters.get(ip, "other")}, {})

    world = beside_a_successor(LeaderlessNode(served_by("other")))
    monkeypatch.setattr(Connections, "several_ips", lambda *_: tuple(clusters))
    monkeypatch.setattr(Connections, "probe", probe)
    assert moves(world) == (cluster != "old")


def test_client_finds_its_cluster_behind_the_load_balancer_of_the_successor():
    world = beside_a_successor(LeaderlessNode(served_by("other")))
    balancer = LeaderlessNode(SILENT)
    balancer.script.clear()
    balancer.otherwise = successor(RESTORED).otherwise
    answers = cycle(map(served_by, ["new", "new", "new", "old"]))
    balancer.answer_probe = lambda connection: connection.say(next(answers))
    world.network.sites[B] = balancer
    assert not moves(world)


def test_of_two_clusters_that_serve_the_first_requests_only_one_is_believed():
    world = World(A)
    world[A].script.extend([SILENT, served_by("first")])
    world[A].otherwise = served_by("first")
    late = world.client.value("k")
    world.until(lambda: world[A].asked)
    assert world.result_of(world.client.value("k")) == "first"
    world[A].connections[0].say(served_by("second"))
    assert world.result_of(late) == "first"
    assert world[A].asked[-1].headers["hraftd-if-cluster"] == "first"


def test_late_refusal_of_a_request_for_the_former_cluster_moves_nothing():
    world = beside_a_successor(LeaderlessNode(served_by("other")))
    node = world.network.sites[B]
    facts = RESTORED | {"cluster": "staging"}
    refusal = FakeResponse(409, WRONG_CLUSTER.content | facts).encode()
    node.script.append(refusal[:-10])
    late = world.client.value("k", timeout=30)
    world.until(lambda: node.asked)
    for number, byte in enumerate(refusal[-10:], 1):
        world.clock.callLater(number / 2, node.connections[0].say, bytes([byte]))
    assert moves(world)
    assert world.result_of(late) == "new"
    world.pass_time(1)
    assert moves(world)
    assert "staging" not in {it.headers["hraftd-if-cluster"] for it in node.asked}


def test_neither_an_error_nor_a_call_that_names_its_node_pins_a_cluster():
    world = World(A, B)
    world[A].script.append(served_by("other"))
    world[A].otherwise = FakeResponse(503, busy().content, {"Hraftd-Cluster": "other"})
    world[B].otherwise = served_by("ours")
    world.result_of(world.client.status(A))
    assert world.result_of(world.client.value("k")) == "ours"
    assert world[B].asked[0].headers["hraftd-if-cluster"] == ANY


def test_error_names_the_other_cluster_only_while_it_is_at_an_address(monkeypatch):
    monkeypatch.setattr(World, "transport", "sockets")
    world = World(A, timeout=1)
    world[A].script.append(served_by("old"))
    world[A].otherwise = WRONG_CLUSTER
    world.result_of(world.client.value("k"))
    with pytest.raises(Unavailable, match=f"{A}: .* belongs to cluster new") as raised:
        world.result_of(world.client.value("k"))
    assert raised.value.code == "wrong_cluster"
    world.pass_time()
    assert not world[A].open, "a new connection may reach the right cluster"
    world[A].script.append(WRONG_CLUSTER)
    world[A].otherwise = busy()
    with pytest.raises(Unavailable, match=r"there is no leader$"):
        world.result_of(world.client.value("k"))


def test_leader_that_another_cluster_has_replaced_is_no_longer_asked_first():
    world = World(A, B)
    world[A].script.append(done(1))
    world[A].otherwise, world[B].otherwise = WRONG_CLUSTER, served_by("old")
    world.result_of(world.client.set("k", "v"))
    for _ in range(3):
        assert world.result_of(world.client.value("k")) == "old"
    assert [it.method for it in world[A].asked] == ["PUT", "GET"]


def test_client_that_removes_keys_at_exit_stays_with_the_same_cluster():
    world = World(A)
    world[A].otherwise = served_by("old")
    world.result_of(world.client.value("k"))
    world.result_of(world.client._clone(world.network.reactor).value("k"))
    assert world[A].asked[-1].headers["hraftd-if-cluster"] == "old"


def test_only_the_first_cluster_with_an_id_is_pinned():
    pin = ClusterPin()
    changes = [pin.assume(cluster) for cluster in (None, "", ANY, "first", "second")]
    assert (changes, pin.cluster) == ([False, False, False, True, False], "first")


def test_addresses_belong_to_the_pinned_cluster_after_a_fork_and_a_move():
    parent, child = ClusterPin(), ClusterPin()
    headers = {"hraftd-cluster": "old", "hraftd-members": "member:1"}
    parent.record_service(A, ANY, Reply(200, headers, {}))
    child.inherit(parent)
    parent.move(B, Reply(409, {"hraftd-members": C}, RESTORED))
    assert (child.cluster, child.addresses) == ("old", {A, "member:1"})
    assert (parent.cluster, parent.addresses) == ("new", {B, C})


def test_client_that_closes_while_it_waits_for_a_silent_node_logs_no_error(caplog):
    world = beside_a_successor(LeaderlessNode(SILENT, stale_read=SILENT))
    assert not moves(world)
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
