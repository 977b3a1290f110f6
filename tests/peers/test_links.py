"""Outgoing links to other servers: opening them, keeping them open, closing them."""

from itertools import pairwise
from random import Random
from typing import Any

import pytest
from attrs import evolve
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IResolutionReceiver
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.logger import LogLevel
from twisted.protocols import amp
from zope.interface.verify import verifyObject

from hraftd.common.releases import CURRENT, UNKNOWN
from hraftd.errors import OutdatedServer
from hraftd.interfaces import IFloorChecks, IPeers, RemoveServer
from hraftd.peers import hello, inbound
from hraftd.peers.arguments import MAX_PACKED
from hraftd.peers.boxes import MAX_FIRST_BOX
from hraftd.peers.hello import Versions
from hraftd.peers.link import (
    CONNECT_SECONDS,
    FIRST_PAUSE,
    HANDSHAKE_SECONDS,
    LONGEST_PAUSE,
    Link,
)
from hraftd.peers.links import NotConnected, PeerLinks, ProbeFailed
from hraftd.raft.configuration import Server
from hraftd.raft.messages import Call, RequestVoteResponse
from hraftd.server.monitoring.stats import PeerTraffic
from tests.peers import (
    CLUSTER,
    N2,
    N3,
    PeersTestCase,
    append,
    install,
    response_for,
    servers,
    vote,
)
from tests.peers.callers import Raw
from tests.tools.network import LOCALHOST
from tests.tools.peers import attach_links, build_links

#: The link to the servers, and a host that drops all packets.
LOOPBACK = LOCALHOST, LOCALHOST
SILENT = "192.0.2.9"


class LinksTestCase(PeersTestCase):
    """A server ``n1`` with links, and a server ``n2`` that listens."""

    def setUp(self) -> None:
        super().setUp()
        self.raft_server, self.factory = self.serve("n2", 12002)
        self.network.tcp.block((LOCALHOST, SILENT))

    def linked(self, **options: Any) -> PeerLinks:
        links = self.links(*servers(n1=12001, n2=12002), **options)
        assert self.logged() == ["connected to n2 at 127.0.0.1:12002"]
        return links

    def ask(self, links: PeerLinks, request: Any, to: str = "n2") -> Deferred[Any]:
        answer = links.call(Call(to, request))
        self.network.settle()
        return answer


class Impostor(Protocol):
    """A listener that is not a peer: it always sends the same reply."""

    data = b""

    def dataReceived(self, data: bytes) -> None:
        if self.data:
            self.transport.write(self.data)


def impostor(data: bytes = b"") -> Factory:
    """Return a factory of impostors that reply with ``data``."""
    protocol = type("Impostor", (Impostor,), {"data": data})
    return Factory.forProtocol(protocol)


def answer_box(**keys: bytes) -> bytes:
    named = {key.encode(): value for key, value in keys.items()}
    return amp.AmpBox({amp.ANSWER: b"1"} | named).serialize()


GOOD_HELLO = {
    "version": b"%d" % CURRENT.wire,
    "release": b"2.0.0",
    "oldest": b"1",
    "cluster": CLUSTER.encode(),
    "server": b"n2",
}


ADVICE = "upgrade it to 2.0.0 first, or stop all nodes and upgrade them together"


