"""Limits on work hold however many writes share an entry."""

import pytest
from attrs import evolve

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.errors import Overloaded
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.outbox import MAX_COMMITTED
from hraftd.server.snapshots.lifecycle import ENTRY_BYTES, SnapshotPolicy
from tests.tools.servers import ServerGroup


class Counter(KeyValueStore):
    """A state machine whose commands say how much work they are."""

    def __init__(self, snapshot_bytes=20):
        super().__init__()
        self.total = self.work = 0
        self._snapshot_bytes = snapshot_bytes

    command_weight = staticmethod(int)

    def apply_in_steps(self, index, command):
        return None

    def apply(self, index, command):
        self.total += int(command)
        self.work += int(command)

    def snapshot(self):
        return (chunk for chunk in [b"%*d" % (self._snapshot_bytes, self.total)])

    def restore(self):
        return self

    def add(self, chunk):
        self.total = int(chunk)

    def finish(self):
        pass


class Loaded(Counter):
    """Its snapshot grows, and is only a little quicker to load than the log."""

    def least_snapshot_size(self):
        self._snapshot_bytes = self.total * (ENTRY_BYTES - 10)
        return self._snapshot_bytes


def three(make_store=Counter, **options):
    group = ServerGroup(make_store=make_store, **options)
    group.first("a")
    group.join("b")
    group.join("c")
    return group


def write(group, entries, weight):
    for _ in range(entries):
        group.settled(group.leader().propose(b"%d" % weight))
    group.ticks(5)


def catch_up(group, name):
    """Start a server, and return how much it has had to apply."""
    group.start(name)
    group.until(lambda: group.stores[name].total == group.stores["a"].total)
    return group.stores[name].work


def test_restart_replays_a_bounded_weight():
    group = three()
    write(group, 100, 1000)
    assert 0 < catch_up(group, "c") < DEFAULT_TUNING.snapshot_weight


@pytest.mark.parametrize(("missed", "needs_snapshot"), [(19, False), (60, True)])
def test_follower_replays_only_a_short_absence(missed, needs_snapshot):
    group = three()
    group.kill("c")
    write(group, missed, 1000)
    assert group.leader().snapshots_taken
    assert catch_up(group, "c") < 20_000
    assert group.servers["c"].counts.snapshots_restored == needs_snapshot


def test_log_is_kept_while_it_is_quicker_than_a_large_snapshot():
    group = three(lambda: Counter(40_000 * ENTRY_BYTES))
    group.kill("c")
    group.ticks(group.timing.stall_timeout)
    write(group, 35, 1000)
    group.settled(group.leader().take_snapshot())
    assert catch_up(group, "c") == 35_000


def test_heavy_entries_replace_a_large_snapshot_once_they_are_slower_to_replay():
    group = three(lambda: Counter(40_000 * ENTRY_BYTES))
    group.settled(group.leader().take_snapshot())
    for entries, snapshots in (39, 1), (2, 2):
        write(group, entries, 1000)
        assert group.leader().snapshots_taken == snapshots


def test_snapshots_of_a_growing_store_are_rare_until_the_load_ends():
    group = three(Loaded)
    for _ in range(200):
        group.settled(group.leader().propose(b"1000"))
        group.ticks(1)
    assert group.leader().snapshots_taken <= 2
    group.ticks(60)
    assert catch_up(group, "c") == 0


def test_endless_load_still_gets_a_snapshot_once_the_log_outweighs_that():
    group = three()
    for _ in range(40):
        group.settled(group.leader().propose(b"1000"))
        group.ticks(1)
    assert group.leader().snapshots_taken


@pytest.mark.parametrize(
    ("trailing_entries", "trailing_bytes", "lag", "kept"),
    [
        (5, 10**6, 0, 4),
        (5, 10**6, 2, 4),
        (5, 10**6, 12, 12),
        (5, 3500, 0, 2),
        (5, 3500, 1, 2),
        (5, 3500, 12, 12),
        (0, 10**6, 12, 0),
    ],
)
def test_snapshot_keeps_the_entries_that_a_responding_member_lacks(
    trailing_entries, trailing_bytes, lag, kept
):
    group = three(policy=SnapshotPolicy(8192, 10**6, trailing_entries, trailing_bytes))
    leader = group.leader()
    for left in range(40, 0, -1):
        if left == 20:
            group.settled(leader.take_snapshot())
        if left == lag:
            group.holds = lambda it: it.receiver == "c"
        group.settled(leader.propose(b"%1000d" % 1))
    group.settled(leader.take_snapshot())
    status = leader.status()
    # What was on its way is lost, and has to be sent again.
    group.holds = lambda _: False
    group.disconnect("c")
    group.until(lambda: group.stores["c"].total == group.stores["a"].total)
    assert group.servers["c"].counts.snapshots_restored == (lag > kept)
    assert status.snapshot_index + 1 - status.first_log_index == kept


