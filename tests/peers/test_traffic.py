"""The links count each peer's bytes, failures and round trips."""

from twisted.internet.defer import Deferred

from hraftd.raft.messages import Call
from hraftd.server.monitoring.stats import PeerTraffic
from tests.peers import PeersTestCase, append, response_for, servers

MEMBERS = servers(n1=12001, n2=12002)


class TrafficTests(PeersTestCase):
    def test_both_ends_count_the_same_bytes(self) -> None:
        theirs, size = PeerTraffic(), 50_000
        self.serve(traffic_of={"n1": theirs}.get)
        links = self.links(*MEMBERS)
        welcome = theirs.sent_bytes
        links.call(Call("n2", append(b"x" * size)))
        self.network.settle()
        ours = links.traffic_of("n2")
        assert size < ours.sent_bytes == theirs.received_bytes < 2 * size
        # The second connection is for heartbeats.
        assert 0 < ours.received_bytes == theirs.sent_bytes - 2 * welcome
        assert (ours.failures, sum(ours.round_trips.counts)) == (0, 0)

    def test_failures_grow_for_as_long_as_a_peer_is_down(self) -> None:
        links = self.links(*MEMBERS)
        for _ in range(3):
            before = links.traffic_of("n2").failures
            self.network.settle(1)
            assert links.traffic_of("n2").failures > before
        self.serve()
        self.network.settle(1)
        before = links.traffic_of("n2").failures
        self.network.settle(1, 1)
        assert links.traffic_of("n2").failures == before

    def test_heartbeat_is_timed(self) -> None:
        server, _ = self.serve()
        links, response, heartbeat = self.links(*MEMBERS), Deferred(), append()
        server.respond = lambda _: response
        links.call(Call("n2", heartbeat, may_overtake=True))
        self.network.settle(0, 0.25)
        response.callback(response_for(heartbeat))
        self.network.settle()
        round_trips = links.traffic_of("n2").round_trips
        assert (sum(round_trips.counts), round_trips.total) == (1, 0.25)

    def test_counters_of_a_stranger_go_with_its_connection(self) -> None:
        links = self.links()
        held = links.traffic_of("stranger")
        held.sent_bytes = 1
        assert links.traffic_of("stranger") is held
        del held
        assert links.traffic_of("stranger").sent_bytes == 0
