"""Advice about links that are slow or blocked."""

from itertools import permutations
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.advice.hosts import Hosts

pytestmark = pytest.mark.slow


def test_raise_the_election_timeout(hosts: Hosts) -> None:
    nodes = leader, *_ = hosts.cluster()
    for one, other in permutations(nodes, 2):
        # A round trip takes over a quarter of the default election timeout (0.5 s).
        hosts.network.delays[one.ip, other.ip] = 0.1
    leader.logs("raise --election-timeout")
    for node in nodes:
        node.options = "--election-timeout", "2s"
        node.start()
    hosts.until_healthy(*nodes)
    # The new leader has had time to measure its links.
    hosts.world.run_until(hosts.world.now + 10)
    assert not any("--election-timeout" in line for one in nodes for line in one.log)


def test_check_for_a_firewall(hosts: Hosts) -> None:
    leader, follower, other = hosts.cluster()
    hosts.network.refused.add((follower.ip, leader.ip))
    line = follower.start().logs("check for a firewall")
    assert f"cannot connect to its Raft port at {leader.raft}" in line
    hosts.network.refused.clear()
    hosts.until_healthy(leader, follower, other)


def test_let_each_node_reach_the_others_raft_port(hosts: Hosts) -> None:
    leader, follower, other = hosts.cluster()
    hosts.network.refused.add((leader.ip, follower.ip))
    follower.start().logs("each node must be able to reach the other's Raft port")
    hosts.network.refused.clear()
    hosts.until_healthy(leader, follower, other)


def test_repair_the_network(hosts: Hosts) -> None:
    nodes = hosts.cluster()
    links = list(permutations([node.ip for node in nodes], 2))
    for link in links:
        hosts.network.block(link)
    nodes[0].reports("start the other voters, or repair the network")
    for link in links:
        hosts.network.unblock(link)
    hosts.until_healthy(*nodes)


def test_check_the_mtu(hosts: Hosts) -> None:
    leader, follower, other = hosts.cluster()
    # At this many bytes a second, the value takes ten seconds to arrive.
    hosts.network.rates[leader.ip, follower.ip] = 10_000
    hosts.write(leader, large="x" * 100_000)
    leader.logs("is very slow, or drops large packets (check its MTU)")
    hosts.network.rates.clear()
    hosts.until_healthy(leader, follower, other)
