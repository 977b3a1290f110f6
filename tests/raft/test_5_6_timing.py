"""Raft 5.6 and dissertation 6.2: timing and availability."""

import pytest

from hraftd.raft.messages import RequestVoteResponse
from hraftd.raft.roles import Candidate
from tests.raft.one_server import campaign, server


def test_sole_voter_does_not_campaign_again_while_saving_its_vote() -> None:
    """Otherwise a slow disk would keep the election from ever finishing."""
    core = server(voters="a")
    slow = 3 * core.timing.election_timeout
    for _ in range(4):
        core.tick()
        ready = core.ready()
        if ready.must_save:
            for _ in range(slow):
                core.tick()
            core.advance(ready)
        if core.led_term is not None:
            break
    assert core.led_term is not None
    assert core.current_term <= 3


@pytest.mark.parametrize("timeouts", [0, 1, 3, 10])
def test_candidate_waits_for_voters_whose_disks_are_as_slow_as_its_own(timeouts):
    """It still gives up, and with a fast disk no later than usual."""
    core = server()
    timeout = core.timing.election_timeout
    for call in campaign(core):
        core.response_received(call, RequestVoteResponse(1, True))
    ready = core.ready()
    for _ in range(timeouts * timeout):
        core.tick()
    core.advance(ready)
    waited = 0
    while isinstance(core.role, Candidate):
        core.tick()
        waited += 1
    assert timeouts * timeout < waited <= (timeouts + 2) * timeout
