"""A node with etcd's flags exits if, and only if, etcd's API has removed it."""

import pytest

from hraftd.node.gateway.etcd.roster import numeric_id
from hraftd.raft.configuration import MembershipConflict, Server
from tests.tools.virtual_cluster import PATIENCE, VirtualCluster, cluster, host_of

__all__ = ["cluster"]

pytestmark = pytest.mark.medium


@pytest.fixture(autouse=True)
def _led_by_a(cluster: VirtualCluster) -> None:
    cluster.start("abc")
    cluster.until_published()
    cluster.ask("a", lambda client: client.transfer("a"))
    cluster.write("a", "k")


def remove(cluster: VirtualCluster, name: str, at: str = "a") -> None:
    cluster.change_members(at, "remove", ID=numeric_id(name))


def add_c(cluster: VirtualCluster, **more: object) -> None:
    cluster.change_members("a", "add", peerURLs=[f"http://{host_of('c')}:2380"], **more)


def links_of(name: str) -> list[tuple[str, str]]:
    links = [(host_of(name), host_of(other)) for other in "abc" if other != name]
    return links + [(to, source) for source, to in links]


def cut_off(cluster: VirtualCluster, name: str) -> None:
    for link in links_of(name):
        cluster.network.block(link)


def reconnect(cluster: VirtualCluster, name: str) -> None:
    for link in links_of(name):
        cluster.network.unblock(link)


def until_removal_is_appended(cluster: VirtualCluster, name: str, at: str) -> None:
    server = cluster.nodes[at].server
    cluster.until(lambda: server.configuration.get(name) is None, 1e-5)


def begin_removal(cluster: VirtualCluster, name: str) -> None:
    cluster.send_change("a", "remove", ID=numeric_id(name))


@pytest.mark.parametrize(("name", "at"), ["ca", "cb", "cc", "aa", "ab"])
def test_running_member_exits_at_once(
    cluster: VirtualCluster, name: str, at: str
) -> None:
    remove(cluster, name, at)
    cluster.wait(1)
    assert cluster.exited == [name]
    cluster.wait(PATIENCE / 4)
    assert cluster.exited == [name]


@pytest.mark.parametrize("name", "ac")
def test_removed_member_takes_no_more_clients(
    cluster: VirtualCluster, name: str
) -> None:
    begin_removal(cluster, name)
    cluster.until(lambda: cluster.exited)
    replies = cluster.send_change(name, "list")
    cluster.until(lambda: replies)
    assert "refused" in replies[0].getErrorMessage()


def test_member_that_was_down_exits_at_each_start(cluster: VirtualCluster) -> None:
    cluster.kill("c")
    remove(cluster, "c")
    cluster.wait(PATIENCE)
    cluster.start("c")
    cluster.until(lambda: cluster.exited == ["c"])
    cluster.kill("c")
    # The first member of a cluster that has grown lists only itself.
    cluster.start("c", initial_cluster=f"c=http://{host_of('c')}:2380")
    cluster.until(lambda: cluster.exited == ["c", "c"])


def test_member_that_has_exited_exits_again(cluster: VirtualCluster) -> None:
    remove(cluster, "c")
    cluster.until(lambda: cluster.exited)
    cluster.kill("c")
    cluster.start("c")
    cluster.until(lambda: cluster.exited == ["c", "c"])


@pytest.mark.parametrize("has_entry", [False, True])
def test_member_that_was_cut_off_exits(
    cluster: VirtualCluster, has_entry: bool
) -> None:
    begin_removal(cluster, "c")
    if has_entry:
        until_removal_is_appended(cluster, "c", at="c")
    cut_off(cluster, "c")
    cluster.wait(PATIENCE)
    assert not cluster.exited
    reconnect(cluster, "c")
    cluster.until(lambda: cluster.exited == ["c"])


def test_removal_that_is_never_committed(cluster: VirtualCluster) -> None:
    # A leader that finds no successor appends its own removal.
    cluster.nodes["a"].server._parts.changes._before_leaving = None
    begin_removal(cluster, "a")
    until_removal_is_appended(cluster, "a", at="a")
    cut_off(cluster, "a")
    cluster.wait(PATIENCE)
    assert not cluster.nodes["a"].server.health.is_member
    reconnect(cluster, "a")
    cluster.until(lambda: cluster.nodes["a"].server.health.is_member)
    cluster.wait(PATIENCE / 4)
    assert not cluster.exited


def test_leader_does_not_confirm_an_uncommitted_removal(
    cluster: VirtualCluster,
) -> None:
    begin_removal(cluster, "c")
    until_removal_is_appended(cluster, "c", at="a")
    cut_off(cluster, "b")
    c = Server("c", f"{host_of('c')}:2380")
    with pytest.raises(MembershipConflict, match=r"member add c \S+`$"):
        cluster.ask("a", lambda _: cluster.nodes["a"].server.add_server(c))


@pytest.mark.parametrize("absence", ["wiped", "stopped", "cut off"])
def test_member_that_is_added_again_replays_its_removal(
    cluster: VirtualCluster, absence: str
) -> None:
    cut_off(cluster, "c")
    remove(cluster, "c")
    # The addition is too far from the removal to arrive in the same message.
    for _ in range(8):
        cluster.ask("a", lambda client: client.set("large", "v" * 1_000_000))
    cluster.wait(PATIENCE)
    add_c(cluster, isLearner=True)
    if absence != "cut off":
        cluster.wipe("c") if absence == "wiped" else cluster.kill("c")
        cluster.start("c", initial_cluster_state="existing")
    reconnect(cluster, "c")
    server, roster = cluster.nodes["c"].server, cluster.nodes["c"].gateway.roster
    me = Server("c", f"{host_of('c')}:2380")
    cluster.until(
        lambda: not server.health.is_member and roster.read().was_removed(me), 1e-4
    )
    cut_off(cluster, "c")
    cluster.wait(2)
    assert not server.health.is_member
    reconnect(cluster, "c")
    cluster.until(lambda: server.health.is_member)
    assert cluster.has("c", "large")
    assert not cluster.exited


def test_new_node_waits_until_it_is_added(cluster: VirtualCluster) -> None:
    cluster.wipe("c")
    remove(cluster, "c")
    cluster.start("c", initial_cluster_state="existing")
    cluster.wait(PATIENCE)
    add_c(cluster)
    cluster.until_published()
    assert not cluster.exited


def test_member_that_a_restart_would_add_again_keeps_running(
    cluster: VirtualCluster,
) -> None:
    cluster.ask("a", lambda client: client.remove("c"))
    cluster.wait(PATIENCE)
    assert not cluster.nodes["c"].server.health.is_member
    assert not cluster.exited
