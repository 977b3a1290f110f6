"""Links between nodes that can be cut or slowed down."""

import os
import threading
from typing import TYPE_CHECKING
from unittest.mock import Mock

from attrs import evolve
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.lab.node.fault_injection import SLOW_SECONDS, Wires
from hraftd.lab.node.instrumentation import Instrumentation, _RoundTripTimes
from hraftd.lab.node.reports import Reports
from hraftd.lab.states import WireState
from hraftd.raft.ready import Timing
from hraftd.server.timers import TICK
from tests.tools.servers import ServerGroup, set_command
from tests.tools.virtual_cluster import VirtualCluster

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


class TestWires(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.wires = Wires(self.clock)
        self.sent = 0

    def carry(self, answer: Deferred[str] | None = None) -> Deferred[str]:
        """Send a request whose response is ``answer``, or is immediate by default."""

        def send() -> Deferred[str]:
            self.sent += 1
            return succeed("yes") if answer is None else answer

        return self.wires.send_request("b", send, 2.0, ConnectionError("silence"))

    def test_healthy_link_adds_no_delay(self) -> None:
        assert self.successResultOf(self.carry()) == "yes"

    def test_slow_link_adds_the_same_delay_in_both_directions(self) -> None:
        self.wires.change("b", WireState.SLOW)
        answer = self.carry()
        self.assertNoResult(answer)
        assert self.sent == 0
        self.clock.advance(SLOW_SECONDS)
        assert self.sent == 1
        self.assertNoResult(answer)
        self.clock.advance(SLOW_SECONDS)
        assert self.successResultOf(answer) == "yes"

    def test_partitioned_link_sends_nothing_and_requests_time_out(self) -> None:
        self.wires.change("b", WireState.CUT)
        answer = self.carry()
        self.clock.advance(1.9)
        self.assertNoResult(answer)
        assert self.wires.appears_connected("b")
        self.clock.advance(0.2)
        self.failureResultOf(answer, ConnectionError)
        assert self.sent == 0
        assert not self.wires.appears_connected("b")

    def test_cutting_a_link_drops_the_response_in_flight(self) -> None:
        """Once the link is restored, the sender may retry."""
        coming: Deferred[str] = Deferred()
        answer = self.carry(coming)
        self.wires.change("b", WireState.CUT)
        coming.callback("yes")
        self.assertNoResult(answer)
        self.wires.change("b", WireState.HEALTHY)
        self.failureResultOf(answer, ConnectionError)
        assert self.successResultOf(self.carry()) == "yes"
        assert self.clock.getDelayedCalls() == []


def test_link_can_be_cut_before_the_node_has_finished_starting() -> None:
    """A restarted node is told immediately which links are cut."""

    class Reactor(Clock):
        def callFromThread(self, change: Callable[..., object], *what: object) -> None:
            change(*what)

    bench = Instrumentation(Reports(2))
    parent = threading.Thread(target=bench.apply_change, args=["b", "cut"], daemon=True)
    parent.start()
    wires = bench.connect(Reactor())
    parent.join(60)
    assert wires["b"] is WireState.CUT


def test_node_does_not_block_if_its_parent_process_stops_reading_reports() -> None:
    out, into = os.pipe()
    reports = Reports(into)

    def tell() -> None:
        for _ in range(20_000):
            reports.send("state", tail="x" * 100)

    node = threading.Thread(target=tell, daemon=True)
    node.start()
    node.join(60)
    assert not node.is_alive()
    os.close(out)


def test_round_trip_times_are_corrected_for_slow_motion() -> None:
    """Otherwise every leader in slow motion would ask for a longer election timeout."""
    clock, bench = Clock(), Instrumentation(Mock(Reports))
    bench.connect(clock).slowdown = 20
    round_trips = _RoundTripTimes(bench, Mock(), clock)
    assert round_trips.round_trip("b") is None
    response = round_trips.measure("b", Deferred())
    clock.advance(2.0)
    response.callback(None)
    assert round_trips.round_trip("b") == 0.1


def test_instrumented_server_leads_and_reports_it(tmp_path: Path) -> None:
    reports = Mock(Reports)
    bench = Instrumentation(reports)

    class Instrumented(VirtualCluster):
        def _run(self, settings, reactor, system) -> None:
            bench.connect(reactor)
            new_server = bench.system().new_server
            super()._run(settings, reactor, evolve(system, new_server=new_server))

    cluster = Instrumented(tmp_path, "a")
    cluster.boot()
    cluster.kill("a")
    assert "leader" in [it.kwargs["role"] for it in reports.send.call_args_list]


def test_state_counts_down_to_the_handover_while_a_disk_hangs() -> None:
    group, reports = ServerGroup(), Mock(Reports)
    leader = group.first("a")
    bench = Instrumentation(reports)
    bench.connect(Clock()).slowdown = 2
    bench.watch(leader)

    def ticks_to_handover() -> float | None:
        bench.report_state()
        milliseconds = reports.send.call_args.kwargs["handover"]
        return milliseconds and round(milliseconds / (2 * 1000 * TICK))

    assert ticks_to_handover() is None
    group.disk("a").hold()
    leader.propose(set_command("k", "v")).addErrback(lambda _: None)
    group.turn()
    group.ticks(3)
    assert ticks_to_handover() == group.timing.stall_timeout - 3
    group.ticks(group.timing.stall_timeout)
    assert ticks_to_handover() == 0


def test_leader_hears_over_slow_links_in_time_to_remain_the_leader() -> None:
    timing = Timing()
    # One heartbeat interval passes before the request, and one is to spare.
    limit = TICK * (timing.election_timeout - 2 * timing.heartbeat_interval)
    for slowdown in (1, 2, 50):
        wires = Wires(Clock(), slowdown)
        for number in range(9):
            peer = f"node{number}"
            wires.change(peer, WireState.SLOW)
            assert round(2 * wires.delay(peer) / slowdown, 6) <= round(limit, 6)
