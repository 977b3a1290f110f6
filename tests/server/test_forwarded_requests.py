"""A request that a former leader leaves unanswered is given up entirely."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, fail, succeed

from hraftd.errors import LeadershipLost
from hraftd.raft.errors import NotLeader
from hraftd.server.requests.forwarded import ForwardedRequests

GRACE_TICKS, ELECTION_TICKS = 3, 10


class Follower:
    """A server that has forwarded a request to ``a``, and then learns that b leads."""

    def __init__(self, silence=0, respond=Deferred):
        timing = SimpleNamespace(election_timeout=ELECTION_TICKS)
        self.core = SimpleNamespace(
            leader_id="a", now=100, ticks_since_leader=silence, timing=timing
        )
        round_trips = SimpleNamespace(response_ticks=lambda _: GRACE_TICKS)
        self.respond, self.probes, self.cancelled, self.failures = respond, [], [], []
        self.requests = ForwardedRequests(self.core, round_trips, self.probe)
        self.requests.poll()
        self.response = self.forward()
        self.core.leader_id, self.core.ticks_since_leader = "b", 0

    def probe(self, _):
        self.probes.append(self.respond())
        return self.probes[-1]

    def forward(self):
        response = Deferred(self.cancelled.append)
        self.requests.track("a", response).addErrback(self.failures.append)
        return response

    def ticks(self, count):
        for _ in range(count):
            self.requests.poll()
            self.core.now += 1


@pytest.mark.parametrize(
    "respond", [Deferred, lambda: fail(ConnectionError()), lambda: succeed(7)]
)
@pytest.mark.parametrize(
    ("silence", "ticks"), [(ELECTION_TICKS, GRACE_TICKS), (1, ELECTION_TICKS - 1)]
)
def test_request_is_cancelled_once_a_former_leader_seems_frozen(
    silence, ticks, respond
):
    """A leader that has crashed was silent for longer than one that has handed over."""
    follower = Follower(silence, respond)
    follower.ticks(ticks)
    assert follower.cancelled == follower.failures == []
    follower.ticks(1)
    assert follower.cancelled == [follower.response]
    assert [failure.type for failure in follower.failures] == [LeadershipLost]
    assert sum(not it.called for it in follower.probes) <= 1
    assert all(it.result is None for it in follower.probes if it.called)


def test_request_waits_while_a_former_leader_says_that_it_has_stepped_down():
    follower = Follower(respond=lambda: fail(NotLeader(None)))
    follower.ticks(5 * ELECTION_TICKS)
    assert not follower.failures
    follower.respond = Deferred
    follower.ticks(ELECTION_TICKS)
    assert follower.failures


def test_request_waits_if_its_leader_is_elected_again():
    follower = Follower()
    follower.ticks(1)
    follower.core.leader_id = "a"
    follower.ticks(5 * ELECTION_TICKS)
    assert not follower.failures


@pytest.mark.parametrize("ticks", [1, 2 * ELECTION_TICKS])
def test_former_leader_is_forgotten_once_no_request_waits_for_it(ticks):
    """A later request may go to it after a re-election that no tick has seen."""
    follower = Follower()
    follower.ticks(ticks)
    follower.response.cancel()
    follower.ticks(1)
    follower.probes[0].errback(NotLeader(None))
    follower.core.leader_id = None
    response = follower.forward()
    follower.ticks(5 * ELECTION_TICKS)
    assert not response.called
