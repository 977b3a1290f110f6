"""Links with low bandwidth or high latency, and links that are partly broken."""

from itertools import permutations

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraftd.interfaces import ReadConfirmation
from hraftd.raft.messages import AppendEntries
from hraftd.raft.ready import Timing
from hraftd.server.monitoring import slowness
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.server.timers import TICK
from tests.server.slow_disks import cluster, slow_parts, write
from tests.tools.servers import Message, ServerGroup, set_command

pytestmark = pytest.mark.medium

MEGABIT = 1_000_000 / 8


def move_apart(group: ServerGroup, round_trip: float) -> None:
    """Give all links this round-trip time, and let the leader notice."""
    for pair in permutations(group.machines, 2):
        path = group.network.path(*pair)
        path.fastest = path.slowest = round_trip / 2
    group.ticks(100)


def is_large(message: Message) -> bool:
    entries = getattr(message.request, "entries", ())
    return any(isinstance(one.payload, bytes) for one in entries)


def test_large_value_on_low_bandwidth_links_causes_no_election() -> None:
    group = cluster()
    for name in "bc":
        group.network.path("a", name).bandwidth = MEGABIT
    assert 8 < write(group, "x" * (1 << 20)) < 9
    assert group.leader().status().term == 2


def test_follower_catches_up_over_a_low_bandwidth_link() -> None:
    group = cluster(timing=Timing(max_append_bytes=100_000))
    leader, follower = group.leader(), group.servers["c"]
    group.network.path("a", "c").bandwidth = MEGABIT
    for _ in range(150):
        write(group, "x" * 10_000)
    group.ticks(280)
    status = leader.status()
    assert slow_parts(leader) == [("slow_link", "c")]
    assert "kB/s" in status.slow[0].message
    assert status.failures_tolerated == 0
    assert follower.health.staleness > 5
    group.until(lambda: follower.last_applied == leader.last_applied, ticks=240)
    group.ticks(20)
    assert (slow_parts(leader), leader.status().failures_tolerated) == ([], 1)


def test_snapshot_transfer_needs_only_a_few_round_trips() -> None:
    group = cluster(policy=SnapshotPolicy(trailing_entries=0), chunk_bytes=1000)
    leader = group.leader()
    move_apart(group, 0.1)
    group.kill("c")
    for number in range(50):
        leader.propose(set_command(f"k{number}", "x" * 1000))
    group.ticks(20)
    group.settled(leader.take_snapshot())
    follower = group.start("c")
    group.until(lambda: follower.status().leader is not None)
    group.until(lambda: follower.last_applied == leader.last_applied, ticks=28)
    assert follower.counts.snapshots_restored == 1


def test_link_that_drops_large_packets_is_reported() -> None:
    group = cluster()
    group.holds = lambda message: message.receiver == "c" and is_large(message)
    write(group)
    group.ticks(500)
    status = group.leader().status()
    assert slow_parts(group.leader()) == [("blocked_link", "c")]
    assert "MTU" in status.slow[0].message
    assert (status.term, status.failures_tolerated) == (2, 0)


def test_leader_steps_down_if_its_entries_reach_no_follower() -> None:
    group = cluster()
    old = group.leader()
    group.holds = lambda message: message.sender == "a" and is_large(message)
    old.propose(set_command("k", "lost")).addErrback(lambda _: None)
    group.until(lambda: group.has_leader() and group.leader() is not old, ticks=500)
    assert old.counts.leaderships_given_up == 1
    write(group)


@pytest.mark.medium
def test_follower_reports_a_leader_that_it_cannot_connect_to(monkeypatch) -> None:
    monkeypatch.setattr(slowness, "RECOVERED_SECONDS", 2)
    group = cluster()
    group.machines["a"].elsewhere = "behind-a-firewall:1"
    for connection in list(group.network.connections):
        if connection.answerer.name == "a":
            connection.end("the connection is lost")
    group.ticks(160)
    assert group.leader().status().term == 2
    assert slow_parts(group.servers["b"]) == [("one_way_link", "a")]
    assert group.servers["b"].health.one_way_link.server_id == "a"
    # A new leader is no sign that the link has recovered.
    with capturedLogs() as events:
        group.kill("a")
        group.ticks(120)
    assert not any("no longer slow" in formatEvent(event) for event in events)


def test_dead_leader_is_not_reported_as_a_firewall_problem() -> None:
    group = cluster(timing=Timing(election_timeout=400))
    group.kill("a")
    group.ticks(300)
    assert group.servers["b"].status().leader.id == "a"
    assert slow_parts(group.servers["b"]) == []


@pytest.mark.parametrize(("ticks", "problems"), [(20, ["long_link"] * 2), (40, [])])
def test_high_latency_is_reported_if_the_election_timeout_is_too_short(
    ticks: int, problems: list[str]
) -> None:
    group = cluster(timing=Timing(election_timeout=ticks))
    move_apart(group, 0.2)
    assert [problem for problem, _ in slow_parts(group.leader())] == problems
    round_trips = [one.round_trip for one in group.leader().status().members]
    assert round_trips == [None, pytest.approx(0.2), pytest.approx(0.2)]


@pytest.mark.parametrize(
    ("round_trip", "gap"), [(0.0, None), (0.002, 0.0), (0.08, 0.002), (0.3, 0.005)]
)
def test_interval_between_batches_depends_on_the_round_trip_time(
    round_trip: float, gap: float | None
) -> None:
    group = cluster()
    move_apart(group, round_trip)
    assert group.leader().batch_gap == pytest.approx(gap)


def test_one_high_latency_follower_does_not_affect_batching() -> None:
    group = cluster()
    path = group.network.path("a", "c")
    path.fastest = path.slowest = 0.05
    group.ticks(100)
    assert group.leader().consensus.distant == {"c"}
    assert group.leader().batch_gap is None


@pytest.mark.parametrize(
    ("names", "reader", "round_trips"),
    [("abc", "a", 1), ("abc", "b", 1), ("abcde", "a", 1), ("abcde", "b", 2)],
)
def test_overlapping_reads_take_no_extra_round_trips(
    names: str, reader: str, round_trips: int
) -> None:
    group = cluster(names)
    move_apart(group, 0.1)
    seconds = []
    for _ in range(10):
        group.servers[reader].read_barrier(ReadConfirmation.MAJORITY).addCallback(
            lambda _, began: seconds.append(group.clock.seconds() - began),
            group.clock.seconds(),
        )
        group.clock.advance(0.013)
    group.ticks(20)
    assert seconds == pytest.approx([0.1 * round_trips] * 10, abs=0.005)


def test_lease_duration_does_not_grow_with_the_election_timeout() -> None:
    """A follower may have the default timeout, or be restarted with it."""
    group = cluster(timing=Timing(election_timeout=200))
    leader = group.leader()
    assert leader.is_fresh()
    group.holds = lambda message: isinstance(message.request, AppendEntries)
    group.ticks(round(0.5 / TICK))
    assert leader.leads
    assert not leader.is_fresh()
