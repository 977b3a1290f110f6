"""The simulated operator does not mistake what a fault has removed for a bug."""

import os
from contextlib import asynccontextmanager

import pytest

from hraftd.simulator.whole.operations.members import Members
from hraftd.simulator.whole.operations.operator import Operator
from hraftd.simulator.whole.operations.upkeep import Upkeep
from hraftd.simulator.whole.schedule import WholeSchedule

pytestmark = [
    pytest.mark.skipif(os.name == "nt", reason="--whole needs POSIX"),
    pytest.mark.release,
]


@pytest.fixture(autouse=True)
def _act_at_once(monkeypatch):
    """Keep the seed from choosing a pause that outlasts the schedule."""
    run = Operator.run
    monkeypatch.setattr(
        Operator, "run", lambda it, actions, _, **more: run(it, actions, 0.001, **more)
    )


@pytest.mark.parametrize("action", ["upgrade class", "start from copy", "recover"])
def test_disk_is_lost_just_before_the_operator_opens_it(action, monkeypatch):
    schedule = WholeSchedule(1, seconds=3, servers=3, only=[action])
    working_on, lost = Upkeep.working_on, []

    @asynccontextmanager
    async def after_a_loss(upkeep, machine):
        cluster = schedule.cluster
        if cluster.is_redundant and not lost:
            lost.append(machine or cluster.members[0])
            lost[0].wipe()
            cluster.lost = lost[0]
        async with working_on(upkeep, machine):
            assert all(each.data_dir.exists() for each in cluster.members if lost)
            yield

    monkeypatch.setattr(Upkeep, "working_on", after_a_loss)
    schedule.run()
    assert lost


def test_node_fails_to_start_just_before_the_operator_asks_it(monkeypatch):
    schedule = WholeSchedule(1, seconds=3, servers=3, only=["demote"])
    until_listed = Members._until_listed

    async def after_a_failed_start(members, machine, condition):
        def repair():
            machine.has_disk_error = False
            machine.restart()

        machine.has_disk_error = True
        machine.restart()
        schedule.world.after(0.1, None, repair)
        await until_listed(members, machine, lambda _: True)
        await until_listed(members, machine, condition)

    monkeypatch.setattr(Members, "_until_listed", after_a_failed_start)
    schedule.run()
    assert schedule.transcript.seen["demote: done"]
