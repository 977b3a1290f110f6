"""A node that stops hands over, and waits a limited time for its last writes."""

from unittest.mock import AsyncMock, Mock

import pytest
from twisted.internet.defer import succeed

from hraftd.node.graceful_stop import COMMIT_SECONDS, SERVING_SECONDS, GracefulStop
from hraftd.server.timers import TICK
from tests.server.groups import cluster, outcome
from tests.tools.servers import set_command


def seconds_to_stop(group, name):
    """Stop a node that has no clients, and return how long that has taken."""
    gateway = Mock(drain=lambda _: succeed(None))
    site = Mock(end_lock_waits=lambda _: succeed(None), drain=AsyncMock())
    server, began = group.servers[name], group.clock.seconds()
    service = GracefulStop(group.clock, server, gateway, site, [], has_disk=False)
    assert outcome(group, service.stopService()) is None
    return group.clock.seconds() - began


@pytest.mark.parametrize(
    ("names", "command_seconds", "stop_seconds"),
    [
        ("ab", 2, 2),
        ("ab", 60, SERVING_SECONDS),
        # Without a successor, the cluster is down until this node is back.
        ("a", 2, COMMIT_SECONDS),
    ],
)
def test_only_a_former_leader_waits_for_a_long_command(
    names, command_seconds, stop_seconds
):
    group = cluster(names)
    leader, end = group.leader(), group.clock.seconds() + command_seconds

    def apply_slowly(*_):
        while group.clock.seconds() < end:
            yield

    leader._parts.committed._apply_in_steps = apply_slowly
    written = group.settled(leader.propose(set_command("a", "1")))
    assert seconds_to_stop(group, "a") == pytest.approx(stop_seconds, abs=2 * TICK)
    assert written.called == (command_seconds == stop_seconds)


def test_candidate_does_not_take_the_leadership_with_it():
    group = cluster("abc")
    group.disk("b").hold()
    group.settled(group.servers["a"].transfer_leadership("b").addErrback(lambda _: 0))
    group.clock.callLater(2 * TICK, group.disk("b").release)
    campaign = group.servers["b"].consensus.current_term
    seconds_to_stop(group, "b")
    assert group.leader().consensus.current_term == campaign + 1
    assert group.leader().server_id != "b"
