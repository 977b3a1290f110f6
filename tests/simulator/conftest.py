"""Fixtures shared by the simulator's tests."""

from itertools import permutations

import pytest
from twisted.logger import globalLogBeginner

from hraftd.simulator.recording import Recording
from hraftd.simulator.schedule import Schedule


@pytest.fixture
def _keep_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave the logging of this process as it is, whatever the command does."""
    monkeypatch.setattr(globalLogBeginner, "beginLoggingTo", lambda *_, **__: None)


@pytest.fixture(scope="session")
def recording() -> Recording:
    """Record a partition, a pause, a killed leader and lost messages."""
    schedule = Schedule(4, seconds=5.0, servers=3, only=())
    # All servers are members from the start.
    schedule._begins_small = False
    cluster, world = schedule.cluster, schedule.world
    cluster.election_timeouts = ()

    def disturb(server: str, is_over: bool) -> None:
        running = cluster.machines[server].running
        assert running is not None
        if is_over:
            cluster.network.unblock("s1", "s2")
            world.resume(running.process)
        else:
            cluster.network.block("s1", "s2")
            world.pause(running.process)

    def kill() -> None:
        leader = cluster.leader()
        assert leader is not None
        leader.kill()
        world.after(1.0, None, leader.start)

    def lose() -> None:
        for pair in permutations(cluster.machines, 2):
            cluster.network.path(*pair).loss = 0.3

    world.at(4.5, None, disturb, "s3", False)
    world.at(4.7, None, disturb, "s3", True)
    world.at(2.0, None, kill)
    world.at(3.5, None, lose)
    recording = Recording(schedule)
    schedule.run()
    recording.finish()
    return recording
