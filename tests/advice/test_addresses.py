"""Advice about addresses that are wrong, or that have changed."""

import re
import shutil
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.node.options import Exit

if TYPE_CHECKING:
    from tests.advice.hosts import Host, Hosts

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("option", "port"), [("--raddr", 12000), ("--haddr", 11000)])
def test_specify_a_reachable_address(hosts: Hosts, option: str, port: int) -> None:
    [first] = hosts.cluster("a")
    node = hosts.new("b", first, options=(option, f"0.0.0.0:{port}"))
    with pytest.raises(Exit) as refusal:
        node.start()
    [advertise] = re.findall(r"a reachable address with (\S+) HOST", str(refusal.value))
    node.options = *node.options, advertise, f"{node.ip}:{port}"
    hosts.until_healthy(first, node.start())


@pytest.mark.parametrize(("option", "port"), [("--raddr", 12000), ("--haddr", 11000)])
def test_replace_a_loopback_address_on_this_node(
    hosts: Hosts, option: str, port: int
) -> None:
    [first] = hosts.cluster("a")
    node = hosts.new("b", first, options=(option, f"localhost:{port}")).start()
    node.logs(f"set {option} on this node to an address that other nodes can reach")
    node.options = ()
    hosts.until_healthy(first, node.start())


def test_replace_a_loopback_address_on_a_member(hosts: Hosts) -> None:
    first = hosts.new("a", options=("--raddr", "localhost:12000")).start()
    hosts.write(first, kept="1")
    node = hosts.new("b", first).start()
    node.logs("set --raddr on a to an address that other nodes can reach")
    first.options = ()
    first.start().logs("start with --join to change it")
    first.join = [first]
    hosts.until_healthy(first.start(), node)


def test_replace_a_loopback_address_in_a_join_request(hosts: Hosts) -> None:
    a, b = hosts.cluster("ab")
    fields = {"id": b.id, "addr": b.raft, "http": "localhost:11000"}
    refusal = a.ask("POST", "/join", fields)
    assert "specify an HTTP address that other machines can reach" in refusal["error"]
    hosts.change(a, "POST", "/join", fields | {"http": b.http})
    hosts.until_healthy(a, b)


def test_pass_the_address_of_the_leader(hosts: Hosts) -> None:
    [first] = hosts.cluster("a")
    # This member cannot join, and is added by hand without its HTTP address.
    leader = hosts.new("b", first)
    hosts.network.refused.add((first.ip, leader.ip))
    leader.start().logs("cannot join")
    hosts.network.refused = {(leader.ip, first.ip)}
    hosts.change(first, "POST", "/join", {"id": leader.id, "addr": leader.raft})
    leader.join = ()
    hosts.until(lambda: len(leader.status()["members"]) == 2, "it is a member")
    hosts.network.refused.clear()
    leader.start()
    hosts.change(first, "POST", "/leader", {"id": leader.id})

    node = hosts.new("c", first).start()
    node.logs("pass the leader's address to --join")
    node.join = [leader]
    node.start().logs("joined cluster")
    leader.join = [first]
    hosts.until_healthy(first, leader.start(), node)


def test_join_requires_the_http_address_of_another_member(hosts: Hosts) -> None:
    [first] = hosts.cluster("a")
    node = hosts.new("b")
    node.join = [node]
    node.start().logs("--join requires the address of another member")
    node.join = [first]
    hosts.until_healthy(first, node.start())


def copy_of(hosts: Hosts, node: Host) -> Host:
    """Return a new machine with a copy of a running node's data."""
    copy = hosts.new(node.id, *node.join)
    shutil.copytree(node.data_dir, copy.data_dir)
    return copy


