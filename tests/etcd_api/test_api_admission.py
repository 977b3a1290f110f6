"""Which requests in JSON wait in the node's write queue, and for what."""

import json
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from hraftd.node.etcd_api.wire import LONG_BYTES
from tests.etcd_api import kv
from tests.node.small_node import SmallNode
from tests.web import received

pytestmark = pytest.mark.medium

#: The fields of each method, and whether it is queued.
METHODS = {
    "kv/put": (kv("k"), True),
    "kv/txn": ({"success": [{"request_put": kv("k")}]}, True),
    "kv/range": ({"key": "aw=="}, False),
    "lease/keepalive": ({"ID": 7}, False),
}


def fill_window(node):
    return node.site._gateway._concurrency_limit.track(10**6, 0, Deferred())


def occupy_parser(node):
    request = SimpleNamespace(is_admitted=False)
    steps = (None for _ in range(1000))
    parsing = node.site.write_queue.admit_and_parse(request, steps, 1 << 20)
    return Deferred.fromCoroutine(parsing)


@pytest.mark.parametrize("obstacle", [fill_window, occupy_parser])
@pytest.mark.parametrize("size", [LONG_BYTES, LONG_BYTES + 1])
@pytest.mark.parametrize("method", METHODS)
def test_writes_wait_for_room_and_only_long_ones_for_the_parser(method, size, obstacle):
    fields, is_queued = METHODS[method]
    must_wait = is_queued and (obstacle is fill_window or size > LONG_BYTES)
    node = SmallNode()
    _, transport = node.connection
    blocker = obstacle(node).addErrback(lambda _: None)
    node.send(f"POST /v3/{method}", json.dumps(fields).ljust(size))
    node.clock.pump([0.025] * 8)
    assert node.site.write_queue.waiting == must_wait
    assert bool(transport.value()) != must_wait
    blocker.cancel()
    node.clock.pump([0.025] * 8)
    assert [answer.code for answer in received(transport.value())] == [200]
