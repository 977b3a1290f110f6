"""A bad node or IP address costs the client one delay, not one for every call."""

import gc
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import gatherResults
from twisted.logger import capturedLogs

from hraftd.client import Absent, Client, Set, Unavailable
from hraftd.client.failover.probes import RELAXED_INTERVAL
from hraftd.client.transport.suspects import MAX_ADDRESSES, IpAddresses, Peer
from tests.client import (
    HEAD,
    HEAD_TIMEOUT,
    RENEWED,
    SILENT,
    A,
    B,
    C,
    FakeNode,
    FakeResponse,
    World,
    busy,
    chunk,
    done,
    found,
)
from tests.client.scripts import FORWARDED, follower_of
from tests.tools.network import LOCALHOST

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

pytestmark = pytest.mark.usefixtures("both_transports")


def write_at_once(world: World) -> int:
    """Write, and fail unless the result arrives without any time passing."""
    writing = world.client.set("k", "v")
    world.pass_time()
    return world.result_of(writing, 0)


@pytest.fixture
def detour() -> World:
    """Return a world in which a write has found that the leader, C, is silent."""
    world = World(A)
    world.network.sites[C] = world[C]
    world[A].otherwise = follower_of(C)
    assert world.result_of(world.client.set("k", "v"), HEAD_TIMEOUT + 0.1) == FORWARDED
    # The next redirect starts a probe.
    assert write_at_once(world) == FORWARDED
    return world


@pytest.mark.medium
def test_unreachable_leader_delays_only_the_first_write(detour: World) -> None:
    detour[A].asked.clear()
    writes = 60
    for _ in range(writes):
        assert write_at_once(detour) == FORWARDED
        detour.pass_time(1)
    assert len(detour[C].asked) == 1
    # Only the writes that start a probe need a redirect first.
    assert detour[C].probes <= writes / RELAXED_INTERVAL + 1
    assert len(detour[A].asked) <= writes + detour[C].probes


@pytest.mark.parametrize("leader", [B, C], ids=["new leader", "same leader"])
def test_detour_ends_once_the_leader_is_reachable(detour: World, leader: str) -> None:
    detour.network.sites[leader] = detour[leader]
    detour[leader].otherwise = done(6)
    detour[A].otherwise = follower_of(leader)
    detour.pass_time(RELAXED_INTERVAL + 0.1)
    write_at_once(detour)
    assert write_at_once(detour) == 6


@pytest.mark.parametrize(("status", "is_back"), [(403, True), (500, False)])
def test_detour_outlasts_a_probe_that_gets_a_server_error(
    detour: World, status: int, is_back: bool
) -> None:
    detour[C].otherwise = done(6)
    detour[C].open[-1].say(FakeResponse(status, b"from a proxy"))
    detour.pass_time()
    assert write_at_once(detour) == (6 if is_back else FORWARDED)


@pytest.mark.medium
def test_unanswered_probe_logs_no_error(detour: World) -> None:
    with capturedLogs() as events:
        detour.until(lambda: not detour[C].open)
        gc.collect()
    assert [event for event in events if "log_failure" in event] == []


def test_detour_applies_only_to_writes(detour: World) -> None:
    detour[A].script.append(found("k", "v", FORWARDED))
    assert detour.result_of(detour.client.get("k")).value == "v"
    assert "forward" not in detour[A].asked[-1].target


def test_first_write_is_forwarded_within_even_a_short_timeout() -> None:
    world = World(A, timeout=0.5)
    world.network.sites[C] = world[C]
    world[A].otherwise = follower_of(C)
    assert world.result_of(world.client.set("k", "v")) == FORWARDED


def test_idle_client_sends_no_probes(detour: World) -> None:
    detour.pass_time(100, step=1)
    assert detour[C].probes == 1, "only the probe that the fixture started"
    assert not detour[C].open


def test_closing_the_client_ends_its_probes(detour: World) -> None:
    assert detour[C].open
    detour.result_of(detour.client.close())
    assert not detour[C].open


