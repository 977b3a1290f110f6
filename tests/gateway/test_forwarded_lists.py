"""The etcd writes that a follower forwards in one list keep their own outcomes."""

from __future__ import annotations

from random import Random

import pytest
from twisted.python.failure import Failure

from hraftd.common.causes import Cause
from hraftd.common.releases import PeerVersion
from hraftd.errors import Overloaded
from hraftd.gateway.client_requests import Gateway
from hraftd.gateway.forwarding import OnFollower
from hraftd.gateway.writes.outcomes import Written
from hraftd.gateway.writes.version_gate import VersionGate
from hraftd.interfaces import ClientRequest, CommandList
from hraftd.kv.etcd.commands import EtcdCommand
from hraftd.kv.etcd.requests import Compare, DeleteRange, Operation, Put, Range, Txn
from hraftd.raft.errors import NotLeader
from hraftd.server.requests.error_codes import ErrorCode
from tests.gateway.test_leader_changes import SOON, cluster, freeze, gateway, wake
from tests.tools.seeds import SEED

KEYS = [b"first", b"second", b"third"]
PUTS = [Put(key, b"v") for key in KEYS]


def listing(group, name):
    """Return a gateway that sends lists, because no other member can share entries."""
    server, store = group.servers[name], group.stores[name]
    gate = VersionGate(server, store, lambda _: PeerVersion(5, "1.0.0"))
    return Gateway(
        server, store, group.clock, on_follower=OnFollower.FORWARD, gate=gate
    )


def submit(at, requests):
    return [at.write_etcd(EtcdCommand.of(it), OnFollower.FORWARD) for it in requests]


def outcomes(group, writes):
    group.until(lambda: all(write.is_done for write in writes), 1000)
    found = [write.outcome for write in writes]
    return [it.value if isinstance(it, Failure) else it for it in found]


def forwarded(group):
    """Return the length of each list that ``b`` has sent, and its single commands."""
    lengths = [len(each.commands) for each in group.sent_by("b", CommandList)]
    return lengths, len(group.sent_by("b", ClientRequest))


def indexes(group, keys=KEYS):
    """Return the index at which ``b`` has stored each key."""
    found = [group.stores["b"].stored(f"etcd/key/{key.decode()}") for key in keys]
    return [it and it[0] for it in found]


def create_or_read(key):
    put, read = Operation(request_put=Put(key, b"v")), Operation(Range(key))
    return Txn([Compare(key)], [put], [read])


def test_one_request_makes_an_entry_for_each_write() -> None:
    group = cluster()
    last = group.servers["a"].status().last_log_index
    applied = outcomes(group, submit(listing(group, "b"), PUTS))
    assert [it.index for it in applied] == [last + 1, last + 2, last + 3]
    assert indexes(group) == [last + 1, last + 2, last + 3]
    assert forwarded(group) == ([3], 0)


def test_each_transaction_in_a_list_has_its_own_result() -> None:
    group = cluster()
    requests = map(create_or_read, [b"lock", b"lock", b"other"])
    applied = outcomes(group, submit(listing(group, "b"), requests))
    assert [it.result.ran_else for it in applied] == [False, True, False]
    assert forwarded(group) == ([3], 0)


def test_other_writes_go_alone_and_keep_their_order() -> None:
    group = cluster()
    requests = [PUTS[0], DeleteRange(KEYS[1]), *PUTS[1:]]
    applied = outcomes(group, submit(listing(group, "b"), requests))
    assert [it.index for it in applied] == sorted(it.index for it in applied)
    assert forwarded(group) == ([1, 2], 1)


def test_large_values_that_may_be_read_count_towards_the_size_of_a_list() -> None:
    group = cluster()
    at = listing(group, "b")
    outcomes(group, submit(at, [Put(b"large", b"v" * (at.tuning.batch_bytes // 3))]))
    outcomes(group, submit(at, [create_or_read(b"large")] * 3))
    assert forwarded(group) == ([1, 2, 1], 0)


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (Overloaded("full", Cause.QUOTA_EXCEEDED), ErrorCode.QUOTA_EXCEEDED),
        (NotLeader(None), ErrorCode.NO_LEADER),
    ],
)
def test_refusal_of_one_write_leaves_the_others_applied(error, code) -> None:
    def check(command: bytes) -> None:
        if b"second" in command:
            raise error

    group = cluster()
    group.servers["a"].admission.check_command = check
    first, second, third = outcomes(group, submit(listing(group, "b"), PUTS))
    assert second.code is code
    assert indexes(group) == [first.index, None, third.index]
    assert forwarded(group) == ([3], 0)


def test_list_to_a_frozen_leader_is_unknown_and_never_sent_again() -> None:
    group = cluster()
    freeze(group, "a")
    writes = submit(listing(group, "b"), PUTS)
    assert all(it.is_unknown for it in outcomes(group, writes))
    wake(group, "a")
    group.ticks(SOON)
    assert forwarded(group) == ([3], 0)


@pytest.mark.parametrize("is_known_in_time", [True, False])
def test_older_leader_is_sent_no_list(is_known_in_time) -> None:
    group = cluster()
    at = listing(group, "b")
    writes = [] if is_known_in_time else submit(at, PUTS)
    for connection in group.network.connections:
        connection.version = PeerVersion(5, "0.8.0")
    assert [it.status for it in outcomes(group, writes)] == [503] * len(writes)
    assert [it.index for it in outcomes(group, submit(at, PUTS))] == indexes(group)
    assert forwarded(group) == ([], 3)


@pytest.mark.medium
@pytest.mark.parametrize("create", [listing, gateway], ids=["lists", "shared entries"])
def test_outcomes_are_true_whenever_the_leader_changes(create) -> None:
    rng, group, writes = Random(SEED), cluster(), {}
    gateways = {name: create(group, name) for name in "abc"}
    frozen = None
    for turn in range(300):
        keys = [b"%d/%d" % (turn, n) for n in range(rng.randint(1, 4))]
        at = gateways[rng.choice([name for name in gateways if name != frozen])]
        submitted = submit(at, [Put(key, b"v") for key in keys])
        writes.update(zip(keys, submitted, strict=True))
        if frozen and rng.random() < 0.02:
            wake(group, frozen)
            frozen = None
        elif not frozen and rng.random() < 0.03:
            freeze(group, frozen := rng.choice("abc"))
        elif at.leads and rng.random() < 0.2:
            at.changes.transfer(None).addErrback(lambda _: None)
        group.ticks(rng.randrange(2))
    if frozen:
        wake(group, frozen)
    found = outcomes(group, writes.values())
    group.ticks(100)

    seen = set()
    for key, outcome in zip(writes, found, strict=True):
        index, line = group.stores["b"].stored(f"etcd/key/{key.decode()}") or (0, b"")
        # The second number in the line counts the writes of the key.
        assert not index or line.split()[1] == b"1"
        if isinstance(outcome, Written):
            assert outcome.index == index
        elif not outcome.is_unknown:
            assert not index
        seen.add(getattr(outcome, "status", 200))
    # A shared entry is retried at the next leader, so it is seldom refused.
    assert seen >= ({200, 503, 504} if create is listing else {200, 504})
