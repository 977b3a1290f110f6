"""The weights of a log's entries, against sums over a plain list."""

from random import Random

from hraftd.raft.configuration import Configuration
from hraftd.raft.log import Log
from hraftd.raft.messages import Entry, NoOp, Snapshot
from hraftd.raft.outbox import MAX_COMMITTED
from hraftd.raft.roles import Follower
from tests.raft.one_server import server, tick_until


def test_weights_follow_every_change_of_the_log():
    rng, log = Random(1), Log(weigh=len)
    weights = {}
    for _ in range(400):
        choice = rng.random()
        if choice < 0.7:
            payload = rng.choice((NoOp(), b"x" * rng.randint(1, 9)))
            log.append([Entry(log.last_index + 1, 1, payload)])
            weights[log.last_index] = 1 if payload == NoOp() else len(payload)
        elif log.last_index > log.snapshot_index:
            index = rng.randint(log.snapshot_index + 1, log.last_index)
            snapshot = Snapshot(index, 1, Configuration(), 1, b"")
            if choice < 0.85:
                log.truncate(index)
            elif choice < 0.97:
                log.compact(snapshot, rng.randint(log.first_index - 1, index))
            else:
                log.install(snapshot)
        kept = range(log.first_index, log.last_index + 1)

        def total(after, last, kept=kept):
            return sum(weights[index] for index in kept if after < index <= last)

        edges = range(log.first_index - 1, log.last_index + 1)
        edge, limit = rng.choice(edges), rng.randint(0, 20)
        assert log.weights.between(0, edge) == total(0, edge)
        assert log.weights.last_within(edge, limit) == max(
            last for last in edges if total(edge, last) <= limit
        )
        assert log.weights.count_within(edge, limit) == edge - min(
            after for after in edges if total(after, edge) <= limit
        )


def test_heavy_entries_leave_memory_sooner():
    log = Log([Entry(index, 1, b"x" * 10) for index in range(1, 9)], weigh=len)
    log.forget(8, 39, 10_000)
    assert log.memory_index == 5
    assert log.weights.between(0, 8) == 80


def with_backlog(entries, voters="abc"):
    core = server(log=[1] * entries, voters=voters)
    core.commit_to(entries)
    return core


def ticks_to_campaign(core):
    return tick_until(core, lambda: not isinstance(core.role, Follower))


def test_entries_that_the_driver_still_holds_count_towards_a_batch():
    core = with_backlog(3 * MAX_COMMITTED)
    sizes = [len(core.ready(None, applied).committed) for applied in (0, 0, 10)]
    assert sizes == [MAX_COMMITTED, 0, 10]


def test_server_with_a_backlog_campaigns_after_any_other_would_have():
    timeout = server().timing.election_timeout
    assert ticks_to_campaign(with_backlog(MAX_COMMITTED)) <= 2 * timeout
    assert 3 * timeout < ticks_to_campaign(with_backlog(MAX_COMMITTED + 1))
    assert ticks_to_campaign(with_backlog(MAX_COMMITTED + 1, voters="a")) == 1


def test_server_campaigns_as_soon_as_its_backlog_is_gone():
    core = with_backlog(MAX_COMMITTED + 1)
    tick_until(core, lambda: core.ticks_to_election == 0)
    core.ready()
    assert ticks_to_campaign(core) == 1