class VersionTests(LinksTestCase):
    def runs(self, release: str | None) -> None:
        """Make the servers name a release in their responses."""
        self.patch(inbound, "__version__", release)

    def test_version_of_a_peer_is_remembered_while_it_is_down(self) -> None:
        self.runs("2.0.0")
        links = self.linked()
        assert links.honours_leases("n2")
        self.reset(self.connection)
        self.network.settle()
        assert not links.honours_leases("n2")
        assert links.last_version("n2") == CURRENT._replace(release="2.0.0")
        assert links.last_version("n9") is UNKNOWN

    def test_older_release_is_refused_until_it_is_upgraded(self) -> None:
        [old] = servers(n2=12002)
        for release, name in ("1.4.0", "1.4.0"), (None, "older than 2.0.0"):
            self.runs(release)
            links = self.links(old)
            probe = links.probe(old)
            self.network.advance(5, step=0.1)
            reason = f"n2 runs hraftd {name}; {ADVICE}"
            assert str(self.failureResultOf(probe, OutdatedServer).value) == reason
            assert self.logged() == [f"no connection to n2: {reason}", reason]
            assert not links.is_linked("n2")
            self.runs("2.0.0")
            self.network.advance(2, step=0.1)
            assert self.logged() == ["connected to n2 at 127.0.0.1:12002"]

    def test_older_release_is_reported_with_its_instance(self) -> None:
        self.runs("1.4.0")
        self.factory.instance = "first"
        links, found = self.links(), []
        attach_links(links, on_unsupported=lambda *arguments: found.append(arguments))
        links.configure(CLUSTER, servers(n2=12002))
        self.network.advance(0.5, step=0.1)
        assert set(found) == {("n2", "first", f"n2 runs hraftd 1.4.0; {ADVICE}")}

    def test_excluded_instance_loses_its_connection_and_cannot_return(self) -> None:
        links = self.linked(instance="old")
        self.factory.exclude("n1", "old", "it is too old")
        self.network.advance(5, step=0.1)
        assert not links.is_linked("n2")
        assert self.logged().count("refused n1 at 127.0.0.1: it is too old") == 1
        assert self.links(*servers(n2=12002), instance="upgraded").is_linked("n2")

    def test_only_the_latest_exclusions_are_remembered(self) -> None:
        names = [f"m{number}" for number in range(inbound.MAX_REFUSALS)]
        for name in *names, names[0], "newest":
            self.factory.exclude(name, "old", "it is too old")
        assert set(self.factory.excluded) == {*names, "newest"} - {names[1]}

    def test_caller_with_an_older_wire_version_is_refused(self) -> None:
        links = self.links(*servers(n2=12002), versions=lambda: Versions(newest=5))
        assert not links.is_linked("n2")
        reason = f"n1 runs hraftd older than 2.0.0; {ADVICE}"
        assert f"refused n1 at 127.0.0.1: {reason}" in self.logged()

    def test_peer_with_exactly_the_required_version_is_linked_and_served(self) -> None:
        self.factory.versions = lambda: Versions(CURRENT.wire, CURRENT.wire)
        links = self.links(*servers(n2=12002), versions=self.factory.versions)
        self.assertNoResult(links.ask("n2", RemoveServer("n3"), 1))
        self.network.settle()
        assert self.raft_server.asked == [RemoveServer("n3")]

    def test_hello_leaves_out_the_flags_that_are_not_set(self) -> None:
        listener, links = Raw(), self.links()
        self.network.sites[N2] = Factory.forProtocol(lambda: listener)
        attach_links(links)
        links.configure(CLUSTER, servers(n2=12002))
        self.network.settle()
        [box] = amp.parseString(listener.received)
        assert not box.keys() & {b"accounts", b"unlisted"}

    def test_peers_that_lack_the_required_wire_version_are_refused(self) -> None:
        newer = CURRENT.wire + 1
        self.patch(hello, "RELEASES", {newer: "9.0.0"})
        reason = (
            f"is too old for this cluster, which requires wire version {newer}; it "
            f"supports only up to version {CURRENT.wire}, so upgrade it to hraftd "
            "9.0.0 or later"
        )
        links = self.links(*servers(n2=12002), versions=lambda: Versions(newer, newer))
        assert not links.is_linked("n2")
        assert self.logged() == [f"no connection to n2: n2 {reason}"]
        assert not self.network.open_connections
        self.factory.versions = lambda: Versions(newer, newer)
        assert not self.links(*servers(n2=12002)).is_linked("n2")
        assert f"refused n1 at 127.0.0.1: n1 {reason}" in self.logged()


class InstanceTests(LinksTestCase):
    """A process asks for a vote, and is not the one that the link leads to."""

    def setUp(self) -> None:
        super().setUp()
        self.factory.instance = "first"
        self.peer_links = self.linked()

    def other_instance(self) -> str | None:
        address = self.peer_links.other_instance_of("n2", "second")
        self.network.advance(1, step=0.1)
        return address

    def test_link_to_a_running_instance_is_kept(self) -> None:
        [connection] = self.network.open_connections
        assert self.other_instance() == self.other_instance() == "127.0.0.1:12002"
        assert self.network.open_connections == [connection]

    def test_link_that_has_outlived_its_instance_is_replaced(self) -> None:
        """The peer has restarted after a power cut, which closes no connection."""
        self.factory.instance = "second"
        assert self.other_instance() == "127.0.0.1:12002"
        assert self.other_instance() is None
        assert self.peer_links.is_linked("n2")


