"""A leader that leaves finds a successor that stays, and finishes its writes first."""

from itertools import combinations

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from hraftd.interfaces import Applied
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set
from hraftd.raft.configuration import Suffrage
from hraftd.raft.errors import NotLeader
from hraftd.raft.messages import AppendEntriesResponse, Unfitness
from hraftd.raft.outbox import MAX_COMMITTED
from hraftd.raft.ready import Timing
from hraftd.server.timers import TICK
from tests.server.groups import cluster, outcome
from tests.tools.servers import ServerGroup, member, set_command


def stop(group, name):
    group.servers[name].health.record_stop_request()


def failures_of_handover(group, seconds, ticks):
    with capturedLogs() as events:
        outcome(group, group.leader().hand_over(seconds), ticks)
    return [it for it in map(formatEvent, events) if "failed to transfer" in it]


@pytest.mark.parametrize("stopping", [*combinations("bcd", 1), *combinations("bcd", 2)])
@pytest.mark.parametrize("leave", [stop, ServerGroup.kill])
def test_successor_is_not_a_server_that_leaves_at_the_same_time(stopping, leave):
    group = cluster("abcde")
    leader = group.leader()
    for name in stopping:
        leave(group, name)
    written = leader.propose(set_command("a", "1"))
    # That is too soon for any timeout.
    outcome(group, leader.hand_over(1.0), ticks=10)
    assert group.leader().server_id not in ("a", *stopping)
    assert isinstance(outcome(group, written), Applied)


@pytest.mark.parametrize("timeout", [20, 80])
def test_leader_does_not_wait_if_all_others_are_stopping(timeout):
    group = cluster("abc", timing=Timing(election_timeout=timeout))
    for name in "abc":
        stop(group, name)
    [failure] = failures_of_handover(group, 1.0, ticks=2)
    assert "did not take over" in failure
    assert group.leader().server_id == "a"


def test_only_voter_has_nothing_to_hand_over():
    assert failures_of_handover(cluster("a"), 1.0, ticks=1) == []


def test_handover_ends_at_its_timeout():
    group = cluster("abc")
    group.holds = lambda _: True
    [failure] = failures_of_handover(group, 4 * TICK, ticks=5)
    assert "no other server became the leader" in failure


def test_handover_awaits_a_transfer_that_is_under_way():
    group = cluster("abc")
    group.holds = lambda _: True
    group.leader().transfer_leadership("b")
    group.ticks(1)
    group.holds = lambda _: False
    group.clock.callLater(2 * TICK, lambda: [it.deliver() for it in group.waiting])
    assert failures_of_handover(group, 1.0, ticks=10) == []
    assert group.leader().server_id == "b"


def test_candidate_that_is_told_to_stop_hands_over_once_it_leads():
    group = cluster("abc")
    group.disk("b").hold()
    group.settled(group.servers["a"].transfer_leadership("b").addErrback(lambda _: 0))
    stop(group, "b")
    handed_over = group.servers["b"].hand_over(1.0)
    group.disk("b").release()
    assert group.leader().server_id == "b"
    outcome(group, handed_over, ticks=10)
    assert group.leader().server_id != "b"


def test_successor_that_has_applied_its_log_is_preferred():
    group = cluster("abc")
    assert group.leader().consensus.check_leader().successor == "c"
    # A command that never ends keeps c from applying the rest.
    committed = group.servers["c"]._parts.committed
    committed._apply_in_steps = lambda *_: iter(lambda: None, 0)
    pairs = tuple((str(number), "") for number in range(3200))
    for _ in range(2 * MAX_COMMITTED // 100 + 1):
        group.settled(group.leader().propose(encode_command(Set(pairs))))
    group.ticks(5)
    assert group.servers["c"].health.reported_unfitness is Unfitness.RELUCTANT
    outcome(group, group.leader().transfer_leadership(None))
    assert group.leader().server_id == "b"


CHANGES = {
    "removal": lambda server: server.remove_server("a"),
    "demotion": lambda server: server.add_server(
        evolve(member("a"), suffrage=Suffrage.NONVOTER)
    ),
}


def leaving_as_a_node_does(group):
    leader = group.leader()
    leader._parts.changes._before_leaving = leader.handover.before_leaving
    return leader


@pytest.mark.parametrize("change", CHANGES)
def test_leader_leaves_its_own_change_to_a_successor_that_is_ready(change):
    group = cluster("abc")
    refusal = outcome(group, CHANGES[change](leaving_as_a_node_does(group)))
    assert refusal.check(NotLeader)
    assert isinstance(outcome(group, CHANGES[change](group.leader())), int)


@pytest.mark.parametrize("change", CHANGES)
def test_leader_without_a_successor_makes_its_own_change(change):
    group = cluster("abc")
    for name in "bc":
        stop(group, name)
    index = outcome(group, CHANGES[change](leaving_as_a_node_does(group)))
    assert isinstance(index, int)
    assert not group.servers["a"].configuration.is_voter("a")


def ticks_before_leaving(group):
    began = group.clock.seconds()
    outcome(group, Deferred.fromCoroutine(group.leader().handover.before_leaving()))
    return round((group.clock.seconds() - began) / TICK)


def test_former_leader_waits_briefly_and_until_its_successor_has_committed():
    quick, slow, alone = cluster("abc"), cluster("abc"), cluster("a")
    slow.holds = lambda it: (
        it.receiver != "a" and isinstance(it.response, AppendEntriesResponse)
    )
    assert ticks_before_leaving(alone) == 0
    shortest, longest = map(ticks_before_leaving, (quick, slow))
    assert 2 < shortest < longest < Timing().election_timeout


def test_former_leader_first_applies_the_commands_that_it_has_accepted():
    group = cluster("abc")
    leader, end = group.leader(), group.clock.seconds() + 2

    def apply_slowly(*_):
        while group.clock.seconds() < end:
            yield

    leader._parts.committed._apply_in_steps = apply_slowly
    written = group.settled(leader.propose(set_command("a", "1")))
    ticks_before_leaving(group)
    assert isinstance(written.result, Applied)
