"""
The members of ``--initial-cluster`` are the cluster, whenever each first starts.

Real nodes with etcd's flags run on the simulator's network, in virtual time.
"""

from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve
from twisted.logger import capturedLogs, formatEvent

from hraftd.cli.etcd.flags import FlagError
from hraftd.cli.etcd.translation import EtcdOptions
from hraftd.client import Client, HraftdError
from hraftd.node.gateway.etcd.roster import numeric_id
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.commands import NEWEST_VERSION
from hraftd.raft.configuration import Suffrage
from hraftd.server.requests.refusals import Refusal
from tests.tools.virtual_cluster import PATIENCE, VirtualCluster, cluster, host_of

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


__all__ = ["cluster"]

pytestmark = pytest.mark.medium


@pytest.mark.parametrize(
    ("first", "stopped", "later"), [("ab", 1, "c"), ("bc", 0, "a")]
)
def test_late_member_completes_a_majority(
    cluster: VirtualCluster, first: str, later: str, stopped: int
) -> None:
    cluster.start(first)
    cluster.write(first[0], "k")
    assert cluster.client_urls(first[0])[later] == ""
    cluster.kill(first[stopped])
    with capturedLogs() as events:
        cluster.start(later)
        assert cluster.has(later, "k")
    assert not [it for it in map(formatEvent, events) if "start over" in it]
    cluster.write(later, "more")


def test_only_a_member_that_has_run_holds_back_a_wire_version(
    cluster: VirtualCluster,
) -> None:
    cluster.start("ab")
    cluster.write("a", "k")
    gateway = cluster.nodes["a"].gateway
    cluster.until(lambda: gateway.store.version == NEWEST_VERSION)
    cluster.start("c")
    cluster.until_published()
    cluster.kill("ac")
    cluster.start("a")
    cluster.write("a", "more")
    assert cluster.nodes["a"].gateway.gate.outdated_members(NEWEST_VERSION) == ["c"]


def test_first_start_refuses_no_peer(cluster: VirtualCluster) -> None:
    with capturedLogs() as events:
        cluster.start("abc")
        cluster.until_published()
    assert not [it for it in map(formatEvent, events) if "asked to join" in it]


def test_promotion_beside_a_dead_voter_is_refused(cluster: VirtualCluster) -> None:
    cluster.start("abc")
    cluster.until_published()
    cluster.ask("a", lambda client: client.transfer("a"))
    cluster.names = "abcd"
    cluster.start("d", initial_cluster_state="existing")
    cluster.until_published()
    gateway = cluster.nodes["b"].gateway
    member = cluster.nodes["a"].server.configuration.by_id["d"]

    def change(call: Callable[..., Any], *arguments: object) -> Any:
        return cluster.ask("b", lambda _: call(*arguments, OnFollower.FORWARD))

    change(gateway.changes.join, evolve(member, suffrage=Suffrage.NONVOTER))
    cluster.kill("c")
    cluster.wait(3)
    with pytest.raises(Refusal, match="start or remove c before promoting d"):
        change(gateway.changes.promote, member)
    change(gateway.changes.remove, "c")
    cluster.wait(1)
    assert list(cluster.client_urls("a")) == ["a", "b"]
    change(gateway.changes.promote, member)
    assert list(cluster.client_urls("a")) == ["a", "b", "d"]


def test_removed_member_does_not_pass_for_its_replacement(
    cluster: VirtualCluster,
) -> None:
    cluster.start("abc")
    cluster.until_published()
    cluster.kill("c")
    cluster.write("a", "k")
    cluster.change_members("a", "remove", ID=numeric_id("c"))
    cluster.change_members("a", "add", peerURLs=[f"http://{host_of('d')}:2380"])
    hosts = {"a": "a", "b": "b", "c": "d"}
    peers = ",".join(f"{it}=http://{host_of(at)}:2380" for it, at in hosts.items())
    flags = {"initial_cluster": peers, "initial_cluster_state": "existing"}
    cluster.start("d", name="c", **flags)
    cluster.until(lambda: cluster.client_urls("a").get("c"))
    cluster.kill("d")
    cluster.start("c")
    cluster.wait(30)
    cluster.write("a", "more")
    assert cluster.nodes["c"].gateway.store.get("k") is None
    cluster.start("d", name="c", **flags)
    cluster.write("d", "last")