def test_hung_node_is_not_tried_again_during_an_election() -> None:
    world = World(A, B, C)
    world[B].otherwise = world[C].otherwise = busy(0)
    writing = world.client.set("k", "v")
    world.pass_time(8)
    world[B].otherwise = done(3)
    assert world.result_of(writing, HEAD_TIMEOUT + 0.1) == 3
    assert len(world[A].asked) == 1


def test_suspect_is_used_again_when_the_other_nodes_cannot_help() -> None:
    world = World(A, B)
    world[B].otherwise = done(1)
    world.result_of(world.client.set("k", "v"))
    world[B].otherwise = busy(0)
    with pytest.raises(Unavailable, match=f"{A}: no response within 1 seconds"):
        world.result_of(world.client.set("k", "v", timeout=1))
    world[A].otherwise = done(2)
    assert world.result_of(world.client.set("k", "v"), 2) == 2


@pytest.mark.medium
def test_records_of_former_leaders_are_bounded() -> None:
    world = World(A)
    for port in range(1, 2 * MAX_ADDRESSES):
        world[A].otherwise = follower_of(f"gone:{port}")
        world.result_of(world.client.remove("node3"))
    session = world.client._session
    assert len(session.endpoints.suspects) == MAX_ADDRESSES
    assert len(session.connections._ips) == MAX_ADDRESSES


def test_call_that_has_waited_uses_what_other_calls_have_found_out() -> None:
    world = World(A, B, C)
    world[A].script.extend([SILENT, busy(0)])
    world[B].script.append(busy(0))
    world[B].otherwise, world[C].otherwise = SILENT, done(1)
    waiting = world.client.set("k", "v")
    world.pass_time(0.1)
    assert world.result_of(world.client.set("k", "v"), 0.1) == 1
    assert world.result_of(waiting, HEAD_TIMEOUT) == 1


class OneName(World):
    """A world whose client knows one host name, with a node at each IP address."""

    def __init__(self, count: int, *, rotates: bool = False) -> None:
        super().__init__(A)
        self._ips = [f"192.0.2.{number}" for number in range(1, count + 1)]
        self._rotates = rotates
        self.nodes = {f"{ip}:1": FakeNode(f"{ip}:1") for ip in self._ips}
        self.network.sites.update(self.nodes)
        reactor = self.network.reactor
        reactor.installNameResolver(self)
        if self.transport == "treq":
            # The client uses treq on a reactor that cannot wait for sockets.
            self.clock.nameResolver, self.clock.connectTCP = self, reactor.connectTCP
            reactor = self.clock
        self.client = Client("nodes:1", reactor=reactor)

    def resolveHostName(self, receiver: Any, name: str, port: int) -> None:
        for ip in self._ips:
            receiver.addressResolved(IPv4Address("TCP", ip, port))
        if self._rotates:
            self._ips.append(self._ips.pop(0))
        receiver.resolutionComplete()

    def writes(self, count: int) -> Deferred[list[int]]:
        return gatherResults([self.client.set("k", "v") for _ in range(count)])


@pytest.mark.medium
@pytest.mark.parametrize("rotates", [False, True], ids=["fixed", "round robin"])
@pytest.mark.parametrize("calls", [1, 2, 3, 4])
def test_concurrent_calls_all_leave_a_hung_ip_address(
    calls: int, rotates: bool
) -> None:
    world = OneName(2, rotates=rotates)
    hung, healthy = world.nodes.values()
    healthy.otherwise = done(1)
    assert world.result_of(world.writes(calls), HEAD_TIMEOUT + 0.2) == [1] * calls
    hung.asked.clear()
    # These need new connections.
    assert world.result_of(world.writes(10), 0.01) == [1] * 10
    assert not hung.asked


def test_ip_address_that_hangs_on_a_reused_connection_is_left() -> None:
    world = OneName(2)
    first, second = world.nodes.values()
    first.otherwise, second.otherwise = done(1), done(2)
    assert world.result_of(world.writes(2)) == [1, 1]
    first.otherwise = SILENT
    assert world.result_of(world.writes(1), HEAD_TIMEOUT + 0.2) == [2]


