"""Backups that contain users."""

from tests.etcd_api import kv
from tests.etcd_api.auth import SUFFIX, EtcdNode

ROOT = "root:root" + SUFFIX


def backup_of(node: EtcdNode) -> bytes:
    node.call(node.root, "kv/put", **kv("k", "in the backup"))
    response = node.open("GET /backup", user=ROOT).transport.value()
    return response.partition(b"\r\n\r\n")[2]
