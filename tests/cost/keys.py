"""Requests beside many keys or leases that they do not return."""

from tests.cost.etcd_node import EtcdNode


def put_and_get_beside_keys(size, meter):
    node = EtcdNode()
    node.put(f"key{number}" for number in range(size))
    with meter:
        node.call("kv/put", key="key1", value="new")
        found = node.call("kv/range", key="key1")
    assert found["kvs"][0]["value"] == "new"


def renew_and_revoke_beside_leases(size, meter):
    node = EtcdNode()
    for lease in range(1, size + 1):
        node.call("lease/grant", ID=lease, TTL=600)
        node.call("kv/put", key=f"key{lease}", value="v", lease=lease)
    with meter:
        node.call("lease/keepalive", ID=1)
        node.call("lease/revoke", ID=2)
    assert "kvs" not in node.call("kv/range", key="key2")


def hash_all_keys(size, meter):
    node = EtcdNode()
    node.put(f"key{number}" for number in range(size))
    with meter:
        response = node.call("maintenance/hashkv")
    assert response["hash"]
