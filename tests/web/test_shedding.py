"""Which requests a busy node queues, and which it refuses without parsing them."""

import json

import pytest
from twisted.internet.defer import Deferred

from hraftd.common.overload.load_shedder import FLOOD_THRESHOLD
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.web.admission import MAX_CHEAP_BYTES
from hraftd.node.web.connections.channel import BUFFER_BYTES, Flow
from tests.node.small_node import SmallNode
from tests.overload.stalled import StalledNode
from tests.web import received


def request(line, length=0, header=""):
    """Return a request whose body is valid for ``PUT``, but not for ``POST``."""
    head = f"{line} HTTP/1.1\r\nHost: x\r\n{header}Content-Length: {length}\r\n\r\n"
    return head.encode() + bytes(length)


def codes(transport):
    return [answer.code for answer in received(transport.value())]


@pytest.mark.parametrize("path", ["/key", "/txn"])
def test_only_a_small_body_is_parsed_before_it_is_admitted(path):
    node = StalledNode()
    for length, expected in (MAX_CHEAP_BYTES, [400]), (MAX_CHEAP_BYTES + 1, []):
        assert codes(node.begin(request(f"POST {path}", length))[1]) == expected
    assert node.site.write_queue.waiting == 1


def fill_window(node):
    """Return a command that leaves no room for writes until it is given a result."""
    return node.site._gateway._concurrency_limit.track(10**6, 0, Deferred())


def padded(content, length):
    return json.dumps(content).ljust(length)


@pytest.mark.parametrize("length", [MAX_CHEAP_BYTES, MAX_CHEAP_BYTES + 1])
@pytest.mark.parametrize(
    ("line", "content"),
    [
        ("PUT /key/k", "v"),
        ("POST /key", {"k": "v"}),
        ("POST /txn", {"then": [{"delete": "k"}]}),
        ("DELETE /key?prefix=k", None),
    ],
)
def test_write_of_any_kind_and_size_waits_for_room(line, content, length):
    node = SmallNode()
    command, (_, transport) = fill_window(node), node.connection
    node.send(line, padded(content, length) if content else "")
    assert (codes(transport), node.site.write_queue.waiting) == ([], 1)
    command.callback(None)
    node.clock.pump([0.025] * 4)
    assert codes(transport) == [200]


def test_write_is_not_served_before_the_last_byte_of_its_body():
    node, data = SmallNode(), request("PUT /key/k", 10)
    channel, transport = node.connection
    for part, expected in (data[:-1], []), (data[-1:], [200]):
        channel.dataReceived(part)
        node.clock.pump([0.025] * 4)
        assert codes(transport) == expected


def test_long_write_is_not_queued_again_after_it_has_been_parsed():
    node = SmallNode()
    channel, transport = node.connection
    body = json.dumps({f"{it:04}": "v" * 100 for it in range(1000)})
    assert len(body) > DEFAULT_TUNING.large_body_bytes
    channel.dataReceived(request("POST /key", len(body))[: -len(body)] + body.encode())
    node.clock.advance(0)
    assert node.site.write_queue._parsing
    fill_window(node)
    node.clock.pump([0.025] * 40)
    assert codes(transport) == [200]


def test_renewals_do_not_starve_the_writes_that_they_overtake():
    node = StalledNode()
    _, transport = node.begin(request("DELETE /key/other"))
    node.clock.pump([0.025] * 4)
    assert codes(transport) == []
    node.ask("PATCH /key/k?ttl=9")
    node.clock.pump([0.025] * 4)
    assert codes(transport) == [200]


