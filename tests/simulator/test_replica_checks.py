"""Whole schedules fail if comparing replicas raises a false alarm."""

import os
from itertools import count

import pytest

from hraftd.node.kv.store import KeyValueStore
from hraftd.server.monitoring.replica_checks import ReplicaChecks
from hraftd.simulator.failures import ScheduleFailed
from hraftd.simulator.whole.checks.comparisons import COMPLETED
from hraftd.simulator.whole.schedule import WholeSchedule

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(os.name == "nt", reason="--whole needs POSIX"),
]


def calm_schedule() -> WholeSchedule:
    return WholeSchedule(1, seconds=2.0, servers=3, only=[])


def test_every_member_compares_several_times() -> None:
    schedule = calm_schedule()
    schedule.run()
    assert schedule.transcript.seen[COMPLETED] >= 2 * len(schedule.cluster.members)


def test_digests_that_differ_fail_the_schedule(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = count()
    monkeypatch.setattr(KeyValueStore, "checksums", lambda _: iter([next(numbers)]))
    with pytest.raises(ScheduleFailed, match="raises no false alarm"):
        calm_schedule().run()


def test_halt_of_equal_replicas_fails_the_schedule(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def everybody(self: ReplicaChecks, **_: object) -> tuple[str, ...]:
        return tuple(self._core.configuration.by_id)

    monkeypatch.setattr(ReplicaChecks, "_members_to_halt", everybody)
    with pytest.raises(ScheduleFailed, match="raises no false alarm"):
        calm_schedule().run()


@pytest.mark.release
def test_damaged_replica_that_keeps_answering_fails_the_schedule(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ReplicaChecks, "_obey", lambda *_: None)

    def run_schedules() -> None:
        for seed in range(20):
            WholeSchedule(seed, seconds=4.0, only=["damaged replicas"]).run()

    with pytest.raises(ScheduleFailed, match="damage"):
        run_schedules()


@pytest.mark.release
def test_copy_that_outvotes_a_correct_replica_fails_the_schedule(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ReplicaChecks, "record_copy", ReplicaChecks.scan_if_reached)

    def run_schedules() -> None:
        for seed in range(20):
            WholeSchedule(seed, seconds=4.0, only=["damaged replicas"]).run()

    with pytest.raises(ScheduleFailed, match="although its data is correct"):
        run_schedules()
