"""A connection is used only if it leads to the voter whose name it has."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred, succeed

from hraftd.interfaces import TermStart
from hraftd.peers.floor_checks import OldDirectory, check_floor
from hraftd.peers.hello import FloorsResponse
from hraftd.peers.outbound import NotConnected
from hraftd.raft.configuration import Server
from hraftd.raft.errors import ProtocolViolation
from hraftd.raft.messages import NO_POSITION, AppendEntries, Position
from tests.peers import CLUSTER, N2, FakeServer, PeersTestCase
from tests.server.groups import cluster, stored_cluster, unconnected
from tests.tools.servers import member

FLOOR = Position(1, 1)
OURS, THEIRS = TermStart(1, 1, 0, nonce=1), TermStart(1, 1, 0, nonce=2)


def voter(floor: Position):
    """Return server ``a``, which knows this floor of ``b``."""
    server, _ = unconnected(stored_cluster("abc"))
    server.voter_floors.receive({"b": floor}, 1, [OURS])
    return server


@pytest.mark.parametrize(
    ("leader_term", "floor", "response", "error"),
    [
        (0, NO_POSITION, None, None),
        (0, FLOOR, FloorsResponse(True, (OURS,)), None),
        (0, FLOOR, FloorsResponse(False, (OURS,)), OldDirectory),
        (0, FLOOR, FloorsResponse(True, (THEIRS,)), NotConnected),
        # A leader always passes its floors on, even to a member that has none.
        (1, NO_POSITION, FloorsResponse(False), None),
    ],
)
def test_connection_is_closed_if_the_peer_lacks_its_floor_or_has_another_history(
    leader_term, floor, response, error
):
    peer, outcomes = Mock(**{"check_floor.return_value": succeed(response)}), []
    check = check_floor(peer, member("b"), voter(floor).voter_floors, leader_term)
    Deferred.fromCoroutine(check).addErrback(lambda it: it.type).addBoth(
        outcomes.append
    )
    assert outcomes == [error or peer]
    assert peer.check_floor.called == (response is not None)
    assert peer.end.called == (error is not None)


@pytest.mark.parametrize(
    ("http", "has_unstarted_voters", "has_floor"),
    [("b:1", True, True), ("", True, False), ("", False, True)],
)
def test_voter_gets_no_floor_while_an_empty_node_may_take_its_place(
    http, has_unstarted_voters, has_floor
):
    leader = cluster(
        "ab",
        member=lambda name: evolve(member(name), http=http if name == "b" else "a:1"),
    ).leader()
    leader.consensus.has_unstarted_voters = has_unstarted_voters
    leader.voter_floors.raiser.connecting("b")
    assert (leader.voter_floors.required_of("b") != NO_POSITION) == has_floor


def test_server_that_has_always_led_alone_refuses_another_leader():
    server = cluster("a").leader()
    with pytest.raises(ProtocolViolation, match="from when a was the only voter"):
        server.voter_floors.receive({}, server.status().term)


class ProbeTests(PeersTestCase):
    """The links of a server probe an address at which ``b`` or a newcomer listens."""

    def probe(self, server, name):
        peer, _ = self.serve(name)
        peer.voter_floors = SimpleNamespace(
            receive=lambda *_: False, lineage=SimpleNamespace(starts_to_send=tuple)
        )
        links = self.links()
        links.enforce_floors(server.voter_floors)
        links.configure(CLUSTER, ())
        probe = links.probe(Server(name, N2))
        self.network.settle()
        return probe

    def test_old_directory_is_told_to_remove_its_member_only_if_there_is_a_leader(self):
        server = voter(FLOOR)
        for advice in ("hraftd status", "hraftd remove b"):
            refusal = self.failureResultOf(self.probe(server, "b"), OldDirectory)
            assert advice in refusal.getErrorMessage()
            server.consensus.handle(AppendEntries(1, "c", 1, 1, (), 1))

    def test_only_a_newcomer_is_told_that_it_is_not_listed(self):
        admit = Mock(side_effect=lambda *_, **__: succeed(None))
        self.patch(FakeServer, "admit", admit)
        for name, is_listed in ("b", True), ("newcomer", False):
            self.successResultOf(self.probe(voter(NO_POSITION), name))
            assert admit.call_args.kwargs == {"is_listed": is_listed}
