"""Klein leaves each request in a cycle, which must hold no data and no connection."""

import gc
import json
from itertools import product
from unittest.mock import Mock

import pytest
from twisted.internet.defer import fail
from twisted.internet.task import Clock

from hraftd.errors import Overloaded
from hraftd.node.web.responses import refused
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal
from tests.tools.cycles import dead_cycles, is_precious
from tests.web import SLOW_HEADER, OneNode
from tests.web.secure import Connection, request

pytestmark = pytest.mark.medium

LONG = "x" * 5000

REQUESTS = [
    ("PUT /key/k", LONG),
    ("PUT /key/k?ttl=never", LONG),
    ("POST /key", json.dumps({"k": LONG})),
    ("POST /txn", json.dumps({"then": [{"set": "k", "value": LONG}]})),
    ("POST /key", json.dumps({"k": LONG * 20, "": "an empty key is refused"})),
    ("POST /v3/kv/put", json.dumps({"key": "aw==", "value": LONG, "lease": 404})),
    ("POST /txn", LONG),
    ("GET /key/k", ""),
    ("GET /watch?prefix=k", ""),
    ("GET /events", ""),
]


@pytest.fixture(autouse=True)
def _without_collections():
    gc.disable()
    yield
    gc.enable()


def make_requests(node):
    for (line, body), headers, turns in product(REQUESTS, [[], [SLOW_HEADER]], [0, 5]):
        connection = Connection(node)
        connection.channel.dataReceived(request(line, None, body, *headers))
        node.clock.pump([0.025] * turns)
        connection.lose()
        # Mimic a real transport.
        connection.transport.producer = None


def test_requests_leave_nothing_precious_however_they_end():
    node = OneNode(Clock())
    gc.collect()
    make_requests(node)
    node.server.propose = lambda *_: fail(Overloaded())
    make_requests(node)
    node.clock.pump([0.025] * 5)
    found = dead_cycles(is_precious, lambda _: False)
    assert not found, "\n".join(found)


def test_refusal_that_has_been_sent_holds_no_variables_of_its_route():
    def route(body):
        # The variable and the traceback make a cycle, as a failed coroutine does.
        refusal = Refusal(ErrorCode.TOO_LARGE, "the body is too large")
        raise refusal

    gc.collect()
    try:
        route(LONG.encode())
    except Refusal as refusal:
        refused(Mock(uri=b"/key"), refusal)
    assert not dead_cycles(is_precious, lambda _: False)