@pytest.mark.parametrize(
    ("policy", "commands", "lag", "kept"),
    [
        # The latest entries are much larger than the average.
        ((10**6, 100, 3500), [b"1"] * 30 + [b"%1000d" % 1] * 5, 0, 2),
        # More would fit into the limit on weight.
        ((10**6, 5, 10**6), [b"1000"] * 30, 0, 4),
        # Less would be kept for the member's sake alone.
        ((1000, 20, 10**6), [b"%1000d" % 1] * 30, 2, 19),
    ],
)
def test_trailing_log_is_as_long_as_the_options_say(policy, commands, lag, kept):
    group = three(policy=SnapshotPolicy(8192, *policy))
    leader = group.leader()
    for number, command in enumerate(commands):
        if number == len(commands) - lag:
            group.holds = lambda it: it.receiver == "c"
        group.settled(leader.propose(command))
    group.ticks(5)
    group.settled(leader.take_snapshot())
    status = leader.status()
    assert status.snapshot_index + 1 - status.first_log_index == kept


def leave_behind(group, lag):
    """Write 30 entries of a kilobyte, of which c lacks the last few."""
    for left in range(30, 0, -1):
        if left == lag:
            group.holds = lambda it: it.receiver == "c"
        group.settled(group.leader().propose(b"%1000d" % 1))


def trailing_entries(server):
    status = server.status()
    return status.snapshot_index + 1 - status.first_log_index


@pytest.mark.parametrize(("threshold", "snapshot"), [(3000, 500), (500, 10_500)])
def test_log_kept_for_a_slow_member_is_limited_in_size(threshold, snapshot):
    """The limit is four times the threshold plus the snapshot: twelve entries."""
    policy = SnapshotPolicy(8192, threshold, 5, 3500, expansion_factor=100)
    group = three(lambda: Counter(snapshot), policy=policy)
    group.settled(group.leader().take_snapshot())
    leave_behind(group, 20)
    group.settled(group.leader().take_snapshot())
    # The oldest entry only supplies its term.
    assert trailing_entries(group.leader()) == 12 - 1


@pytest.mark.parametrize(("free_bytes", "kept"), [(None, 20), (10**6, 4)])
def test_disk_that_fills_during_a_snapshot_keeps_nothing_for_a_slow_member(
    free_bytes, kept
):
    group = three(policy=SnapshotPolicy(trailing_entries=5))
    leader = group.leader()
    leave_behind(group, 20)
    group.disk("a").hold("snapshot")
    taken = group.settled(leader.take_snapshot())
    leader.health.free_disk_bytes = free_bytes
    group.disk("a").release()
    group.settled(taken)
    assert trailing_entries(leader) == kept


def test_no_op_that_changes_the_state_is_covered_by_one_snapshot():
    group = three()
    group.servers["c"]._parts.committed._apply_no_op = lambda *_: True
    group.settled(group.leader().transfer_leadership("b"))
    group.ticks(5)
    write(group, 3, 1)
    assert [group.servers[name].snapshots_taken for name in "abc"] == [0, 0, 1]


def test_former_leader_survives_a_truncation_that_shortens_its_log():
    group = three()
    group.cut("a")
    for _ in range(10):
        group.servers["a"].propose(b"1000").addErrback(lambda _: None)
    group.until(lambda: group.servers["b"].leads or group.servers["c"].leads)
    group.heal()
    group.ticks(40)
    write(group, 1, 1)
    assert (group.stores["a"].total, group.failures) == (1, [])


def test_snapshot_is_due_exactly_at_the_limit_on_weight():
    group = three()
    group.settled(group.leader().take_snapshot())
    for weight, snapshots in (DEFAULT_TUNING.snapshot_weight - 1, 1), (1, 2):
        write(group, 1, weight)
        assert group.leader().snapshots_taken == snapshots


def test_raised_options_raise_the_limits_on_weight():
    group = three(policy=SnapshotPolicy(100_000, trailing_entries=100_000))
    write(group, 100, 1000)
    assert not group.leader().snapshots_taken
    group.settled(group.leader().take_snapshot())
    assert group.leader().status().first_log_index <= 2


def test_lowered_threshold_still_counts_entries():
    group = three(policy=SnapshotPolicy(20))
    write(group, 10, 100)
    assert not group.leader().snapshots_taken


def test_turn_applies_a_bounded_weight_even_after_a_slow_save():
    group = three()
    store, turns = group.stores["c"], [0]
    after_event = group.world.happened

    def record(process):
        turns.append(store.work)
        after_event(process)

    group.world.happened = record
    group.disk("c").hold()
    for _ in range(30):
        group.settled(group.leader().propose(b"300"))
        group.tell()
    group.disk("c").release()
    group.until(lambda: store.work == 9000)
    assert max(map(int.__sub__, turns[1:], turns, strict=False)) <= MAX_COMMITTED


def test_leader_refuses_commands_only_beyond_the_pending_weight():
    group = three(tuning=evolve(DEFAULT_TUNING, pending_weight=1000))
    leader, outcomes = group.leader(), []
    for weight in (999, 5000, 1):
        leader.propose(b"%d" % weight).addBoth(outcomes.append)
    assert [each.type for each in outcomes] == [Overloaded]
    group.ticks(1)
    write(group, 1, 1)
    assert group.stores["a"].total == 6000
