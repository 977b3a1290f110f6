"""What nodes do and advise when their replicas differ, or their disks are full."""

import re
from typing import TYPE_CHECKING

import pytest
from attrs import evolve

from hraftd.common.releases import CURRENT
from hraftd.node.kv.records import record_of
from hraftd.node.recovery import stopped_node
from hraftd.peers.links import PeerLinks
from hraftd.server.advice import endpoints_of_others
from hraftd.server.monitoring.replica_checks import HALTED, OUTVOTED
from hraftd.server.monitoring.slowness import LINK_SECONDS
from tests.raft.one_server import member

if TYPE_CHECKING:
    from tests.advice.hosts import Host, Hosts

pytestmark = [pytest.mark.slow, pytest.mark.medium]

ADVICE = "differs from the majority's, so it refuses requests"
DISPUTE = "no majority of the voters agrees"
UNCOUNTED = "may be a copy of another node's"
LEVELS = "local", "auto", "weak", "lease", "linearizable", "strong"
COMPACTING = "--snapshot-trailing", "1"


def corrupt(hosts: Hosts, host: Host, value: str = "wrong") -> None:
    """Change a value at rest, and spare the test the wait for the next round."""
    store = host.node.gateway.store
    found = hosts.until(lambda: store.get("kept"), "the node has the key")
    store._contents.records.put_all(["kept"], [record_of(found.index, value)])
    hurry(hosts)


def hurry(hosts: Hosts) -> None:
    for host in hosts.all:
        if host.is_running:
            host.node.server.replica_checks.hurry()


def wait(hosts: Hosts, seconds: float) -> None:
    hosts.world.run_until(hosts.world.now + seconds)


def warnings_of(host: Host) -> str:
    return " ".join(host.status()["weaknesses"])


def is_refusing(host: Host) -> bool:
    return host.ask("GET", "/key/kept").get("error") == OUTVOTED


def is_halted(host: Host) -> bool:
    return host.ask("GET", "/key/kept").get("error") == HALTED


def dispute(hosts: Hosts, ids: str, options: tuple[str, ...] = ()) -> list[Host]:
    """Return a halted cluster, each of whose nodes has another value."""
    nodes = hosts.cluster(ids, options)
    for node in nodes[1:]:
        corrupt(hosts, node, node.id)
    hosts.until(lambda: all(map(is_halted, nodes)), "all nodes halt")
    return nodes


def recover_from(hosts: Hosts, trusted: Host, nodes: list[Host]) -> None:
    """Follow the advice of a halted node."""
    advice = warnings_of(trusted)
    assert "stop all nodes, and run `hraftd recover DATA_DIR` on the node" in advice
    assert "start each of them with --join ADDRESS_OF_THAT_NODE" in advice
    for node in nodes:
        node.kill()
    with stopped_node(trusted.data_dir) as stopped:
        stopped.replace_members(stopped.as_only_member(), now=0)
    trusted.start()
    for node in nodes:
        if node is not trusted:
            node.join = [trusted]
            node.empty().start()


@pytest.mark.parametrize("position", [0, 2], ids=["leader", "follower"])
def test_replace_an_outvoted_node(hosts: Hosts, position: int) -> None:
    nodes = hosts.cluster()
    odd, others = nodes[position], nodes[:position] + nodes[position + 1 :]
    corrupt(hosts, odd)
    advice = odd.logs(ADVICE)
    assert advice in warnings_of(odd)
    hosts.write(others[0], meanwhile="1")
    assert not odd.node.server.leads
    assert not any("differ" in warnings_of(each) for each in others)

    steps = r"node, run `hraftd remove (\S+) --endpoint (\S+)`, move (\S+) aside, "
    found = re.search(steps + r"and start it with --join \2$", advice)
    assert found is not None
    endpoints = ",".join(each.http for each in others)
    assert found.groups() == (odd.id, endpoints, str(odd.data_dir))
    odd.kill()
    hosts.change(others[0], "DELETE", f"/nodes/{odd.id}")
    odd.data_dir.rename(hosts.directory / "aside")
    odd.join = others
    odd.start()
    hosts.until_healthy(*nodes)
    hosts.until(lambda: odd.node.server.replica_checks.completed, "it is compared")
    assert "differ" not in warnings_of(odd)


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        (["a:1", "b:1", "c:1"], "b:1,c:1"),
        (["a:1", "a:1", "c:1"], "c:1"),
        (["a:1", "a:1", ""], "ADDRESS_OF_ANOTHER_MEMBER"),
    ],
)
def test_advice_names_no_endpoint_that_stops_with_the_outvoted_node(
    addresses: list[str], expected: str
) -> None:
    members = [
        evolve(member(name), http=address)
        for name, address in zip("abc", addresses, strict=True)
    ]
    assert endpoints_of_others(members, "a") == expected


