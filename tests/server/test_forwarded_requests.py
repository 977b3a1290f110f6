"""A request that a former leader leaves unanswered is given up entirely."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred

from hraftd.errors import LeadershipLost
from hraftd.server.requests.forwarded import ForwardedRequests

GRACE_TICKS = 3


def test_abandoned_request_is_cancelled_so_that_nothing_waits_for_a_frozen_leader():
    core = SimpleNamespace(leader_id="a", now=0)
    round_trips = SimpleNamespace(response_ticks=lambda _: GRACE_TICKS)
    requests = ForwardedRequests(core, round_trips, probe=lambda _: Deferred())
    requests.poll()
    cancelled, failures = [], []
    response = Deferred(cancelled.append)
    requests.track("a", response).addErrback(failures.append)

    core.leader_id = "b"
    for _ in range(GRACE_TICKS):
        requests.poll()
        core.now += 1
    assert cancelled == failures == []
    requests.poll()
    assert cancelled == [response]
    assert [failure.type for failure in failures] == [LeadershipLost]
