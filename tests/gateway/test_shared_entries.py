"""The etcd writes that share a log entry keep their own revisions and outcomes."""

import pytest
from attrs import evolve

from hraftd.node.kv.commands import ETCD_BATCH_VERSION
from hraftd.node.kv.etcd.requests import DeleteRange, Put
from hraftd.server.requests.error_codes import ErrorCode
from tests.gateway.batching import PUTS, create_or_read, indexes, outcomes, submit
from tests.gateway.leader_changes import SET, SOON, cluster, gateway, outcome
from tests.tools.sites import build_gateway

pytestmark = pytest.mark.parametrize("name", "ab", ids=["leader", "follower"])


def sharing(group, name, **options):
    store = group.stores[name]
    store.tuning = evolve(store.tuning, batch_result_bytes=1000)
    return build_gateway(group.servers[name], store, group.clock, **options)


def last_log_index(group):
    return group.servers["a"].status().last_log_index


@pytest.mark.medium
def test_writes_share_one_entry_and_have_consecutive_revisions(name):
    group = cluster()
    last = last_log_index(group)
    lock, no_lease = create_or_read(b"lock"), Put(b"x", lease=7)
    requests = [*PUTS, lock, lock, no_lease, DeleteRange(b"lock")]
    applied = outcomes(group, submit(sharing(group, name), requests))
    assert last_log_index(group) == last + 1
    assert [it.index - last for it in applied] == [1, 2, 3, 4, 5, 6, 7]
    results = [(it.result.status, it.result.ran_else) for it in applied[3:]]
    assert results == [(200, False), (200, True), (404, False), (200, False)]
    assert outcome(group, gateway(group, "b").write(SET), SOON).index == last + 8
    assert indexes(group) == [last + 1, last + 2, last + 3]


def test_writes_that_cannot_share_keep_their_place_in_the_order(name):
    group, wide = cluster(), DeleteRange(b"a", b"z")
    applied = outcomes(group, submit(sharing(group, name), [wide, *PUTS] * 2))
    found = [it.index for it in applied]
    assert found == sorted(set(found))


def test_skipped_write_is_submitted_again(name):
    group, swap = cluster(), Put(b"first", bytes(600), prev_kv=True)
    applied = outcomes(group, submit(sharing(group, name), [swap] * 3))
    assert '"version":"2"' in applied[-1].result.text


def test_write_that_exceeds_the_quota_is_refused_alone(name):
    group = cluster()
    gateways = {it: sharing(group, it, quota_bytes=lambda: 5000) for it in "ab"}
    requests = [PUTS[0], Put(b"large", bytes(9000)), PUTS[1]]
    first, refusal, last = outcomes(group, submit(gateways[name], requests))
    assert refusal.code is ErrorCode.QUOTA_EXCEEDED
    assert first.result.status == last.result.status == 200


def test_no_entry_is_shared_by_a_lone_write(name):
    group = cluster()
    outcomes(group, submit(sharing(group, name), PUTS[:1]))
    assert group.stores[name].version < ETCD_BATCH_VERSION