def test_lost_voter_is_replaced_before_an_outvoted_node(hosts: Hosts) -> None:
    leader, lost, odd = nodes = hosts.cluster()
    corrupt(hosts, odd)
    odd.reports("first start or replace any voter that is down")
    for node in lost, odd:
        node.kill()
        hosts.change(leader, "DELETE", f"/nodes/{node.id}")
        node.join = [leader]
        node.empty().start()
        hosts.until_members(*nodes)
    hosts.until_healthy(*nodes)
    assert odd.ask("GET", "/key/kept") == {"kept": "1"}


def test_difference_in_an_idle_cluster_is_found_within_a_minute(hosts: Hosts) -> None:
    leader, _, odd = hosts.cluster()
    wait(hosts, 3)
    began = hosts.world.now
    odd.node.gateway.store._contents.ttl_table.deadlines.put_all(["kept"], [bytes(8)])
    odd.logs(ADVICE)
    assert hosts.world.now - began < 60
    assert leader.logs("the replicas differ at entry")


def test_outvoted_node_serves_only_reads_at_level_none(hosts: Hosts) -> None:
    leader, other, odd = hosts.cluster()
    corrupt(hosts, odd)
    assert odd.ask("GET", "/key/kept") == {"kept": "wrong"}
    odd.logs(ADVICE)

    reads = [f"/key/kept?level={level}" for level in LEVELS]
    for path in (
        *reads,
        "/key?prefix=",
        "/watch",
        "/watch?after=1",
        "/backup",
        "/readyz",
    ):
        answer = odd.ask("GET", path)
        assert (answer["code"], answer["error"]) == ("stale", OUTVOTED), path
    assert odd.ask("POST", "/key?forward", {"a": "1"})["error"] == OUTVOTED
    began = hosts.world.now
    for path, fields in [
        ("kv/range", {"key": "YQ=="}),
        ("kv/range", {"key": "YQ==", "serializable": True}),
        ("kv/put", {"key": "YQ=="}),
        ("lease/grant", {"TTL": 5}),
    ]:
        assert odd.ask("POST", f"/v3/{path}", fields)["message"] == OUTVOTED, path
    assert hosts.world.now - began < 1
    assert odd.ask("GET", "/health") == {"health": "false", "reason": "ALARM CORRUPT"}
    [alarm] = odd.ask("POST", "/v3/maintenance/alarm", {})["alarms"]
    assert alarm["alarm"] == "CORRUPT"
    assert "differs" in leader.ask("POST", "/leader", {"id": odd.id})["error"]

    assert odd.ask("GET", "/key/kept?level=none") == {"kept": "wrong"}
    assert "error" not in odd.ask("GET", "/healthz")
    other.kill()
    hosts.write(leader, still="a majority")


def test_watch_ends_when_its_node_is_outvoted(hosts: Hosts) -> None:
    *_, odd = hosts.cluster()
    corrupt(hosts, odd)
    began = hosts.world.now
    odd.ask("GET", "/watch")
    assert any(ADVICE in line for line in odd.log)
    assert hosts.world.now - began < 3


