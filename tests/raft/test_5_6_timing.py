"""Raft 5.6 and dissertation 6.2: timing and availability."""

from __future__ import annotations

from tests.raft.one_server import server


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
