"""The simulator detects impossible timestamps from leaders."""

import pytest

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Timestamped
from hraftd.raft.invariants import InvariantViolated
from hraftd.testing.testbed.checks.histories import Stamps
from hraftd.testing.testbed.clock import Process, World


def check(*told: tuple[float, int], rates: tuple[float, ...] = (1.0,)) -> None:
    """Check timestamps, each paired with the second at which it was issued."""
    stamps = Stamps(World())
    watched = [
        stamps.recorded(Process("s1", rate), lambda command: command) for rate in rates
    ]
    log = []
    for seconds, now in told:
        stamps.world.run_until(seconds)
        command = encode_command(Timestamped(now))
        watched[0](command)
        log.append((now, command))
    stamps.check(log)


def test_checker_accepts_cluster_time_that_stalls_lags_or_is_rounded() -> None:
    check()
    check((0, 5000), (1, 6000), (1.0019, 6001), (1.002, 6002), (9, 6003), (10, 7003))
    check((0, 0), (1, 2000), (2, 4000), rates=(2.0,))


def test_cluster_time_going_backwards_is_detected() -> None:
    """The speeds of the clocks make no difference."""
    for rates in ((1.0,), (1.0, 2.0)):
        with pytest.raises(InvariantViolated, match="from 1000 ms to 999 ms"):
            check((0, 0), (1, 1000), (2, 999), rates=rates)


def test_cluster_time_advancing_too_fast_is_detected() -> None:
    """It must not catch up. There is no limit if the clocks differ in speed."""
    told = ((0, 0), (2, 1000), (2.5, 1600))
    with pytest.raises(InvariantViolated, match="ms ahead of real time"):
        check(*told)
    check(*told, rates=(1.0, 1.5))