@pytest.mark.parametrize("is_stored", [False, True])
def test_restarted_node_stays_outvoted_until_it_agrees(
    hosts: Hosts, is_stored: bool
) -> None:
    *_, odd = hosts.cluster()
    corrupt(hosts, odd)
    odd.logs(ADVICE)
    if is_stored:
        odd.ask("POST", "/snapshot")
    assert is_refusing(odd.start())
    began = hosts.world.now
    hosts.until(lambda: odd.node.server.replica_checks.completed, "it is compared")
    assert hosts.world.now - began < 5
    assert is_refusing(odd) is is_stored
    assert is_refusing(odd.start()) is is_stored


def test_recovery_warns_about_an_outvoted_node(hosts: Hosts) -> None:
    _, other, odd = hosts.cluster()
    corrupt(hosts, odd)
    odd.logs(ADVICE)
    for host in other, odd:
        host.kill()
        with stopped_node(host.data_dir) as node:
            is_warned = "differed from the majority's" in str(node.storage_warnings)
        assert is_warned is (host is odd)


def test_mark_of_another_cluster_is_ignored(hosts: Hosts) -> None:
    *_, node = hosts.cluster()
    mark = node.data_dir / "hraftd.sqlite3-outvoted"
    mark.write_text("the id before a recovery")
    assert not is_refusing(node.start())
    assert not mark.exists()


def test_outvoted_leader_sends_no_snapshot_and_accepts_no_write(hosts: Hosts) -> None:
    leader, behind, odd = hosts.cluster(options=COMPACTING)
    corrupt(hosts, odd)
    odd.logs(ADVICE)
    behind.kill()
    for _ in range(3):
        hosts.write(leader, missed="1")
    wait(hosts, 0.5)
    odd.ask("POST", "/snapshot")
    leader.kill()
    behind.start()
    hosts.until(lambda: odd.node.server.leads, "the only complete log wins")
    assert "error" in behind.ask("POST", "/key?forward", {"a": "1"})
    assert behind.node.server.counts.snapshots_restored == 0
    assert f"withholds its snapshot from {behind.id}" in warnings_of(odd)
    wait(hosts, 2 * LINK_SECONDS)
    assert not odd.status()["slow"]
    leader.start()
    hosts.until(lambda: behind.ask("GET", "/key/missed") == {"missed": "1"}, "it has")
    assert behind.ask("GET", "/key/kept") == {"kept": "1"}
    assert not odd.node.server.leads
    assert "withholds" not in warnings_of(odd)


def compact(hosts: Hosts, *nodes: Host) -> None:
    """Make new members, and those that are down, need a snapshot from these nodes."""
    for _ in range(3):
        hosts.write(nodes[0], missed="1")
    wait(hosts, 0.5)
    for node in nodes:
        node.ask("POST", "/snapshot")


def until_copied(hosts: Hosts, node: Host) -> None:
    hosts.until(lambda: node.node.server.counts.snapshots_restored, "it has a copy")


def compare_twice(hosts: Hosts) -> None:
    """Let a round begin and end, even if a member takes no part in it."""
    for _ in range(2):
        hurry(hosts)
        wait(hosts, 2)


def spread_wrong_value(hosts: Hosts) -> list[Host]:
    """Let a wrong leader's snapshot reach a voter while the correct one is down."""
    wrong, right, copy = nodes = hosts.cluster(options=COMPACTING)
    copy.kill()
    corrupt(hosts, wrong)
    compact(hosts, wrong)
    right.kill()
    until_copied(hosts, copy.start())
    assert copy.ask("GET", "/key/kept?level=none") == {"kept": "wrong"}
    return nodes


@pytest.mark.parametrize("event", ["nothing", "restart", "own snapshot", "election"])
def test_copy_does_not_outvote_the_correct_node(hosts: Hosts, event: str) -> None:
    wrong, right, copy = nodes = spread_wrong_value(hosts)
    compare_twice(hosts)
    assert UNCOUNTED in warnings_of(copy)
    right.start()
    hosts.until(lambda: is_halted(right), "it halts")
    if event == "own snapshot":
        copy.ask("POST", "/snapshot")
        wait(hosts, 1)
    if event in ("restart", "own snapshot"):
        copy.start()
    if event == "election":
        hosts.change(wrong, "POST", "/leader", {"id": copy.id})
    compare_twice(hosts)
    assert not any(map(is_refusing, nodes))
    assert all(DISPUTE in warnings_of(node) for node in nodes)
    assert [UNCOUNTED in warnings_of(node) for node in nodes] == [False, False, True]

    recover_from(hosts, right, nodes)
    hosts.until_healthy(*nodes)
    compare_twice(hosts)
    assert not any(DISPUTE in warnings_of(node) for node in nodes)
    assert UNCOUNTED not in warnings_of(copy)