@pytest.mark.parametrize(
    "flags", [{"initial_cluster_state": "existing"}, {"initial_cluster_token": "odd"}]
)
def test_place_is_kept_for_a_new_node_with_the_same_token(
    cluster: VirtualCluster, flags: dict[str, str]
) -> None:
    cluster.start("ab")
    cluster.write("a", "k")
    cluster.kill("b")
    cluster.start("c", **flags)
    with pytest.raises(HraftdError):
        cluster.write("a", "more", 20)
    cluster.kill("c")
    cluster.start("c")
    cluster.write("a", "more")


def test_wiped_member_waits_for_those_that_may_know_it(cluster: VirtualCluster) -> None:
    cluster.start("ab")
    cluster.until_published()
    cluster.kill("b")
    cluster.start("c")
    cluster.write("a", "k")
    cluster.kill("a")
    cluster.wipe("c")
    # Only a has the write, and only a knows that c has run.
    cluster.start("bc")
    cluster.wait(8)
    cluster.start("a")
    assert cluster.has("b", "k")
    cluster.wait(15)
    assert cluster.nodes["c"].server.cluster_id is None


@pytest.mark.parametrize("is_backlog_full", [False, True])
def test_wiped_member_waits_for_a_frozen_member_without_a_limit(
    cluster: VirtualCluster, is_backlog_full: bool
) -> None:
    cluster.start("ab")
    cluster.until_published()
    cluster.kill("b")
    cluster.start("c")
    cluster.write("a", "k")
    cluster.freeze("a")
    cluster.wipe("c")
    cluster.start("bc")
    cluster.wait(PATIENCE)
    if is_backlog_full:
        cluster.network.block((host_of("c"), host_of("a")))
        cluster.wait(PATIENCE)
        cluster.network.unblock((host_of("c"), host_of("a")))
    assert cluster.nodes["c"].server.cluster_id is None
    awaited = cluster.nodes["c"].server.health.join_status or ""
    assert awaited.startswith(f"{host_of('a')}:2380 to report its status")
    cluster.frozen.kill()
    cluster.start("a")
    assert cluster.has("b", "k")


def test_no_cluster_forms_until_a_node_that_hangs_is_stopped(
    cluster: VirtualCluster,
) -> None:
    cluster.start("a", initial_cluster=f"a=http://{host_of('a')}:2380")
    cluster.write("a", "k")
    cluster.freeze("a")
    cluster.start("bc")
    cluster.wait(2 * PATIENCE)
    for name in "bc":
        server = cluster.nodes[name].server
        assert server.cluster_id is None
        assert "If you do not need its data, stop it" in (
            server.status().waits_for or ""
        )
    cluster.frozen.kill()
    cluster.write("b", "more")


def test_no_write_depends_on_a_member_that_seems_unstarted(
    cluster: VirtualCluster,
) -> None:
    cluster.start("ab")
    cluster.until_published()
    cluster.kill("b")
    cluster.start("c")
    cluster.until(lambda: cluster.nodes["c"].server.cluster_id)
    # The leader reaches c, but c cannot open a connection to record its address.
    link = host_of("c"), host_of("a")
    cluster.network.refused.add(link)
    with pytest.raises(HraftdError):
        cluster.write("a", "k", 10)
    assert cluster.nodes["a"].server.is_established_leader
    cluster.network.refused.remove(link)
    cluster.write("a", "k")


def test_node_with_another_name_than_in_the_founders_list_joins(
    cluster: VirtualCluster,
) -> None:
    cluster.names = "ab"
    cluster.start("a")
    peers = f"a=http://{host_of('a')}:2380,x=http://{host_of('b')}:2380"
    cluster.start("b", name="x", initial_cluster=peers)
    cluster.write("a", "k")
    assert list(cluster.client_urls("a")) == ["a", "x"]


@pytest.mark.parametrize("entry", ["b=http://a:1", "b/c=http://b:1"])
def test_impossible_list_is_refused(tmp_path: Path, entry: str) -> None:
    flags = {"name": "a", "initial-cluster": f"a=http://a:1,{entry}"}
    with pytest.raises(FlagError, match=r"^--initial-cluster: "):
        EtcdOptions(flags | {"data-dir": str(tmp_path)}).parseOptions([])