@pytest.mark.parametrize("waiting", [FLOOD_THRESHOLD - 1, FLOOD_THRESHOLD])
def test_flood_of_requests_for_many_keys_leaves_other_requests_alone(waiting):
    node = StalledNode()
    node.give_up(FLOOD_THRESHOLD)
    node.site.time_slicer.count = lambda flow: waiting * (flow is Flow.MANY_KEYS)
    shed = node.site.load_shedder.shed
    for line, length, is_costly in (
        ("GET /key?prefix=k", 0, True),
        ("GET /key/k", 0, False),
        ("POST /key", MAX_CHEAP_BYTES, False),
        ("POST /key", MAX_CHEAP_BYTES + 1, True),
        ("POST /key", BUFFER_BYTES, True),
        ("POST /key", BUFFER_BYTES + 1, False),
        ("PUT /key/k", BUFFER_BYTES // 4, False),
    ):
        channel, transport = node.begin(request(line, length))
        is_refused = is_costly and waiting == FLOOD_THRESHOLD
        assert (codes(transport) == [503]) == is_refused, (line, length)
        shed += is_refused
        assert node.site.load_shedder.shed == shed
        channel.connectionLost()


@pytest.mark.parametrize(
    ("line", "length", "is_complete", "is_refused"),
    [
        ("PUT /key/k", MAX_CHEAP_BYTES, True, False),
        ("PUT /key/k", MAX_CHEAP_BYTES + 1, False, True),
        ("POST /txn", MAX_CHEAP_BYTES, True, False),
        ("POST /txn", MAX_CHEAP_BYTES + 1, True, True),
        ("POST /txn", MAX_CHEAP_BYTES + 1, False, False),
        ("POST /txn", BUFFER_BYTES + 1, False, True),
    ],
)
def test_flood_refuses_a_large_write_once_it_cannot_be_a_renewal(
    line, length, is_complete, is_refused
):
    node = StalledNode()
    for _ in range(FLOOD_THRESHOLD):
        node.site.load_shedder.record_abandoned(1)
    node.site.write_queue.count_similar = lambda _: FLOOD_THRESHOLD
    data = request(line, length)
    _, transport = node.begin(data if is_complete else data[:-length])
    assert (codes(transport) == [503]) == is_refused


#: A request's line and body, and whether it may take milliseconds.
COSTS = [
    ("GET /key?prefix=k", "", True),
    ("GET /key/k", "", False),
    ("PUT /key/k", "v" * (MAX_CHEAP_BYTES + 1), False),
    ("POST /key", padded({"k": "v"}, MAX_CHEAP_BYTES), False),
    ("POST /key", padded({"k": "v"}, MAX_CHEAP_BYTES + 1), True),
]


@pytest.mark.parametrize(("line", "body", "is_slow"), COSTS, ids=range(len(COSTS)))
def test_only_requests_for_many_keys_use_a_turn_and_wait_for_one(line, body, is_slow):
    node = SmallNode()
    node.ask("PUT /key/k", "v")
    slicer, turns = node.site.time_slicer, []
    slicer.done = lambda: turns.append(line)
    node.ask(line, body)
    assert len(turns) == is_slow
    # No turn ever comes.
    slicer._is_scheduled = True
    node.send(line, body, "Accept: */*")
    assert slicer.waiting == is_slow


def test_listing_that_has_waited_for_a_fresh_state_also_waits_for_a_turn():
    node = SmallNode()
    slicer, turns = node.site.time_slicer, []
    channel, transport = node.connection
    channel.dataReceived(request("GET /key?level=strong"))
    assert (codes(transport), slicer.waiting) == ([], 0)
    slicer.has_time = lambda: False
    turn = Deferred()
    slicer.wait = lambda flow: turn
    node.clock.pump([0.025] * 5)
    assert codes(transport) == []
    slicer.done = lambda: turns.append("done")
    turn.callback(None)
    assert (codes(transport), turns) == ([200], ["done"])


def test_flood_changes_neither_the_limit_on_bodies_nor_the_end_of_a_connection():
    node = StalledNode()
    node.give_up(FLOOD_THRESHOLD)
    node.site.write_queue.count_similar = lambda _: FLOOD_THRESHOLD
    most = node.site.max_body_bytes
    for length, code in (most, 503), (most + 1, 413):
        head = request("POST /key", length, "Connection: close\r\n")[:-length]
        _, transport = node.begin(head)
        assert (codes(transport), transport.disconnecting) == ([code], True)


@pytest.mark.parametrize("leave", ["connectionLost", "readConnectionLost"])
@pytest.mark.parametrize(
    ("line", "flow"),
    [
        ("GET /readyz", Flow.PROBES),
        ("GET /key?prefix=k", Flow.MANY_KEYS),
        ("GET /status", Flow.OTHER),
    ],
)
def test_request_waits_with_its_kind_until_its_client_leaves(line, flow, leave):
    node = StalledNode()
    slicer, overload = node.site.time_slicer, node.site.load_shedder
    # No time slice ever comes.
    slicer._is_scheduled = True
    for seconds, shed in (0, 0), (1, 1):
        node.clock.advance(1)
        channel, _ = node.begin(request(line))
        assert (slicer.waiting, slicer.count(flow)) == (1, 1)
        node.clock.advance(seconds)
        getattr(channel, leave)()
        assert (slicer.waiting, overload.shed) == (0, shed)


def test_body_that_looks_like_a_probe_does_not_wait_with_the_probes():
    node = StalledNode()
    slicer, body = node.site.time_slicer, b"GET /readyz"
    channel, _ = node.begin(request("POST /join", len(body))[: -len(body)])
    slicer._is_scheduled = True
    channel.dataReceived(body)
    assert (slicer.waiting, slicer.count(Flow.PROBES)) == (1, 0)


def test_client_that_leaves_after_its_time_slice_has_not_given_up():
    node = StalledNode()
    node.site.time_slicer.add(lambda: None)
    channel, transport = node.begin(request("GET /status"))
    node.clock.advance(1)
    channel.connectionLost()
    assert (codes(transport), node.site.load_shedder.shed) == ([200], 0)
