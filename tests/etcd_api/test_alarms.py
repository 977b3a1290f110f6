"""A node has an alarm while its quota refuses writes, even before that is full."""

import pytest

from hraftd.node.etcd_api.execution import ALARM_SECONDS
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


def test_oversized_put_raises_no_alarm_while_most_of_the_quota_is_free() -> None:
    node = limited_node()
    node.call(None, "kv/put", **kv("first", "v" * (QUOTA // 3)))
    assert node.call(None, "kv/put", **kv("large", "v" * QUOTA)).code == 429
    assert not has_alarm(node)


@pytest.mark.parametrize(("size", "is_full"), [(60_000, False), (3_000, True)])
def test_alarm_ends_by_itself_unless_the_quota_is_full(
    size: int, is_full: bool
) -> None:
    node = limited_node()
    fill(node, size)
    node.clock.advance(ALARM_SECONDS - 1)
    assert has_alarm(node)
    node.clock.advance(1)
    assert has_alarm(node) == is_full


def test_refusal_on_the_shortcut_of_grpc_raises_the_alarm() -> None:
    node, size = limited_node(), 3_000
    client = Client(node)
    client.put(b"first", b"v" * size)
    node.gateway.quota.limit = lambda: 2 * size
    node.gateway.quota._credit = 0
    assert not has_alarm(node)
    assert client.put(b"k", b"v" * size).status[0] == Code.RESOURCE_EXHAUSTED
    assert has_alarm(node)


@pytest.mark.parametrize(("size", "status"), [(60_000, 200), (3_000, 412)])
def test_alarm_can_be_disarmed_unless_the_quota_is_full(size: int, status: int) -> None:
    node = limited_node()
    fill(node, size)
    assert node.call(None, "maintenance/alarm", action="DEACTIVATE").code == status
    assert has_alarm(node) == (status != 200)