@pytest.mark.parametrize("options", [[], ["--nonvoter"]], ids=["voter", "promoted"])
def test_new_member_does_not_decide_a_dispute(hosts: Hosts, options: list[str]) -> None:
    wrong, right = hosts.cluster("ab", COMPACTING)
    corrupt(hosts, wrong)
    compact(hosts, wrong)
    until_copied(hosts, new := hosts.new("c", wrong, options=options).start())
    hosts.change(wrong, "POST", "/join", {"id": "c", "addr": new.raft, "voter": True})
    hosts.until_members(wrong, right, new)
    compare_twice(hosts)
    assert DISPUTE in warnings_of(right)


@pytest.mark.parametrize("is_marker_lost", [False, True])
def test_confirmed_copy_is_independent(hosts: Hosts, is_marker_lost: bool) -> None:
    [first] = hosts.cluster("a", COMPACTING)
    compact(hosts, first)
    copy, odd = (hosts.new(each, first).start() for each in "bc")
    hosts.until_members(first, copy, odd)
    compare_twice(hosts)
    copy.kill()
    if is_marker_lost:
        (copy.data_dir / "hraftd.sqlite3-witness").unlink()
    corrupt(hosts, odd)
    copy.start()
    compare_twice(hosts)
    assert is_refusing(odd) is not is_marker_lost


@pytest.mark.parametrize("ids", ["ab", "abc"])
def test_difference_without_a_majority_blames_nobody(hosts: Hosts, ids: str) -> None:
    nodes = dispute(hosts, ids)
    for node in nodes:
        node.logs("choose a copy")
        assert node.ask("GET", "/key/kept?level=none")["kept"] in ("1", node.id)
        assert "error" not in node.ask("GET", "/healthz")
    recover_from(hosts, nodes[-1], nodes)
    hosts.until_healthy(*nodes)
    compare_twice(hosts)
    assert not any("differ" in warnings_of(node) for node in nodes)


def test_halted_nodes_serve_only_reads_at_level_none(hosts: Hosts) -> None:
    reads = [f"/key/kept?level={level}" for level in LEVELS]
    for node in dispute(hosts, "ab"):
        for path in *reads, "/key?prefix=", "/watch", "/backup", "/readyz":
            answer = node.ask("GET", path)
            assert (answer["code"], answer["error"]) == ("stale", HALTED), path
        assert node.ask("POST", "/key?forward", {"a": "1"})["error"] == HALTED
        for path, fields in [
            ("kv/range", {"key": "YQ=="}),
            ("kv/range", {"key": "YQ==", "serializable": True}),
            ("kv/put", {"key": "YQ=="}),
            ("lease/grant", {"TTL": 5}),
        ]:
            assert node.ask("POST", f"/v3/{path}", fields)["message"] == HALTED, path
        assert node.ask("GET", "/health")["reason"] == "ALARM CORRUPT"


def test_halt_outlasts_snapshots_elections_and_restarts(hosts: Hosts) -> None:
    first, second, _ = nodes = dispute(hosts, "abc", COMPACTING)
    for node in nodes:
        node.ask("POST", "/snapshot")
    hosts.change(first, "POST", "/leader", {"id": second.id})
    assert all(map(is_halted, nodes))
    for node in nodes:
        node.kill()
    for node in nodes:
        assert is_halted(node.start())
    compare_twice(hosts)
    assert all(map(is_halted, nodes))


