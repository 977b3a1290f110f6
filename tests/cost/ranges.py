"""Ranges of etcd's keys that return only a small part of what they concern."""

from random import Random
from unittest.mock import patch

from hraftd.common.tuning import Tuning
from hraftd.node.kv import records
from tests.cost.etcd_node import EtcdNode
from tests.tools.etcd_json import encoded, prefix

#: A queue has no index by age, so each waiter takes a few lines. Decoding and sorting
#: them one at a time takes about forty.
LINES_PER_WAITER = 12

#: A few hundred keys fill several leaves.
_SMALL_LEAVES = Tuning(leaf_keys=400, sorted_leaves=4)


def _read_scattered_prefixes(size, meter, read, insert):
    """Read prefixes of ten keys anywhere, each after keys were inserted anywhere."""

    def metered_sort(keys):
        meter.total += len(keys) * len(keys).bit_length()
        return sorted(keys)

    node, rng = EtcdNode(_SMALL_LEAVES), Random(1)
    node.put(f"key{number:05}" for number in range(size))
    prefixes = [f"key{number:04}" for number in range(size // 10)]
    # A leaf is sorted once after each split, and rising keys have left them all full.
    node.put(f"{each}x" for each in prefixes)
    for each in prefixes[::5]:
        read(node, each)
    for number in range(20):
        insert(node, [f"{it}x{number}" for it in rng.sample(prefixes, 1 + number % 12)])
        with patch.object(records, "sorted", metered_sort, create=True), meter:
            assert len(read(node, rng.choice(prefixes))) == 10


def small_etcd_ranges_among_keys(size, meter):
    def read(node, key):
        return node.call("kv/range", **prefix(key), limit=10)["kvs"]

    _read_scattered_prefixes(size, meter, read, EtcdNode.put)


def small_listings_among_keys(size, meter):
    def read(node, key):
        return node.request("GET", f"/key?prefix=etcd/key/{key}&limit=10")["keys"]

    def insert(node, keys):
        node.request("POST", "/key", {f"etcd/key/{key}": "v" for key in keys})

    _read_scattered_prefixes(size, meter, read, insert)


def keys_at_an_old_revision_beside_changes(size, meter):
    node = EtcdNode()
    revision = node.put(["changed", "kept"])
    node.put(f"other{number}" for number in range(size))
    node.put(["changed", "created"])
    with meter:
        found = [
            node.call("kv/range", key=key, revision=revision).get("kvs", [])
            for key in ("changed", "kept", "created", "never")
        ]
    assert [[it["version"] for it in each] for each in found] == [[1], [1], [], []]


def list_at_an_old_revision_beside_changes(size, meter):
    node = EtcdNode()
    revision = node.put(f"key{number:05}" for number in range(size))
    node.put(f"other{number}" for number in range(10 * size))
    with meter:
        for start in range(0, size, 5):
            span = {"key": f"key{start:05}", "range_end": "kez"}
            page = node.call("kv/range", **span, limit=5, revision=revision)
            assert page["count"] == size - start


def page_at_a_recent_revision_after_an_older_list(size, meter):
    node = EtcdNode()
    page = prefix("key") | {"limit": 5}
    old = node.put(["key"])
    recent = node.put(f"key{number}" for number in range(size))
    node.put(["key"])
    node.call("kv/range", **page, revision=old)
    with meter:
        assert node.call("kv/range", **page, revision=recent)["count"] == size + 1


def _queue(size):
    """Return a node on which the lease 1 holds the lock ``q``, before many waiters."""
    node = EtcdNode()
    node.call("lease/grant", ID=1, TTL=600)
    node.call("kv/put", key="q/1", lease=1)
    node.put(f"q/0{number}" for number in range(size))
    return node


def join_a_queue_as_go_does(size, meter):
    node = _queue(size)
    first = prefix("q/") | {"limit": 1, "sort_order": "ASCEND", "sort_target": "CREATE"}
    operations = [{"request_put": {"key": "q/2"}}, {"request_range": first}]
    with meter:
        _, found = node.call("kv/txn", success=operations)["responses"]
    assert found["response_range"]["kvs"][0]["key"] == "q/1"
    assert meter.total < LINES_PER_WAITER * size


def take_a_lock_before_a_queue(size, meter):
    node = _queue(size)
    with meter:
        held = node.call("lock/lock", name=encoded("q", "key"), lease=1)
    assert held["key"] == "q/1"
    assert meter.total < LINES_PER_WAITER * size


def count_among_keys(size, meter):
    node = EtcdNode()
    node.put(f"key{number}" for number in range(size))
    with meter:
        assert node.call("kv/range", **prefix("key"), count_only=True)["count"] == size