class CallTests(LinksTestCase):
    """Requests on an open link, and without one."""

    def test_peer_links_implement_the_ipeers_interface(self) -> None:
        for interface in IPeers, IFloorChecks:
            assert verifyObject(interface, build_links("n1", self.network.reactor))

    def test_rpcs_deliver_large_values_and_batches(self) -> None:
        """The values have 1 MiB, and the batches 8 MiB."""
        links = self.linked()
        large = b"x" * (1 << 20)
        for request in (vote(), append(), append(large), append(*[large] * 8)):
            answer = self.ask(links, request)
            assert self.raft_server.requests.pop() == request
            assert self.successResultOf(answer) == response_for(request)

    def test_out_of_order_responses_are_matched_to_their_rpcs(self) -> None:
        links = self.linked()
        self.raft_server.hold = True
        answers = [self.ask(links, vote(term=term)) for term in (1, 2, 3)]
        for number in (2, 0, 1):
            self.assertNoResult(answers[number])
            result = RequestVoteResponse(number + 10, vote_granted=False)
            self.raft_server.held[number].callback(result)
            self.network.settle()
            assert self.successResultOf(answers[number]) == result

    def test_rpc_to_an_unconfigured_server_or_to_self_fails(self) -> None:
        links = self.links()
        for to in ("n2", "n1"):
            failure = self.failureResultOf(links.call(Call(to, vote())), NotConnected)
            assert failure.check(ConnectionError)
            assert str(failure.value) == f"not connected to {to}"
            links.configure(CLUSTER, servers(n1=12001, n2=12002))

    def test_rpc_fails_immediately_if_the_handshake_has_not_completed(self) -> None:
        self.raft_server.admission = Deferred()
        links = self.links(*servers(n1=12001, n2=12002))
        self.failureResultOf(links.call(Call("n2", vote())), NotConnected)
        self.network.settle()
        self.failureResultOf(self.ask(links, vote()), NotConnected)
        self.raft_server.admission.callback(None)
        self.network.settle()
        self.successResultOf(self.ask(links, vote()))

    def test_oversized_request_fails_without_closing_the_link(self) -> None:
        links = self.linked()
        self.failureResultOf(self.ask(links, append(bytes(MAX_PACKED))), ValueError)
        self.failureResultOf(self.ask(links, vote(candidate_id="")), ValueError)
        gap = append(b"x")
        backwards = type(gap)(3, "n1", 7, 2, gap.entries * 2, 5)
        self.failureResultOf(self.ask(links, backwards), ValueError)
        self.successResultOf(self.ask(links, vote()))
        assert self.logged() == []

    def test_error_in_a_callback_does_not_harm_the_link(self) -> None:
        links = self.linked()
        answer = self.ask(links, vote()).addCallback(lambda _: 1 // 0)
        self.failureResultOf(answer, ZeroDivisionError)
        self.raft_server.hold = True
        answer = self.ask(links, vote()).addCallback(lambda _: 1 // 0)
        self.raft_server.held[0].callback(response_for(vote()))
        self.network.settle()
        self.failureResultOf(answer, ZeroDivisionError)
        self.raft_server.hold = False
        self.successResultOf(self.ask(links, vote()))


class TimeLimitTests(LinksTestCase):
    """A call that times out closes its connection."""

    def setUp(self) -> None:
        super().setUp()
        self.peer_links = self.linked()
        self.raft_server.hold = True

    def test_timeout_fails_all_rpcs_on_the_link_and_reconnects(self) -> None:
        """The timeout is two seconds."""
        connection = self.connection
        answers = [self.ask(self.peer_links, vote(term=term)) for term in (1, 2)]
        self.network.advance(1.9)
        late = self.ask(self.peer_links, append())
        for answer in [*answers, late]:
            self.assertNoResult(answer)
        self.network.advance(0.2)
        for answer in [*answers, late]:
            failure = self.failureResultOf(answer, NotConnected)
            assert "did not respond within 2.0 s" in str(failure.value)
        assert connection.client.aborts
        assert self.logged() == [
            "no connection to n2: the server at 127.0.0.1:12002 did not respond "
            "within 2.0 s",
            "connected to n2 at 127.0.0.1:12002",
        ]

    def test_entry_and_snapshot_rpcs_get_longer_timeouts(self) -> None:
        """That is ten seconds, and one more for every 8 KiB."""
        for request in (append(bytes(80 << 10)), install(bytes(80 << 10))):
            large = self.ask(self.peer_links, request)
            self.network.advance(19.9)
            self.assertNoResult(large)
            self.network.advance(0.3)
            self.failureResultOf(large, NotConnected)
            self.network.advance(1)

    def test_queued_rpcs_do_not_time_out_while_responses_keep_arriving(self) -> None:
        calls = [self.ask(self.peer_links, append(b"x")) for _ in range(3)]
        for call, held in zip(calls, list(self.raft_server.held), strict=True):
            self.network.advance(9)
            held.callback(response_for(append()))
            self.network.settle()
            self.successResultOf(call)

    def test_heartbeats_use_a_separate_connection(self) -> None:
        """If a heartbeat times out there, both connections are closed."""
        entries = self.ask(self.peer_links, append(b"x"))
        first, second = self.network.open_connections
        heartbeat = self.peer_links.call(Call("n2", append(), may_overtake=True))
        assert (bool(first.client.unread), bool(second.client.unread)) == (False, True)
        self.network.advance(2.2)
        self.failureResultOf(heartbeat, NotConnected)
        self.failureResultOf(entries, NotConnected)
        assert first.is_closed
        assert second.is_closed

    def test_completed_large_rpc_does_not_extend_the_timeout_of_the_next_rpc(
        self,
    ) -> None:
        answer = self.ask(self.peer_links, append(bytes(1 << 20)))
        self.raft_server.held[0].callback(response_for(append()))
        self.network.settle()
        self.successResultOf(answer)
        answer = self.ask(self.peer_links, vote())
        self.network.advance(2.1)
        self.failureResultOf(answer, NotConnected)

    def test_rpc_timeout_timer_stops_when_no_rpcs_are_pending(self) -> None:
        self.network.advance(2.1)
        assert self.timers == []
        answers = [self.ask(self.peer_links, vote()) for _ in range(3)]
        [timer] = self.timers
        for held in self.raft_server.held:
            held.callback(response_for(vote()))
        self.network.settle()
        assert self.timers == [timer]
        self.network.advance(2.1)
        assert self.timers == []
        self.raft_server.held.clear()
        answers += [self.ask(self.peer_links, vote()) for _ in range(3)]
        self.raft_server.held[0].callback(response_for(vote()))
        self.network.settle()
        self.end(self.peer_links)
        for answer in answers[:4]:
            self.successResultOf(answer)
        for answer in answers[4:]:
            self.failureResultOf(answer, NotConnected)
        assert self.timers == []


class ReconnectTests(LinksTestCase):
    def test_lost_connection_fails_its_rpcs_and_reconnects_promptly(self) -> None:
        links = self.linked()
        self.raft_server.hold = True
        answer = self.ask(links, vote())
        self.reset(self.connection)
        failure = self.failureResultOf(answer, NotConnected)
        assert "was lost" in str(failure.value)
        self.failureResultOf(links.call(Call("n2", vote())), NotConnected)
        self.network.advance(0.1)
        self.raft_server.hold = False
        self.successResultOf(self.ask(links, vote()))
        warned, informed = self.logged()
        assert warned.startswith("no connection to n2: the connection to the server at")
        assert informed == "connected to n2 at 127.0.0.1:12002"

    def test_backoff_is_skipped_for_a_server_that_turns_out_to_be_up(self) -> None:
        del self.network.sites[N2]
        links = self.links()
        connected: list[str] = []
        attach_links(links, on_connect=connected.append)
        links.configure(CLUSTER, servers(n2=12002))
        self.network.advance(20, step=0.1)
        self.network.sites[N2] = self.factory
        links.skip_backoff("stranger")
        links.skip_backoff("n2")
        self.network.settle()
        assert connected == ["n2"]

    def test_backoff_is_kept_after_a_connection_was_lost(self) -> None:
        """Two servers that drop each other's connections would never pause."""
        links = self.linked()
        self.reset(self.connection)
        links.skip_backoff("n2")
        self.network.settle()
        assert not links.is_linked("n2")

    def test_node_is_told_of_each_link_that_opens(self) -> None:
        links, connected = self.links(), []
        attach_links(links, on_connect=connected.append)
        links.configure(CLUSTER, servers(n2=12002, n3=12003))
        self.network.settle()
        assert connected == ["n2"]

    def test_server_reports_each_peer_that_connects(self) -> None:
        peers: list[str] = []
        self.factory.on_hello = peers.append
        self.linked()
        assert peers == ["n1"]

    def test_reconnect_backoff_grows_with_jitter(self) -> None:
        """The delay grows from 0.05 s to 1 s, and is shortened by up to half."""
        del self.network.sites[N2]
        self.links(*servers(n2=12002))
        self.network.advance(20, step=0.005)
        pauses = [
            after - before
            for before, after in zip(
                self.network.dialled, self.network.dialled[1:], strict=False
            )
        ]
        for number, pause in enumerate(pauses):
            longest = min(1.0, 0.05 * 2**number)
            assert longest / 2 <= pause <= longest + 0.0051
        # These later pauses all have the same upper limit, so only jitter varies them.
        assert len(set(pauses[6:])) > 5, "servers must not retry in lockstep"
        assert self.logged() == [
            "no connection to n2: no server is responding at 127.0.0.1:12002 "
            "(Connection refused)"
        ]

    def test_link_to_a_restarted_server_reconnects_and_resets_its_backoff(self) -> None:
        """It is linked within about a second."""
        links = self.linked()
        self.network.advance(2)
        for _ in range(2):
            del self.network.sites[N2]
            self.connection.protocol.transport.loseConnection()
            self.network.advance(30)
            self.network.sites[N2] = self.factory
            self.network.advance(1.1)
            self.successResultOf(self.ask(links, vote()))
            assert len(self.logged()) == 2
            self.network.advance(2)
        self.network.dialled.clear()
        self.connection.protocol.transport.loseConnection()
        self.network.advance(0.1)
        assert len(self.network.dialled) == 1

    def test_transfer_vote_request_reconnects_without_waiting_for_the_backoff(
        self,
    ) -> None:
        del self.network.sites[N2]
        links = self.links(*servers(n2=12002))
        self.network.advance(30)
        request = evolve(vote(), pre_vote=False, leadership_transfer=True)
        self.failureResultOf(self.ask(links, request), NotConnected)
        self.network.sites[N2] = self.factory
        self.failureResultOf(self.ask(links, vote()), NotConnected)
        self.successResultOf(self.ask(links, request))
        self.network.advance(2)
        assert len(self.network.open_connections) == 1
        # One line for the failure to connect, and one for the connection.
        assert len(self.logged()) == 2

    def test_only_the_latest_vote_request_waits_for_the_connection(self) -> None:
        self.raft_server.admission = Deferred()
        links = self.links(*servers(n2=12002))
        request = evolve(vote(), pre_vote=False, leadership_transfer=True)
        earlier, later = self.ask(links, request), self.ask(links, request)
        self.failureResultOf(earlier, NotConnected)
        self.assertNoResult(later)
        links.stopService()
        self.failureResultOf(later, NotConnected)
        self.failureResultOf(self.ask(links, request), NotConnected)

    def test_backoff_applies_if_a_peer_disconnects_after_every_handshake(self) -> None:
        self.linked()
        self.network.dialled.clear()
        for _ in range(200):
            for connection in self.network.open_connections:
                connection.protocol.transport.loseConnection()
            self.network.advance(0.05)
        assert len(self.network.dialled) < 30
        assert "12002 closed the connection" in self.logged()[0]

    def test_refused_link_is_logged_once_on_each_side_and_retried_until_accepted(
        self,
    ) -> None:
        self.raft_server.cluster_id = "cluster-2"
        links = self.links(*servers(n2=12002))
        self.network.advance(10)
        assert len(self.network.dialled) > 8
        assert self.logged() == [
            "refused n1 at 127.0.0.1: n2 is in cluster-2",
            "no connection to n2: the server at 127.0.0.1:12002 rejected the "
            "connection: n2 is in cluster-2",
        ]
        assert self.network.open_connections == []
        self.failureResultOf(self.ask(links, vote()), NotConnected)
        self.raft_server.cluster_id = CLUSTER
        self.network.advance(1.1)
        self.successResultOf(self.ask(links, vote()))

    def test_invalid_hello_response_is_rejected_and_the_link_is_retried(self) -> None:
        question = {amp.COMMAND: b"Hello", amp.ASK: b"1"}
        error = {
            amp.ERROR: b"1",
            amp.ERROR_CODE: b"UNHANDLED",
            amp.ERROR_DESCRIPTION: b"Unhandled Command: b'Hello'",
        }
        welcome = answer_box(**GOOD_HELLO)
        endless = b"".join(b"\x00\x02k%c\x01\x00" % n + bytes(256) for n in range(256))
        for data, reason in (
            (b"HTTP/1.1 400 Bad Request\r\n\r\n", "sent invalid AMP"),
            (endless, f"sent an AMP box larger than {MAX_FIRST_BOX} bytes"),
            (answer_box(), "sent an invalid response"),
            (answer_box(**GOOD_HELLO | {"version": b"x"}), "sent an invalid response"),
            (answer_box(**GOOD_HELLO | {"server": b"n3"}), "is n3, not n2"),
            (
                answer_box(**GOOD_HELLO | {"version": b"99", "oldest": b"98"}),
                "n1 speaks",
            ),
            (welcome + welcome, "responded to an unknown request"),
            ({amp.ANSWER: b"2"}, "responded to an unknown request"),
            ({amp.ERROR: b"1"}, "AMP box that is not a response"),
            ({}, "sent an AMP box that is not a response"),
            (question, "sent an AMP box that is not a response"),
            (error, "sent an invalid response"),
        ):
            if isinstance(data, dict):
                data = amp.AmpBox(data).serialize()
            self.network.sites[N2] = impostor(data)
            links = self.links(*servers(n2=12002))
            [line] = self.logged(LogLevel.warn, LogLevel.error, LogLevel.critical)
            assert reason in line, (reason, line)
            self.network.sites[N2] = self.factory
            self.network.advance(0.2)
            self.successResultOf(self.ask(links, vote()))
            assert len(self.network.open_connections) == 1
            links.stopService()
            self.network.settle()
            self.logged()

    def test_malformed_address_is_logged_like_any_other_failure(self) -> None:
        links = self.links(Server("n2", "nonsense"), Server("n3", "x:1:2"))
        self.network.advance(3)
        lines = self.logged()
        assert len(lines) == 2
        assert "invalid address 'nonsense'" in lines[0]
        stopped = links.stopService()
        self.successResultOf(stopped)


class ConfigureTests(LinksTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.other, _ = self.serve("n3", 12003)

    def test_adding_a_member_keeps_existing_connections(self) -> None:
        links = self.linked()
        connection = self.connection
        with_http = Server("n2", "127.0.0.1:12002", http="127.0.0.1:11002")
        links.configure(CLUSTER, [with_http, *servers(n1=12001, n3=12003)])
        self.network.settle()
        for name in ("n2", "n3"):
            self.successResultOf(self.ask(links, vote(), to=name))
        assert not connection.is_closed
        assert len(self.network.connections) == 2

    def test_removing_a_member_closes_its_link_and_fails_rpcs_to_it(self) -> None:
        links = self.linked()
        links.configure(CLUSTER, servers(n1=12001, n2=12002, n3=12003))
        self.network.settle()
        self.logged()
        self.raft_server.hold = True
        answer = self.ask(links, vote())
        links.configure(CLUSTER, servers(n1=12001, n3=12003))
        failure = self.failureResultOf(answer, NotConnected)
        assert str(failure.value) == "the connection to n2 is closed"
        self.failureResultOf(self.ask(links, vote()), NotConnected)
        self.successResultOf(self.ask(links, vote(), to="n3"))
        self.network.advance(3)
        assert len(self.network.open_connections) == 1
        assert len(self.network.connections) == 2
        assert self.logged() == [], "the close was deliberate"

    def test_link_is_reopened_when_the_address_or_cluster_changes(self) -> None:
        links = self.linked()
        moved, _ = self.serve("n2", 12012)
        for moved.cluster_id in (CLUSTER, "cluster-2"):
            links.configure(moved.cluster_id, servers(n1=12001, n2=12012))
            self.network.settle()
            self.successResultOf(self.ask(links, vote()))
        assert moved.requests == [vote(), vote()]
        assert self.raft_server.requests == []
        assert len(self.network.open_connections) == 1

    def test_configured_links_do_not_connect_until_the_service_starts(
        self,
    ) -> None:
        links = build_links("n1", self.network.reactor)
        links.configure(CLUSTER, servers(n2=12002))
        links.configure(CLUSTER, servers(n3=12003))
        self.network.settle()
        assert self.network.connections == []
        links.startService()
        self.network.settle()
        self.successResultOf(self.ask(links, vote(), to="n3"))
        assert len(self.network.connections) == 1

    def test_removing_a_member_while_connecting_leaks_no_socket_or_timer(self) -> None:
        del self.network.sites[N3]
        links = self.links(*servers(n3=12003))
        self.network.tcp.block(LOOPBACK)
        links.configure(CLUSTER, servers(n2=12002, n3=12003))
        self.network.settle()
        self.logged()
        links.configure(CLUSTER, ())
        self.network.tcp.unblock(LOOPBACK)
        self.network.advance(3)
        assert self.network.connections == []
        assert self.timers == []
        assert self.logged() == []

    def test_errback_of_a_failed_rpc_can_reconfigure_the_links(self) -> None:
        links = self.linked()
        self.raft_server.hold = True
        seen: list[str] = []

        def again(failure: Any) -> None:
            failure.trap(NotConnected)
            links.call(Call("n2", vote())).addErrback(
                lambda second: seen.append(second.getErrorMessage())
            )
            links.configure(CLUSTER, servers(n1=12001, n3=12003))

        self.ask(links, vote()).addErrback(again)
        links.configure(CLUSTER, servers(n1=12001))
        self.network.settle()
        assert seen == ["not connected to n2"]
        self.successResultOf(self.ask(links, vote(), to="n3"))


class StopTests(LinksTestCase):
    """Stopping is prompt and leaves nothing behind."""

    def assert_stops(self, links: PeerLinks) -> None:
        self.end(links)
        sockets = self.network.reactor.program.endpoints.values()
        assert not any(each.remote[0] for each in sockets), "only ports are left"
        self.network.dialled.clear()
        self.network.advance(3)
        assert self.network.dialled == []
        assert self.timers == []
        assert self.logged() == []

    def test_stopping_fails_pending_rpcs_and_aborts_the_connection(self) -> None:
        links = self.linked()
        self.raft_server.hold = True
        answer = self.ask(links, append(b"x"))
        for_entries, for_heartbeats = self.network.open_connections
        stopped = links.stopService()
        self.failureResultOf(answer, NotConnected)
        self.assertNoResult(stopped)
        self.network.settle()
        assert for_entries.client.aborts
        assert for_heartbeats.client.aborts
        self.successResultOf(stopped)
        self.failureResultOf(self.ask(links, vote()), NotConnected)
        self.assert_stops(links)
        self.raft_server.hold = False
        links.startService()
        self.network.settle()
        self.successResultOf(self.ask(links, vote()))

    def test_stopping_cancels_connection_attempts_handshakes_and_backoff_timers(
        self,
    ) -> None:
        self.raft_server.admission = Deferred()
        silent, undecided, nobody = f"{SILENT}:12002", N2, N3
        for address in (silent, undecided, nobody):
            links = self.links(Server("n2", address))
            self.logged()
            self.assert_stops(links)

    def test_stopping_waits_for_links_that_are_still_closing(self) -> None:
        links = self.linked()
        links.configure(CLUSTER, ())
        stopped = links.stopService()
        self.assertNoResult(stopped)
        self.network.settle()
        self.successResultOf(stopped)

    def test_stopping_fails_a_pending_probe(self) -> None:
        links = self.linked()
        probe = links.probe(Server("n3", f"{SILENT}:12003"))
        self.network.settle()
        self.assertNoResult(probe)
        stopped = links.stopService()
        self.failureResultOf(probe, ProbeFailed)
        self.network.settle()
        self.successResultOf(stopped)


class ProbeTests(LinksTestCase):
    """Probes check whether an address has a server that would accept us as a peer."""

    def setUp(self) -> None:
        super().setUp()
        self.peer_links = self.linked()
        self.newcomer, _ = self.serve("n3", 12003)

    def test_cancelled_probe_fails_with_cancelled_error(self) -> None:
        probe = self.probe("n4", f"{SILENT}:12004")
        probe.cancel()
        self.failureResultOf(probe, CancelledError)

    def probe(self, server_id: str = "n3", raft: str = "127.0.0.1:12003") -> Any:
        probe = self.peer_links.probe(Server(server_id, raft))
        self.network.settle()
        return probe

    def sentence(self, probe: Any) -> str:
        return str(self.failureResultOf(probe, ProbeFailed).value)

    def test_probe_reports_an_unreachable_or_unexpected_server(self) -> None:
        self.serve("n1", 12001)
        stranger, _ = self.serve("n5", 12005)
        stranger.cluster_id = "cluster-2"
        for server_id, raft, sentence in (
            (
                "n4",
                "127.0.0.1:12003",
                "at 127.0.0.1:12003 rejected the connection: the peer expected to "
                "reach n4",
            ),
            (
                "n5",
                "127.0.0.1:12005",
                "at 127.0.0.1:12005 rejected the connection: n5 is in cluster-2",
            ),
            ("n1", "127.0.0.1:12001", "cannot accept a peer that has the same id"),
            ("n3", "127.0.0.1:1", "responding at 127.0.0.1:1 (Connection refused)"),
            ("n3", "[::1:2", "invalid address '[::1:2'"),
        ):
            assert sentence in self.sentence(self.probe(server_id, raft))
        self.peer_links = self.links()
        sentence = self.sentence(self.probe())
        assert sentence == "n1 does not belong to a cluster yet"

    def test_successful_probe_leaves_the_links_unchanged(self) -> None:
        timers = len(self.timers)
        assert self.successResultOf(self.probe()) is None
        self.network.settle()
        assert len(self.timers) == timers
        assert len(self.network.open_connections) == 1
        assert self.newcomer.requests == []
        self.failureResultOf(self.ask(self.peer_links, vote(), to="n3"), NotConnected)
        self.successResultOf(self.ask(self.peer_links, vote()))
        assert self.logged() == []

    def test_probe_of_a_silent_server_times_out_within_three_seconds(self) -> None:
        unreachable, mute, undecided = f"{SILENT}:12003", "127.0.0.1:12004", N3
        self.network.sites[mute] = impostor()
        self.newcomer.admission = Deferred()
        self.network.reactor.resolveHostName = lambda *_: None
        for address, seconds in (
            (unreachable, CONNECT_SECONDS),
            (mute, HANDSHAKE_SECONDS),
            (undecided, HANDSHAKE_SECONDS),
            ("hanging-lookup.example:12003", 3),
        ):
            probe = self.probe(raft=address)
            self.network.advance(seconds - 0.1)
            self.assertNoResult(probe)
            self.network.advance(0.2)
            assert "respond" in self.sentence(probe)
            assert self.logged(LogLevel.warn) == []
            assert len(self.network.open_connections) == 1
        self.successResultOf(self.ask(self.peer_links, vote()))


class NameTests(LinksTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.receivers: list[Any] = []

        class Resolver:
            @staticmethod
            def resolveHostName(receiver: Any, name: str, portNumber: int) -> None:
                assert verifyObject(IResolutionReceiver, receiver)
                self.receivers.append((receiver, portNumber))

        self.network.reactor.installNameResolver(Resolver())
        self.peer_links = self.links(Server("n2", "node2.example:12002"))

    def resolve(self, *hosts: str) -> None:
        receiver, port = self.receivers.pop()
        for host in hosts:
            kind = IPv6Address if ":" in host else IPv4Address
            receiver.addressResolved(kind("TCP", host, port))
        receiver.resolutionComplete()
        self.network.settle()

    def test_unresolvable_host_name_is_logged_and_retried(self) -> None:
        self.resolve()
        assert self.logged() == [
            "no connection to n2: no server is responding at node2.example:12002 "
            "(the host name cannot "
            "be resolved)"
        ]
        self.network.advance(0.1)
        self.resolve("127.0.0.1")
        self.successResultOf(self.ask(self.peer_links, vote()))

    def test_hanging_resolver_is_retried_without_exhausting_threads(self) -> None:
        self.network.advance(60)
        assert 5 <= len(self.receivers) <= 7
        assert len(self.logged()) == 1


@pytest.mark.parametrize("seconds", [0.6, 5.0])
def test_time_of_a_failed_attempt_counts_towards_the_backoff(seconds: float) -> None:
    """A node that starts without its data waits only that long for its cluster."""
    clock, dialled = Clock(), []

    def dial(_: Server) -> Deferred[Any]:
        dialled.append(clock.seconds())
        return Deferred().addTimeout(seconds, clock)

    link = Link(
        Server("n2", N2),
        dial,
        clock,
        Random(1),
        wants_tls=False,
        on_connect=bool,
        before_call=max,
        traffic=PeerTraffic(),
    )
    link.startService()
    while len(dialled) < 10:
        clock.advance(clock.getDelayedCalls()[0].getTime() - clock.seconds())
    first, *_, last = [after - before for before, after in pairwise(dialled)]
    assert last == pytest.approx(max(LONGEST_PAUSE, seconds + FIRST_PAUSE))
    assert first <= seconds + FIRST_PAUSE
