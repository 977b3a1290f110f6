"""Backups that contain users."""

from tests.etcd_api import kv
from tests.etcd_api.auth import SUFFIX, EtcdNode

ROOT = "root:root" + SUFFIX


def backup_of(node: EtcdNode) -> bytes:
    node.call(node.root, "kv/put", **kv("k", "in the backup"))
    body, data = b"", node.open("GET /backup", user=ROOT).transport.value()
    data = data.partition(b"\r\n\r\n")[2]
    while size := int(data[: data.index(b"\r\n")], 16):
        data = data.partition(b"\r\n")[2]
        body, data = body + data[:size], data[size + 2 :]
    return body
