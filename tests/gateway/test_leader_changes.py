"""Requests that are in progress while a leader or its successor freezes."""

from typing import TYPE_CHECKING

import pytest

from hraftd.interfaces import ClientRequest
from hraftd.node.gateway.reads import STARTUP_SECONDS, Consistency, ReadLevel
from hraftd.node.gateway.writes.outcomes import Written
from hraftd.raft.messages import TimeoutNow
from hraftd.raft.ready import RESPONSE_TICKS
from hraftd.server.timers import TICK
from tests.gateway.leader_changes import (
    SET,
    SOON,
    cluster,
    freeze,
    gateway,
    outcome,
    wake,
)

if TYPE_CHECKING:
    from tests.tools.servers import ServerGroup


#: The term after one transfer. The founder leads term 2.
NEXT_TERM = 3

#: An election timeout of five seconds.
LONG = 200


def until_replaced(group: ServerGroup) -> None:
    followers = [group.servers[server_id].consensus for server_id in "bc"]
    group.until(lambda: all(core.leader_id in ("b", "c") for core in followers))


def test_requests_to_a_frozen_leader_end_soon_after_it_is_replaced() -> None:
    group = cluster()
    gateways = [gateway(group, server_id) for server_id in "bc"]
    freeze(group, "a")
    changes = [each.write(SET) for each in gateways]
    changes += [each.changes.remove("nobody") for each in gateways]
    level = Consistency(ReadLevel.LINEARIZABLE)
    reads = [each.read("foo", level) for each in gateways]
    until_replaced(group)
    group.ticks(SOON + 2)
    assert all(outcome(group, change, 1).is_unknown for change in changes)
    assert [outcome(group, read, 1) for read in reads] == [None, None]
    assert [each.count_forwarded() for each in gateways] == [0, 0]
    # The former leader may have replicated the writes, so they are not sent again.
    assert [len(group.sent_by(each, ClientRequest)) for each in "bc"] == [1, 1]
    assert group.stores["b"].get("foo") is None
    wake(group, "a")
    group.ticks(SOON)
    assert not group.failures


def test_write_gets_a_definite_outcome_from_a_former_leader_that_responds() -> None:
    group = cluster()
    group.holds = lambda message: isinstance(message.request, ClientRequest)
    written = gateway(group, "b").write(SET)
    assert outcome(group, group.servers["a"].transfer_leadership("c"), 5) == NEXT_TERM
    group.ticks(RESPONSE_TICKS - 2)
    group.holds = lambda _: False
    group.deliver()
    assert isinstance(outcome(group, written, 5), Written)


def test_write_waits_for_a_slow_leader_that_is_not_replaced() -> None:
    group = cluster()
    group.holds = lambda message: isinstance(message.request, ClientRequest)
    # This request is in flight when the requests to earlier leaders are abandoned.
    assert outcome(group, group.servers["a"].transfer_leadership("c"), 5) == NEXT_TERM
    written = gateway(group, "b").write(SET)
    group.ticks(3 * RESPONSE_TICKS)
    group.holds = lambda _: False
    group.deliver()
    assert isinstance(outcome(group, written, 5), Written)


@pytest.mark.parametrize("is_behind", [False, True])
def test_transfer_to_a_frozen_node_ends_soon_despite_a_long_election_timeout(
    is_behind: bool,
) -> None:
    group = cluster(LONG)
    leader = gateway(group, "a")
    freeze(group, "c")
    if is_behind:
        outcome(group, leader.write(SET), 5)
    transferred, written = leader.changes.transfer("c"), leader.write(SET)
    assert isinstance(outcome(group, written, SOON), Written)
    refusal = outcome(group, transferred, 1)
    assert refusal.message == "cannot transfer leadership to c: it is not responding"
    assert not refusal.is_unknown
    # It does not disrupt the leader when it wakes up.
    assert not group.sent_by("a", TimeoutNow)


def test_responding_target_has_a_whole_election_timeout_to_catch_up() -> None:
    group = cluster(LONG)
    leader = gateway(group, "a")
    group.disk("c").hold()
    outcome(group, leader.write(SET), 5)
    transferred = leader.changes.transfer("c")
    group.ticks(3 * RESPONSE_TICKS)
    group.disk("c").release()
    assert outcome(group, transferred, 5)[1].id == "c"


@pytest.mark.medium
def test_distant_target_has_time_to_answer_the_heartbeat() -> None:
    group = cluster(LONG)
    # A round trip takes 0.7 s, and RESPONSE_TICKS are only 0.5 s.
    group.network.fastest = group.network.slowest = 0.35
    group.ticks(LONG)
    assert outcome(group, gateway(group, "a").changes.transfer("c"), LONG)[1].id == "c"


def test_transfer_ends_if_its_target_is_removed_before_it_responds() -> None:
    group = cluster(LONG)
    leader = gateway(group, "a")
    freeze(group, "c")
    transferred = leader.changes.transfer("c")
    assert outcome(group, leader.changes.remove("c"), 5) > 0
    assert outcome(group, transferred, 1).status == 409
    assert isinstance(outcome(group, leader.write(SET), 5), Written)


def test_chosen_successor_is_not_a_node_that_has_recently_frozen() -> None:
    group = cluster(LONG)
    freeze(group, "c")
    group.ticks(SOON)
    assert outcome(group, gateway(group, "a").changes.transfer(None), 5)[1].id == "b"


def test_transfer_succeeds_just_after_the_third_node_has_restarted() -> None:
    """The leader's disk is hung, so the target needs that node's vote."""
    group = cluster()
    group.kill("b")
    group.ticks(LONG)
    group.machines["b"].start(begins=False)
    group.disk("a").hold()
    assert not group.machines["c"].running.peers.is_linked("b")
    assert outcome(group, gateway(group, "a").changes.transfer("c"), 5)[0] == NEXT_TERM


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_local_read_waits_briefly_for_a_restarted_node_to_catch_up(is_cut_off) -> None:
    group = cluster()
    outcome(group, gateway(group, "a").write(SET), SOON)
    if is_cut_off:
        group.cut("b")
    group.start("b")
    read = gateway(group, "b").read("foo", Consistency(ReadLevel.LOCAL))
    found = outcome(group, read, round(STARTUP_SECONDS / TICK) + SOON)
    assert found.status == 503 if is_cut_off else found.value == "bar"