def test_stop_a_member_before_moving_it(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    moved = copy_of(hosts, c).start()
    moved.logs("stop it before moving it")
    c.kill()
    hosts.until_healthy(a, b, moved)


def test_choose_another_id_for_a_copy_of_a_member(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    copy = copy_of(hosts, c).start()
    copy.logs("or choose another id")
    copy.id = "d"
    copy.start().refuses("or use another directory")
    copy.data_dir = hosts.directory / "another"
    hosts.until_healthy(a, b, c, copy.start())


@pytest.mark.parametrize("removes", [True, False])
def test_new_node_with_the_id_of_a_voter(hosts: Hosts, removes: bool) -> None:
    a, b, c = hosts.cluster()
    node = hosts.new(c.id, a).start()
    node.logs("or use a different --id and different addresses, with an empty data")
    # The leader refuses too, if the node's own check comes too early.
    fields = {"id": node.id, "addr": node.raft, "http": node.http}
    refusal = a.ask("POST", "/join", fields, **{"Hraftd-Applicant": "new"})
    assert "remove the old member first, or choose another id" in refusal["error"]
    if removes:
        c.kill()
        hosts.change(a, "DELETE", f"/nodes/{c.id}")
        hosts.until_healthy(a, b, node)
    else:
        node.empty().id = "d"
        hosts.until_healthy(a, b, c, node.start())


@pytest.mark.parametrize("moved", ["c", "bc", "abc"])
def test_start_every_node_that_has_moved_with_join(hosts: Hosts, moved: str) -> None:
    nodes = hosts.cluster()
    movers = [node for node in nodes if node.id in moved]
    for node in movers:
        node.ip, node.join = hosts.new_ip(), ()
        node.start()
    advice = "moved with --join and the current HTTP addresses of all nodes"
    hosts.until(lambda: any(advice in str(node.status()) for node in nodes), advice)
    for node in movers:
        node.join = nodes
        node.start()
    hosts.until_healthy(*nodes)


def test_restart_with_join_after_a_removal_and_a_move(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    a.kill()
    hosts.change(b, "DELETE", f"/nodes/{a.id}")
    for node in b, c:
        node.ip = hosts.new_ip()
    for node in b, c:
        node.join = [b, c]
        node.start()
    hosts.until_members(b, c)
    # A leader keeps trying to tell a removed member for ten election timeouts (5 s).
    hosts.world.run_until(hosts.world.now + 15)
    a.start().reports("or this node was removed, restart it with --join ADDRESS")
    a.join = [b]
    hosts.until_healthy(a.start(), b, c)


@pytest.mark.parametrize("returns", [True, False])
def test_member_whose_address_was_taken(hosts: Hosts, returns: bool) -> None:
    a, b, c = hosts.cluster()
    c.kill()
    b.kill()
    b.ip, c.ip = c.ip, hosts.new_ip()
    b.start()
    a.logs("start it with its new addresses and --join, or remove it")
    if returns:
        hosts.until_healthy(a, b, c.start())
    else:
        hosts.change(a, "DELETE", f"/nodes/{c.id}")
        hosts.until_healthy(a, b)


def test_restart_a_leader_that_has_moved_with_join(hosts: Hosts) -> None:
    """Its follower cannot tell a move from a firewall."""
    a, b = hosts.cluster("ab")
    b.kill()
    # Only this node can be elected, because its log is longer.
    a.ask("POST", "/key", {"unknown": "1"})
    a.ip = hosts.new_ip()
    a.start()
    b.join = ()
    b.start().logs("or, if a has moved, restart it with --join")
    a.join = [b]
    hosts.until_healthy(a.start(), b)


def test_correct_an_address_at_which_no_peer_reaches_the_node(hosts: Hosts) -> None:
    """A non-voter's new machine advertises the addresses of its old one."""
    a, b = hosts.cluster("ab")
    c = hosts.new("c", a, options=["--nonvoter"]).start()
    c.logs("joined cluster")
    old = c.raft
    c.options = "--nonvoter", "--radv", old, "--hadv", c.http
    c.empty().ip = hosts.new_ip()
    c.start().logs(f"no peer has reached it at {old}; check that this address is")
    c.options = ["--nonvoter"]
    c.start().logs("joined cluster")
    hosts.change(a, "POST", "/join", {"id": c.id, "addr": c.raft, "voter": True})
    hosts.until_healthy(a, b, c)