def test_halt_ends_when_the_other_voter_is_removed(hosts: Hosts) -> None:
    first, second = dispute(hosts, "ab")
    hosts.change(first, "DELETE", f"/nodes/{second.id}")
    wait(hosts, 3)
    assert first.ask("GET", "/key/kept") == {"kept": "1"}
    assert not (first.data_dir / "hraftd.sqlite3-halted").exists()


def test_voter_that_was_down_ends_a_halt(hosts: Hosts) -> None:
    leader, odd, down = hosts.cluster()
    down.kill()
    compare_twice(hosts)
    assert not is_halted(leader)
    corrupt(hosts, odd)
    hosts.until(lambda: is_halted(leader) and is_halted(odd), "they halt")
    leader.reports("Start any voter that is down")
    down.start()
    odd.logs(ADVICE)
    hosts.write(leader, after="1")
    # The matter is decided, and stays so.
    down.kill()
    compare_twice(hosts)
    hosts.write(leader, after="2")


def test_difference_between_two_releases_halts_nobody(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    older = CURRENT._replace(release="2.0.0")
    monkeypatch.setattr(PeerLinks, "last_version", lambda *_: older)
    nodes = hosts.cluster("ab")
    corrupt(hosts, nodes[1])
    compare_twice(hosts)
    assert all("finish any upgrade" in warnings_of(node) for node in nodes)
    assert not any(map(is_halted, nodes))


def test_voter_that_abstains_leaves_a_difference_disputed(hosts: Hosts) -> None:
    leader, odd, silent = hosts.cluster()
    silent.node.server.replica_checks.stop()
    corrupt(hosts, odd)
    leader.logs("the replicas differ at entry")
    assert DISPUTE not in warnings_of(leader)
    hurry(hosts)
    odd.reports(DISPUTE)
    assert not any(is_refusing(it) or is_halted(it) for it in (leader, odd))
    # As advised, a voter that takes part decides the matter.
    silent.start()
    odd.logs(ADVICE)
    assert DISPUTE not in warnings_of(leader)


def test_sole_voter_does_not_outvote_a_nonvoter(hosts: Hosts) -> None:
    [voter] = hosts.cluster("a")
    nonvoter = hosts.new("b", voter, options=["--nonvoter"]).start()
    corrupt(hosts, nonvoter)
    nonvoter.reports(DISPUTE)
    assert is_halted(nonvoter)
    hosts.write(voter, still="serving")


def test_nonvoters_are_judged_but_do_not_outvote(hosts: Hosts) -> None:
    voters = hosts.cluster("ab")
    others = [hosts.new(it, *voters, options=["--nonvoter"]).start() for it in "cde"]
    for node in others:
        corrupt(hosts, node)
    for node in others:
        node.logs(ADVICE)
    assert not any(map(is_refusing, voters))


def test_member_that_abstains_leaves_the_others_to_compare(hosts: Hosts) -> None:
    leader, other, silent = hosts.cluster()
    silent.node.server.replica_checks.stop()
    before = other.node.server.replica_checks.completed
    corrupt(hosts, silent)
    hosts.until(lambda: other.node.server.replica_checks.completed > before, "a round")
    assert not any("differ" in line for line in leader.log + silent.log)


def fill_disks(*nodes: Host) -> None:
    for node in nodes:
        node.node.server.health.free_disk_bytes = 1 << 20


def test_leadership_settles_on_the_only_disk_with_room(hosts: Hosts) -> None:
    leader, roomy, last = hosts.cluster()
    fill_disks(last)
    wait(hosts, 0.5)
    term = leader.status()["term"]
    fill_disks(leader)
    hosts.until(lambda: roomy.node.server.leads, "the node with room leads")
    fill_disks(roomy)
    wait(hosts, 12)
    assert roomy.status()["term"] == term + 1


def test_stopping_leader_prefers_a_disk_with_room(hosts: Hosts) -> None:
    leader, roomy, last = hosts.cluster()
    fill_disks(last)
    wait(hosts, 0.5)
    term = leader.status()["term"]
    with leader.reactor.program.running():
        leader.node.server.hand_over(1)
    hosts.until(lambda: roomy.node.server.leads, "the node with room leads")
    assert roomy.status()["term"] == term + 1