@pytest.mark.parametrize("name", ["default", "b"])
def test_stored_name_overrides_the_flag(cluster: VirtualCluster, name: str) -> None:
    cluster.start("abc")
    cluster.until_published()
    cluster.kill("ac")
    with capturedLogs() as events:
        cluster.start("a", name=name)
    assert f"member a, so --name {name} is ignored" in formatEvent(events[0])
    cluster.write("a", "k")


def test_members_may_share_a_client_url(cluster: VirtualCluster) -> None:
    shared = f"{host_of('c')}:2379"
    cluster.flags["advertise-client-urls"] = f"http://{shared}"
    cluster.start("abc")
    cluster.until_published()
    assert cluster.client_urls("a") == dict.fromkeys("abc", shared)
    cluster.ask("a", lambda client: client.transfer("a"))
    for name in "abc":
        cluster.write(name, name, 2)
        leader = cluster.ask(name, lambda client: client.leader())
        assert (leader.id, leader.http) == ("a", "")
    with pytest.raises(Refusal) as refused:
        cluster.nodes["c"].gateway.check_write(OnFollower.REDIRECT)
    assert refused.value.status == 421


def test_members_may_advertise_a_loopback_client_url(cluster: VirtualCluster) -> None:
    cluster.flags["advertise-client-urls"] = "http://127.0.0.1:2379"
    cluster.start("abc")
    cluster.until_published()
    cluster.write("b", "k")


@pytest.mark.parametrize("seed", range(5))
def test_any_order_of_starts_kills_and_wipes(
    cluster: VirtualCluster, seed: int
) -> None:
    """
    No write is lost, one cluster forms, and any majority with its data serves.

    A member is wiped only while a witness of its run keeps running, since nobody else
    could tell its next start from a first one.
    """
    rng = cluster.rng
    rng.seed(seed)
    names = cluster.names = rng.choice(("abc", "abc", "abcde"))
    majority = len(names) // 2 + 1
    first = "".join(rng.sample(names, rng.choice((majority, majority, len(names)))))
    for name in first:
        cluster.start(name)
        cluster.wait(rng.choice((0, 0.3, 12)))
    cluster.write(first[0], "first")
    cluster_id = cluster.nodes[first[0]].server.cluster_id
    writes: dict[str, list[Any]] = {}
    wiped = witness = was_known = ""
    for step in range(rng.choice((1, 6, 12))):
        name = rng.choice([it for it in names if it != witness])
        others = [it for it in cluster.nodes if it != name]
        servers = [cluster.nodes[it].server for it in others]
        if name not in cluster.nodes:
            cluster.start(name)
        elif not wiped and rng.random() < 0.7 and any(it.leads for it in servers):
            wiped, witness = name, next(it.server_id for it in servers if it.leads)
            was_known = cluster.client_urls(witness).get(name, "")
            cluster.wipe(name)
            cluster.start(name)
        else:
            cluster.kill(name)
        key = f"k{step}"
        writes[key] = cluster.send(rng.choice(names), _setter(key), 3)
        cluster.wait(rng.choice((0.01, 0.1, 0.5, 2, 14)))
        clusters = {node.server.cluster_id for node in cluster.nodes.values()}
        assert clusters <= {cluster_id, None}
        if was_known and wiped in cluster.nodes:
            assert cluster.nodes[wiped].server.cluster_id is None

    cluster.wait(3)
    intact = [it for it in names if it != wiped]
    chosen = rng.sample(intact, majority)
    cluster.kill("".join(it for it in cluster.nodes if it not in (*chosen, witness)))
    cluster.start("".join(it for it in chosen if it not in cluster.nodes))
    # A grace period may outlast the client's retries.
    cluster.wait(12)
    cluster.write(chosen[0], "last")
    kept = [key for key, [outcome] in writes.items() if isinstance(outcome, int)]
    assert all(cluster.has(chosen[0], key) for key in ("first", *kept))


def _setter(key: str) -> Callable[[Client], Any]:
    return lambda client: client.set(key, "v")
