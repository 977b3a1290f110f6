"""No planned end of a leadership fails a write, even during a long command."""

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.kv.store import KeyValueStore
from tests.laws.crowd import HttpCallers
from tests.laws.nodes import running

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


def transfer(cluster):
    cluster.begin("POST /leader", {}, name="a")


def remove(cluster):
    cluster.begin("DELETE /nodes/a?forward", name="a")


def stop(cluster):
    with cluster.program("a").running():
        assert isinstance(cluster.nodes["a"].stopService(), Deferred)


@pytest.mark.parametrize("hand_over", [transfer, remove, stop])
def test_forwarded_writes_wait_for_a_former_leader_that_is_busy(cluster, hand_over):
    writers = write_through_followers(cluster)
    hand_over(cluster)
    cluster.wait(1)
    assert not cluster.nodes["a"].server.leads
    assert not writers.count("ok")
    cluster.wait(4)
    assert {it.result for it in writers.outcomes} - {None} == {"ok"}


def test_forwarded_writes_do_not_wait_for_a_former_leader_that_freezes(cluster):
    writers = write_through_followers(cluster)
    transfer(cluster)
    cluster.wait(1)
    cluster.program("a").process.is_paused = True
    cluster.wait(1.2)
    assert all("504" in it.result for it in writers.outcomes[:2])
