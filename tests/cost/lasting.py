"""Requests about one key, or none, beside the lasting history of many keys."""

from tests.cost.etcd_node import EtcdNode


def _node_with_changes(size):
    node = EtcdNode()
    node.request("PUT", "/kept-prefixes?prefix=app/")
    for value in "old", "new":
        node.request("POST", "/key", {f"app/{it}": value for it in range(size)})
    return node


def read_a_history_beside_changes(size, meter):
    node = _node_with_changes(size)
    with meter:
        found = node.request("GET", "/history?key=app/1&prefix=app/1/")
    assert [change["value"] for change in found["changes"]] == ["old", "new"]


def erase_a_key_beside_changes(size, meter):
    node = _node_with_changes(size)
    # A snapshot follows, which delays no write, and takes the values out of the log.
    node.store.on_erasure = lambda: None
    with meter:
        node.request("DELETE", "/history?key=app/1&prefix=app/1/")
    assert len(node.store.lasting.changes()) == 2 * (size - 1)


def keep_and_drop_a_prefix_beside_changes(size, meter):
    node = _node_with_changes(size)
    with meter:
        node.request("PUT", "/kept-prefixes?prefix=other/")
        node.request("DELETE", "/kept-prefixes?prefix=other/")
    assert len(node.store.lasting.changes()) == 2 * size
