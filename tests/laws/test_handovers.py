"""No planned end of a leadership fails a write, even during a long command."""

import pytest
from attrs import evolve

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.kv.store import KeyValueStore
from tests.laws.crowd import HttpCallers
from tests.laws.nodes import running
from tests.laws.probes import probing

pytestmark = pytest.mark.medium

#: The seconds of the long command on each node. The former leader finishes last.
SECONDS = {"a": 2.5, "b": 1.0, "c": 1.5}


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """Return a cluster that has begun to apply a long delete."""
    apply_in_steps = KeyValueStore.apply_in_steps

    def slowly(steps):
        name = cluster.world.current.name
        program, end = cluster.program(name), cluster.world.now + SECONDS[name]
        while program.now < end:
            program.now = program.spend_time() + 0.005
            yield
        return (yield from steps)

    def apply_slowly(self, index, command):
        steps = apply_in_steps(self, index, command)
        return slowly(steps) if steps and b"old/1" not in command else steps

    monkeypatch.setattr(KeyValueStore, "apply_in_steps", apply_slowly)
    with running(tmp_path, "abc", evolve(DEFAULT_TUNING, many_keys=10)) as cluster:
        cluster.succeed("POST /key?forward", {f"old/{it}": "v" for it in range(20)})
        cluster.wait(0.5)
        cluster.begin("DELETE /key?prefix=old/&forward", name="b")
        cluster.wait(0.1)
        yield cluster


def write_through_followers(cluster):
    writers = HttpCallers(cluster, lambda _: ("PUT /key/k?forward", b"v"))
    for name in "bc":
        writers.repeat(name, 10, 0.05)
    cluster.wait(0.1)
    return writers


def probe(cluster):
    """Check that the followers are waiting for a former leader that is busy."""
    former = cluster.nodes["a"].server
    with probing() as probes:
        probes.record("a new leader", cluster.leader in ("b", "c"))
        is_busy = former.last_applied < former.consensus.commit_index
        probes.record("a busy former leader", is_busy)
        for name in "bc":
            forwarded = cluster.nodes[name].gateway._forwarding.count()
            probes.record(f"a write that {name} has forwarded", forwarded)


def transfer(cluster):
    cluster.begin("POST /leader", {}, name="a")


def remove(cluster):
    cluster.begin("DELETE /nodes/a?forward", name="a")


def remove_by_force(cluster):
    cluster.begin("DELETE /nodes/a?forward&force", name="a")


def stop(cluster):
    assert not cluster.stop("a").called


@pytest.mark.parametrize("hand_over", [transfer, remove, remove_by_force, stop])
def test_forwarded_writes_wait_for_a_former_leader_that_is_busy(cluster, hand_over):
    writers = write_through_followers(cluster)
    hand_over(cluster)
    cluster.wait(1)
    probe(cluster)
    assert not writers.count("ok")
    cluster.wait(4)
    assert {it.result for it in writers.outcomes} - {None} == {"ok"}


def test_forwarded_writes_do_not_wait_for_a_former_leader_that_freezes(cluster):
    writers = write_through_followers(cluster)
    transfer(cluster)
    cluster.wait(1)
    probe(cluster)
    cluster.program("a").process.is_paused = True
    cluster.wait(1.2)
    assert all("504" in it.result for it in writers.outcomes[:2])