def test_renewal_leaves_time_for_another_ip_address() -> None:
    """A lock with a short TTL has less time than an attempt normally gets."""
    world = OneName(2)
    first, second = world.nodes.values()
    first.otherwise, second.otherwise = done(1), RENEWED
    assert world.result_of(world.writes(1)) == [1]
    first.otherwise = SILENT
    renewal = world.client._renew(Absent("k"), Set("k", "v"), timeout=0.6)
    assert world.result_of(renewal, 0.6).succeeded


def test_renewal_with_time_to_spare_leaves_a_frozen_node_like_any_other_call() -> None:
    world = World(A, B)
    world[B].otherwise = RENEWED
    renewal = world.client._renew(Absent("k"), Set("k", "v"), timeout=60)
    assert world.result_of(renewal, HEAD_TIMEOUT + 0.2).succeeded


def test_ip_address_that_answers_only_probes_is_not_tried_first_again() -> None:
    """A leader that is cut off from its cluster behaves like this."""
    world = OneName(2)
    cut_off, healthy = world.nodes.values()
    cut_off.otherwise = lambda asked: SILENT if asked.method == "PUT" else done(1)
    healthy.otherwise = done(2)
    assert world.result_of(world.writes(1), HEAD_TIMEOUT + 0.2) == [2]
    world.pass_time(1)
    assert world.result_of(world.writes(10), 0.01) == [2] * 10


def test_ip_address_that_drops_packets_delays_only_the_first_connection() -> None:
    world = OneName(2)
    _, healthy = world.nodes.values()
    world.network.tcp.block((LOCALHOST, "192.0.2.1"))
    healthy.otherwise = done(1)
    # The next IP address is tried in parallel after 0.1 s.
    world.result_of(world.writes(1), 0.2)
    assert world.result_of(world.writes(10), 0.01) == [1] * 10


def test_hung_ip_address_is_avoided_during_an_election_until_it_responds() -> None:
    world = OneName(3)
    hung, *others = world.nodes.values()
    for node in others:
        node.otherwise = busy(0)
    writing = world.writes(1)
    world.pass_time(5)
    assert len(hung.asked) == 1
    assert all(node.asked for node in others)
    hung.otherwise = done(1)
    assert world.result_of(writing, 3) == [1]


@pytest.mark.parametrize("stream", [HEAD, HEAD + chunk(b"")], ids=["silent", "ended"])
def test_watch_moves_to_the_next_ip_address(stream: bytes) -> None:
    world = OneName(2)
    first, second = world.nodes.values()
    first.otherwise, second.otherwise = stream, HEAD
    waiting = world.client.watch(after=0).__anext__()
    world.until(lambda: bool(second.asked))
    assert len(first.asked) == 1
    waiting.addErrback(lambda _: None).cancel()


def connected_to(known: IpAddresses, *ips: str) -> Peer:
    """Return a peer that has connected to the first of a name's IP addresses."""
    peer = Peer(known)
    peer.rank(ips)
    peer.connected(ips[0], ())
    return peer


@pytest.mark.parametrize(("status", "best"), [(404, "a"), (409, "b"), (500, "b")])
def test_ip_address_that_responds_is_left_only_if_it_cannot_serve(
    status: int, best: str
) -> None:
    known = IpAddresses()
    connected_to(known, "a", "b").record_response(status)
    assert Peer(known).rank(["a", "b"])[0][0] == best


def test_only_a_current_ip_address_with_an_alternative_is_blamed() -> None:
    known = IpAddresses()
    only = connected_to(known, "a")
    only.record_response(500)
    only.record_failure()
    assert known == IpAddresses()
    connected_to(known, "a", "b").record_failure()
    unconnected = Peer(known)
    unconnected.rank(["b", "c"])
    unconnected.record_failure()
    assert not known.suspects
