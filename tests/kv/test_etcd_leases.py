"""What a leader can tell about leases before it proposes the entry that ends them."""

import pytest

from hraftd.node.kv.commands import Set
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.layout import (
    LEASES,
    KeyValue,
    attachment_of,
    attachments_to_store,
    is_lease_name,
    name_of,
)
from hraftd.node.kv.etcd.leases import (
    MAX_STEP,
    events_exceed,
    expired_ids,
    first_leases,
    lease_value,
)
from hraftd.node.kv.etcd.requests import Grant, Put
from tests.kv.observers import Store

NAME = f"{LEASES}7"


def test_outage_extends_a_lease_however_soon_the_next_entry_follows():
    store, ttl, outage = Store(), 2000, 200
    store.run(EtcdCommand.of(Grant(7, ttl // 1000)))
    for now in [*range(MAX_STEP + outage, ttl, MAX_STEP), ttl - 1]:
        store.run(None, now)
    assert [*expired_ids(store.etcd_state, [NAME], ttl + outage - 1)] == []
    assert [*expired_ids(store.etcd_state, [NAME], ttl + outage)] == [7]


def test_lease_does_not_end_early_if_it_claims_an_outage_that_never_was():
    """Any value can be stored through hraftd's own API."""
    store, ttl = Store(), 100
    store.run(Set(((NAME, lease_value(1, paused=50)),), ttl))
    assert [*expired_ids(store.etcd_state, [NAME], ttl - 1)] == []


def test_size_of_events_can_be_estimated_if_a_leased_key_is_missing():
    store = Store()
    store.run(Set(((attachment_of(7, name_of(b"gone")), ""),)))
    assert events_exceed(store.etcd_state, [7], 0)
    assert not events_exceed(store.etcd_state, [7], 1000)


@pytest.mark.parametrize(
    ("max_keys", "expected"), [(1, [1]), (2, [1]), (3, [1, 2]), (99, [1, 2, 10])]
)
def test_batch_of_leases_ends_once_it_has_enough_keys(max_keys, expected):
    store, leases = Store(), [1, 2, 10]
    for lease in leases:
        store.run(EtcdCommand.of(Grant(lease, 9)))
        for letter in b"a", b"b":
            store.run(EtcdCommand.of(Put(b"%d%b" % (lease, letter), lease=lease)))
    assert [*first_leases(store.etcd_state, leases, max_keys)] == expected


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (0, 0, {}),
        (0, 7, {7: ""}),
        (7, 7, {7: ""}),
        (7, 8, {7: None, 8: ""}),
        (7, 0, {7: None}),
    ],
)
def test_put_changes_only_the_attachments_to_its_old_and_new_lease(old, new, expected):
    name = name_of(b"k")
    before, after = (KeyValue(b"k", b"", 1, 1, lease=lease) for lease in (old, new))
    assert attachments_to_store(name, before, after) == {
        attachment_of(lease, name): value for lease, value in expected.items()
    }


def test_lease_id_has_64_bits():
    ids = -(2**63) - 1, -(2**63), 2**63 - 1, 2**63
    assert [is_lease_name(f"{LEASES}{it}") for it in ids] == [False, True, True, False]
