"""Advice about forming a cluster, about its members, and about a second cluster."""

from itertools import count
from math import ceil, log2
from typing import TYPE_CHECKING

import pytest

from hraftd.node.joining.joiner import SHORTEST_PAUSE
from hraftd.node.joining.other_clusters import CHECK_SECONDS
from hraftd.node.recovery import stopped_node
from hraftd.node.survey import NotJoined, Survey
from hraftd.raft.configuration import Server
from hraftd.server.identity.bootstrap import GRACE_SECONDS
from tests.advice.old_copies import let_pass

if TYPE_CHECKING:
    from tests.advice.hosts import Host, Hosts

pytestmark = pytest.mark.slow

SECOND = "move their data directories aside, and start them with --join"


def test_give_up_the_second_cluster(hosts: Hosts) -> None:
    kept, other = hosts.cluster("ab"), hosts.cluster("xy")
    hosts.write(other[0], kept="by the other cluster")
    kept[1].join = kept[0], other[0]
    kept[1].start().logs(SECOND)
    for node in other:
        node.empty().join = kept
    hosts.until_healthy(*kept, *(node.start() for node in other))


def test_remove_a_member_that_has_formed_a_second_cluster(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    c.empty().join = ()
    c.start()
    assert "remove that member first" in a.logs(SECOND)
    hosts.change(a, "DELETE", f"/nodes/{c.id}")
    c.empty().join = [a]
    hosts.until_healthy(a, b, c.start())


def test_recover_a_cluster_whose_majority_has_formed_a_second(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    a.kill()
    b.empty().join = ()
    c.empty().join = [b]
    hosts.until_members(b.start(), c.start())
    assert "stop its nodes too, and use hraftd recover" in a.start().logs(SECOND)
    b.empty().join = c.empty().join = [a]
    a.kill()
    with stopped_node(a.data_dir) as node:
        node.replace_members([Server(a.id, a.raft, a.http)], now=0)
    hosts.until_healthy(a.start(), b.start(), c.start())


@pytest.mark.parametrize("has_more", [False, True])
def test_every_member_gives_a_left_out_node_the_same_verdict(
    hosts: Hosts, has_more: bool
) -> None:
    a, b, c = hosts.cluster()
    hosts.until_healthy(a, b, c)
    if has_more:
        a.kill()
        hosts.write(c, later="1")
    for host in c, b, a:
        host.kill()
    # Only the source has the proof, and c does not know its new address.
    a.ip = hosts.new_ip()
    with stopped_node(a.data_dir) as node:
        node.replace_members([Server(a.id, a.raft, a.http)], now=0)
    hosts.until_members(a.start(), b.empty().start())
    c.join = [b, a]
    c.start().logs("c has no leader: the cluster was recovered")
    for member in a, b:
        c.logs(f"cannot join through {member.http}")
    verdicts = [line for line in c.log if "recovered without c," in line]
    assert {"may have writes that a lacks" in line for line in verdicts} == {has_more}
    assert {"out of date" in line for line in verdicts} == {not has_more}


@pytest.mark.parametrize("has_twin", [False, True])
def test_node_behind_a_shared_name_tells_itself_from_a_twin(
    hosts: Hosts, has_twin: bool
) -> None:
    """Kubernetes resolves a headless service to all pods, even to unready ones."""
    options = ["--expect", "3", "--join", "service:11000"]
    pods = [hosts.new(name, options=options) for name in "aac"]
    hosts.network.names |= {"service": [it.ip for it in pods], "pod": [pods[0].ip]}
    pods[0].options = [*options, "--hadv", "pod:11000"]
    if has_twin:
        pods[1].start()
    pods[0].start()
    let_pass(hosts, 30)
    suspected = {
        host
        for host in ("service", *(pod.ip for pod in pods))
        if f"{host}:11000 is missing (it also has" in pods[0].status()["waits_for"]
    }
    assert suspected == ({pods[1].ip} if has_twin else set())


def recover_from_a_nonvoter(hosts: Hosts) -> tuple[Host, list[Host]]:
    """Return the recovered node, and empty voters whose ``--join`` does not list it."""
    voters = hosts.cluster()
    nonvoter = hosts.new("n", *voters, options=["--nonvoter"]).start()
    hosts.until(lambda: nonvoter.status().get("keys"), "n has the data")
    for voter in voters:
        voter.empty().join, voter.options = voters, ["--expect", "3"]
    nonvoter.kill()
    with stopped_node(nonvoter.data_dir) as node:
        node.replace_members(node.as_only_member(), now=0)
    return nonvoter, voters


@pytest.mark.parametrize("delay", [0, 0.1, 0.3, 5.2, 100])
@pytest.mark.parametrize("known", [slice(3), slice(2, 3)])
def test_empty_nodes_wait_for_a_recovered_node_that_knows_any_of_them(
    hosts: Hosts, delay: float, known: slice
) -> None:
    source, voters = recover_from_a_nonvoter(hosts)
    source.join = voters[known]
    source.start()
    let_pass(hosts, delay)
    for voter in voters:
        voter.start()
    let_pass(hosts, 2 * GRACE_SECONDS)
    assert not any(voter.status()["cluster"] for voter in voters)
    voters[2].logs(f"Start this node with --join {source.http}")
    voters[2].join = [source]
    hosts.until_healthy(source, *voters[:2], voters[2].start())


@pytest.mark.parametrize("is_stopped", [False, True])
def test_form_a_new_cluster_in_spite_of_a_recovered_node(
    hosts: Hosts, is_stopped: bool
) -> None:
    source, voters = recover_from_a_nonvoter(hosts)
    source.start()
    for voter in voters:
        voter.start().logs("stop that node or remove this address from its --join")
    source.kill()
    if not is_stopped:
        source.join = source.options = ()
        source.start()
    hosts.until_members(*(voter.start() for voter in voters))


def test_recovered_node_stops_announcing_itself_often_once_it_has_company(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, (voter, *_) = recover_from_a_nonvoter(hosts)
    voter.join = [source.start()]
    hosts.until_members(source, voter.start())
    let_pass(hosts, CHECK_SECONDS)
    polls, poll = [], Survey.poll
    monkeypatch.setattr(Survey, "poll", lambda *it: polls.append(it) or poll(*it))
    let_pass(hosts, 3 * CHECK_SECONDS)
    assert 1 <= len(polls) <= 3


@pytest.mark.parametrize("address", ["", "no port", "\x1b[2J:1", "0.0.0.0:1"])
def test_announcement_needs_an_address(hosts: Hosts, address: str) -> None:
    node = hosts.new("a").start()
    response = node.ask("GET", "/status", **{"Hraftd-Recovered": address})
    assert "me" not in response
    assert node.node.server.health.recovered_at is None


def test_keep_the_addresses_of_two_clusters_apart(hosts: Hosts) -> None:
    (a, b), other = hosts.cluster("ab"), hosts.cluster("xy")
    b.join = a, *other
    b.start().logs("If you intend to run both clusters, keep their addresses apart")
    b.join = [a]
    hosts.until_healthy(a, b.start())
    hosts.until_healthy(*other)


def test_start_with_an_empty_directory_to_switch_clusters(hosts: Hosts) -> None:
    (a, b), [x] = hosts.cluster("ab"), hosts.cluster("x")
    a.kill()
    b.join = [x]
    b.start().logs("to switch clusters, start with an empty data directory")
    hosts.until_healthy(x, b.empty().start())


def test_restart_a_voter_with_its_own_data_directory(hosts: Hosts) -> None:
    a, b = hosts.cluster("ab")
    own, b.data_dir = b.data_dir, hosts.directory / "typo"
    b.start()
    a.logs("Restart it with its own data directory")
    b.data_dir = own
    hosts.until_healthy(a, b.start())


def expecting_three(hosts: Hosts) -> list[Host]:
    nodes = [hosts.new(each, options=("--expect", "3")) for each in "abc"]
    for node in nodes:
        node.join = nodes
    return nodes


@pytest.mark.parametrize(
    ("slip", "reason"),
    [
        (("--haddr", "{ip}:11001"), "connection refused"),
        (("--nonvoter",), "it runs without --expect"),
        (("--id", "a"), "it also has the id a"),
    ],
)
def test_correct_the_options_of_an_expected_node(
    hosts: Hosts, slip: tuple[str, ...], reason: str
) -> None:
    a, b = nodes = [hosts.new(each, options=("--expect", "2")) for each in "ab"]
    a.join = b.join = nodes
    slip = tuple(word.format(ip=b.ip) for word in slip)
    b.options = slip if "--nonvoter" in slip else (*b.options, *slip)
    b.start()
    a.start().logs(f"cannot join through {b.http} yet, will keep trying: {reason}")
    a.reports(f"{b.http} is missing ({reason}")
    b.options = a.options
    hosts.write(b.empty().start(), kept="1")
    hosts.until_healthy(a, b)


def test_reason_that_keeps_changing_is_logged_ever_more_rarely(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts = count()

    async def status_of(*_: object) -> None:
        raise NotJoined(f"failure {next(attempts)}")

    monkeypatch.setattr(Survey, "status_of", status_of)
    node = hosts.new("a", hosts.new("b"), options=("--expect", "2")).start()
    seconds = 60
    hosts.world.run_until(hosts.world.now + seconds)
    lines = [line for line in node.log if "cannot join" in line]
    assert 1 < len(lines) <= 1 + ceil(log2(seconds / SHORTEST_PAUSE))


@pytest.mark.parametrize("is_lost", [False, True])
def test_start_the_missing_nodes_or_add_others(hosts: Hosts, is_lost: bool) -> None:
    a, b, c = expecting_three(hosts)
    # The third node stops before the founder has reached its Raft port.
    c.options = *c.options, "--raddr", f"{hosts.new_ip()}:12000"
    for node in a, b, c:
        node.start()
    a.logs("created cluster")
    c.kill()
    c.options = a.options
    a.logs("start the missing nodes, or add other nodes with --join")
    last = hosts.new("d", a) if is_lost else c
    last.start()
    hosts.write(a, kept="1")
    hosts.until_healthy(a, b, last)


@pytest.mark.parametrize("remedy", ["restart", "empty", "replace"])
def test_founder_that_stops_before_it_creates_the_cluster(
    hosts: Hosts, remedy: str
) -> None:
    founder, b, c = nodes = expecting_three(hosts)
    for node in nodes:
        node.start()
    while not any("waits for a to create" in line for line in b.log + c.log):
        hosts.world.run_until(hosts.world.now + 0.001)
    founder.kill()
    assert not any("created cluster" in line for line in founder.log)
    hosts.until(lambda: "restart a; if its data is" in str(b.log + c.log), "advice")
    if remedy == "empty":
        founder.empty()
    elif remedy == "replace":
        ip, founder = founder.ip, hosts.new("a", *nodes, options=founder.options)
        founder.ip = ip
    hosts.write(founder.start(), kept="1")
    hosts.until_healthy(founder, b, c)


def test_remove_the_directory_to_create_a_new_cluster(hosts: Hosts) -> None:
    node = hosts.new("a", hosts.new("absent")).start()
    node.logs("cannot join")
    node.join = ()
    node.start().refuses("or remove that directory to create a new cluster")
    hosts.write(node.empty().start(), kept="1")
    hosts.until_healthy(node)


def test_removed_node_creates_a_new_cluster(hosts: Hosts) -> None:
    a, b = hosts.cluster("ab")
    hosts.change(a, "DELETE", f"/nodes/{b.id}")
    b.logs("it is no longer a member and can be stopped")
    b.join = ()
    b.start().refuses("or with an empty data directory to create a new cluster")
    hosts.write(b.empty().start(), kept="1")
    hosts.until_healthy(a)
    hosts.until_healthy(b)


def test_use_force_to_remove_a_member(hosts: Hosts) -> None:
    """The cluster then has no majority until the stopped member is back."""
    a, b, c = hosts.cluster()
    c.kill()
    a.logs("with c not responding")
    refusal = a.ask("DELETE", f"/nodes/{b.id}")
    assert "use force to remove it anyway" in refusal["error"]
    a.ask("DELETE", f"/nodes/{b.id}?force")
    b.kill()
    hosts.until_healthy(a, c.start())


def test_start_a_node_that_never_became_a_member_with_join(hosts: Hosts) -> None:
    [a] = hosts.cluster("a")
    # The node learns the cluster's id, but is stopped before any entry arrives.
    b = hosts.new("b", a).start()
    while b.node.server.cluster_id is None:
        assert hosts.world.now < 60, "the leader has not contacted the node"
        hosts.world.run_until(hosts.world.now + 1e-4)
    hosts.network.block((a.ip, b.ip))
    hosts.world.run_until(hosts.world.now + 1)
    b.join = ()
    assert "never became a member" in b.start().refuses("start it with --join")
    hosts.network.unblock((a.ip, b.ip))
    b.join = [a]
    hosts.until_healthy(a, b.start())


def test_absent_member_does_not_hold_back_a_newer_write(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    c.kill()
    # A node forgets the versions of its peers when it restarts.
    for node in a, b:
        node.start()
    hosts.write(a, doomed="1")
    request = "DELETE", "/key?prefix=doomed&forward"
    assert a.ask(*request)["deleted"] == 1
    hosts.until_healthy(a, b, c.start())
