"""A node that is alone and empty finds out whether another cluster counts on it."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.protocol import ClientFactory, Protocol

from hraftd.common.releases import BASELINE_VERSION
from hraftd.node.node import CLAIM_WAIT_SECONDS
from hraftd.peers.hello import WIRE_VERSION
from hraftd.peers.inbound import HELLO_SECONDS
from hraftd.server.identity.other_clusters import CLAIM_SECONDS
from tests.advice.old_copies import let_pass

pytestmark = pytest.mark.slow


def start_listening(node):
    """Start a node, and return a Deferred that fires once it would accept clients."""
    node.start()
    with node.reactor.program.running():
        return Deferred.fromCoroutine(node.node.listen_for_claims())


@pytest.mark.parametrize("one_way", [0.001, 0.2])
def test_emptied_node_is_claimed_before_it_accepts_clients(hosts, one_way):
    a, b = hosts.cluster("ab")
    for link in (a.ip, b.ip), (b.ip, a.ip):
        hosts.network.delays[link] = one_way
    # The starts fall into every part of the other node's backoff.
    for step in range(20):
        a.empty()
        let_pass(hosts, 3 + step * 0.07)
        listening = start_listening(a)
        hosts.until(lambda it=listening: it.called, "the wait ends")
        assert a.node.server.health.claim is not None, step


def test_node_that_loses_its_data_in_an_upgrade_is_claimed_by_older_peers(hosts):
    a = hosts.new("a")
    b = hosts.new("b", a)
    a.wire_version = b.wire_version = BASELINE_VERSION
    hosts.until_members(a.start(), b.start())
    a.empty().wire_version = WIRE_VERSION
    # The peer backs off, so the node has raised its wire version when they meet.
    let_pass(hosts, 3)
    listening = start_listening(a)
    hosts.until(lambda: listening.called, "the wait ends")
    assert a.node.gateway.store.version == WIRE_VERSION
    assert a.node.server.health.claim is not None
    b.logs("belongs to cluster")


@pytest.mark.parametrize("has_caller", [False, True])
def test_silent_callers_extend_the_wait_by_one_handshake_at_most(hosts, has_caller):
    node = hosts.new("a")
    listening = start_listening(node)
    began = hosts.world.now
    caller = hosts.new_reactor(hosts.new_ip())
    while not listening.called:
        if has_caller:
            with caller.program.running():
                caller.connectTCP(node.ip, 12000, ClientFactory.forProtocol(Protocol))
        let_pass(hosts, 0.25)
    expected = CLAIM_WAIT_SECONDS + (HELLO_SECONDS if has_caller else 0)
    assert expected <= hosts.world.now - began < expected + 0.5
    hosts.write(node, k="v")


def test_restarted_node_waits_only_until_its_first_write(hosts):
    node = hosts.new("a")
    for _ in range(3):
        assert not start_listening(node).called
        let_pass(hosts, 5)
    hosts.write(node, k="v")
    assert start_listening(node).called


def test_address_of_a_removed_member_can_be_reused_at_once(hosts):
    a, _, c = hosts.cluster()
    c.empty().join = ()
    hosts.change(a, "DELETE", "/nodes/c")
    c.start().logs("refused a")
    hosts.write(c, k="v")


@pytest.mark.parametrize(("is_silent", "lifts"), [(False, False), (True, True)])
def test_newcomer_lifts_only_the_claim_of_a_silent_cluster(hosts, is_silent, lifts):
    a, b = hosts.cluster("ab")
    a.empty().start().logs("refuses all requests")
    health = a.node.server.health
    # Each connection renews the claim.
    let_pass(hosts, 2 * CLAIM_SECONDS)
    b.kill()
    let_pass(hosts, CLAIM_SECONDS + 0.5 if is_silent else CLAIM_SECONDS - 1.5)
    assert health.claim is not None
    health.record_newcomer()
    assert (health.claim is None, health.is_excluded) == (lifts, not lifts)
