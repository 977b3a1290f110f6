"""A request that a former leader leaves unanswered is given up entirely."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from hraftd.errors import LeadershipLost
from hraftd.server.requests.forwarded import ForwardedRequests

GRACE_TICKS, ELECTION_TICKS = 3, 10


@pytest.mark.parametrize(
    ("silence", "ticks"), [(ELECTION_TICKS, GRACE_TICKS), (1, ELECTION_TICKS - 1)]
)
def test_request_is_cancelled_once_a_former_leader_seems_frozen(silence, ticks):
    """A leader that has crashed was silent for longer than one that has handed over."""
    timing = SimpleNamespace(election_timeout=ELECTION_TICKS)
    core = SimpleNamespace(
        leader_id="a", now=100, ticks_since_leader=silence, timing=timing
    )
    round_trips = SimpleNamespace(response_ticks=lambda _: GRACE_TICKS)
    requests = ForwardedRequests(core, round_trips, probe=lambda _: Deferred())
    requests.poll()
    cancelled, failures = [], []
    response = Deferred(cancelled.append)
    requests.track("a", response).addErrback(failures.append)

    core.leader_id, core.ticks_since_leader = "b", 0
    for _ in range(ticks):
        requests.poll()
        core.now += 1
    assert cancelled == failures == []
    requests.poll()
    assert cancelled == [response]
    assert [failure.type for failure in failures] == [LeadershipLost]
