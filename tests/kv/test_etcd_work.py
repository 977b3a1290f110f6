"""The work of etcd's commands is done in steps, and limited alike on all nodes."""

from math import inf

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set, Timestamped
from hraftd.node.kv.etcd.commands import EtcdCommand, evaluate
from hraftd.node.kv.etcd.layout import LEASES, name_of, written
from hraftd.node.kv.etcd.leases import expire
from hraftd.node.kv.etcd.requests import (
    Compare,
    DeleteRange,
    Grant,
    Operation,
    Put,
    Range,
    Revoke,
    Txn,
)
from hraftd.node.kv.etcd.view import View
from hraftd.node.kv.store import KeyValueStore

KEYS = [b"k%02d" % number for number in range(60)]
ALL = b"k", b"l"
STEP = 2

#: Requests with their work. It decides whether a command in the log is refused, so
#: these numbers must never change.
REQUESTS = {
    "compare range": (Txn([Compare(*ALL, version=1)]), 140),
    "compare keys": (Txn([Compare(key, version=1) for key in KEYS]), 120),
    "compare absent keys": (Txn([Compare(key + b"x") for key in KEYS]), 60),
    "read range": (Txn([], [Operation(request_range=Range(*ALL))]), 322),
    "read keys": (Txn([], [Operation(request_range=Range(key)) for key in KEYS]), 420),
    "put keys": (Txn([], [Operation(request_put=Put(key)) for key in KEYS]), 420),
}


#: Requests that sort keys in bulk, and so take fewer steps.
FIRST = Range(*ALL, limit=1, sort_order="ASCEND", sort_target="CREATE")
LARGE = Put(b"k30+", b"v" * 5000)
SORTS = {
    "first created": (Txn([], [Operation(FIRST)]), 146),
    "after a put": (Txn([], [Operation(request_put=LARGE), Operation(FIRST)]), 159),
}


@pytest.fixture(scope="module")
def view():
    store, requests = (
        KeyValueStore(),
        [Grant(1, 1), *(Put(key, lease=1) for key in KEYS)],
    )
    for index, request in enumerate(requests, 1):
        store.apply(index, encode_command(Timestamped(0, EtcdCommand.of(request))))
    return lambda limit=inf, is_bulk=False, step=STEP: View(
        store.etcd_state,
        index,
        index + 1,
        limit,
        step,
        get_all=store.etcd_state.get_all if is_bulk else None,
    )


@pytest.mark.parametrize("is_bulk", [False, True])
@pytest.mark.parametrize("name", REQUESTS | SORTS)
def test_request_is_refused_exactly_if_its_work_exceeds_the_limit(view, name, is_bulk):
    request, work = (REQUESTS | SORTS)[name]
    unlimited, enough, too_little = (
        run_to_completion(evaluate(view(limit, is_bulk), request, None))
        for limit in (inf, work, work - 1)
    )
    assert unlimited == enough != too_little


def test_request_with_many_keys_takes_many_steps(view):
    for request in DeleteRange(*ALL), Revoke(1), *(it for it, _ in REQUESTS.values()):
        assert len([*evaluate(view(), request, None)]) >= len(KEYS) // STEP, request


def test_sort_by_revision_takes_a_step_for_each_run_of_keys(view):
    assert len([*evaluate(view(), FIRST, None)]) >= len(KEYS) // view().bulk_step > 1


def test_sort_by_revision_handles_more_keys_in_a_step_than_other_sorts(view):
    by_version = Range(*ALL, limit=1, sort_order="ASCEND", sort_target="VERSION")
    assert not [*evaluate(view(step=len(KEYS) - 1), FIRST, None)]
    assert [*evaluate(view(step=len(KEYS) - 1), by_version, None)]


def test_command_can_read_a_revision_since_which_nothing_has_changed(view):
    requests = Range(*ALL), Range(*ALL, revision=view().revision)
    now, then = (run_to_completion(evaluate(view(), it, None)) for it in requests)
    assert now == then


@pytest.mark.parametrize("is_full_etcd", [False, True])
@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("size", [1023, 1024])
def test_bulk_reads_agree_with_single_reads(is_full_etcd, is_deleted, size):
    """Wire version 4 knows no negative leases, and each kilobyte counts as work."""
    store, names = KeyValueStore(), [*map(name_of, KEYS[:2])]
    value = written(b"", 0, 1, -7).ljust(size)
    store.apply(1, encode_command(Set(tuple((name, value) for name in names))))
    state = store.etcd_state
    bulk, single = (
        View(state, 1, 2, inf, STEP, is_full_etcd=is_full_etcd, get_all=state.get_all)
        for _ in range(2)
    )
    bulk.records(names, None)
    leases = [single.key_value(name).lease for name in names]
    assert bulk._examined == single._examined
    if is_deleted:
        bulk.changes[names[0]] = leases[0] = None
    assert bulk.leases_of(names) == leases


@pytest.mark.parametrize("due", [[f"{LEASES}1"], [*map(name_of, KEYS)]])
def test_expiry_of_many_keys_takes_many_steps(view, due):
    assert len([*expire(view(), due, 9000)]) >= len(KEYS) // STEP
