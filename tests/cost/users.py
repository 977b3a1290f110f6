"""Requests by one of many users."""

from tests.etcd_api import b64, kv
from tests.etcd_api.auth import EtcdNode


def log_in_and_write_beside_users(size, meter):
    node = EtcdNode()
    for number in range(size):
        node.add_user(f"user{number}", ("READWRITE", f"{number}/", f"{number}0"))
    node.enable()
    with meter:
        token = node.login("user1")
        put = node.call(token, "kv/put", **kv("1/a"))
        refused = node.call(token, "kv/range", key=b64("2/a"))
    assert (put.code, refused.code) == (200, 403)
