"""A replicated class on a full disk, where shrinking the object is the way out."""

from dataclasses import dataclass, field

import pytest

from hraftd.replicated import Unavailable, command
from hraftd.replicated.runtime import service
from tests.replicated.virtual import VirtualMembers

JOB = "j" * 1000


@dataclass
class Queue:
    jobs: list[str] = field(default_factory=list)

    @command
    def put(self, job: str) -> None:
        self.jobs.append(job)

    @command
    def clear(self) -> None:
        self.jobs.clear()


def test_emptying_the_object_works_and_soon_shrinks_its_checkpoint(monkeypatch):
    cluster = VirtualMembers(Queue, "a")
    running = cluster.machines["a"].running
    cluster.call("a", "put", 10 * JOB)
    cluster.until_checkpoint()
    # On a disk with room, the next checkpoint would follow after 100 seconds.
    monkeypatch.setattr(service, "CHECKPOINT_BYTES_PER_SECOND", len(JOB) / 10)
    running.server.health.record_disk_space(20 * len(JOB))
    with pytest.raises(Unavailable, match="is full"):
        cluster.call("a", "put", JOB)
    cluster.call("a", "clear")
    cluster.run(10)
    assert running.store.total_bytes < 2 * len(JOB)
