"""A node has an alarm once its quota refuses a write, however large that is."""

from __future__ import annotations

import pytest

from tests.etcd_api import b64, kv
from tests.etcd_api.auth import EtcdNode
from tests.etcd_api.grpc import Client
from tests.tools.grpc_codes import Code

pytestmark = pytest.mark.medium

QUOTA = 100_000


def limited_node() -> EtcdNode:
    node = EtcdNode()
    node.gateway.quota.limit = lambda: QUOTA
    return node


def has_alarm(node: EtcdNode) -> bool:
    is_listed = "alarms" in node.call(None, "maintenance/alarm").json
    assert (node.ask("GET /health").code == 503) == is_listed
    return is_listed


def fill(node: EtcdNode, size: int) -> None:
    for number in range(QUOTA // size + 1):
        if node.call(None, "kv/put", **kv(f"k{number}", "v" * size)).code != 200:
            return
    raise AssertionError


@pytest.mark.parametrize("size", [3_000, 20_000, 60_000])
def test_alarm_lasts_from_a_refusal_until_data_is_deleted(size: int) -> None:
    node = limited_node()
    node.call(None, "kv/put", **kv("first", "v" * 10_000))
    assert not has_alarm(node)
    fill(node, size)
    assert has_alarm(node)
    node.call(None, "kv/deleterange", key=b64("first"))
    assert not has_alarm(node)


def test_refusal_on_the_shortcut_of_grpc_raises_the_alarm() -> None:
    node, size = limited_node(), 3_000
    client = Client(node)
    client.put(b"first")
    node.gateway.quota.limit = lambda: size // 2
    node.gateway.quota._credit = 0
    assert not has_alarm(node)
    assert client.put(b"k", b"v" * size).status[0] == Code.RESOURCE_EXHAUSTED
    assert has_alarm(node)


@pytest.mark.parametrize(("size", "status"), [(2 * QUOTA, 200), (3_000, 412)])
def test_alarm_can_be_disarmed_unless_the_quota_is_full(size: int, status: int) -> None:
    node = limited_node()
    fill(node, size)
    assert node.call(None, "maintenance/alarm", action="DEACTIVATE").code == status
    assert has_alarm(node) == (status != 200)
