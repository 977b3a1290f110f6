"""Costly HTTP requests are refused while a crowd gives up, and at no other time."""

import json

import pytest

from hraftd.common.overload.load_shedder import FLOOD_THRESHOLD
from hraftd.node.web.connections.channel import BUFFER_BYTES
from tests.overload.stalled import LARGE, StalledNode, post, request
from tests.web import received

pytestmark = pytest.mark.medium


@pytest.mark.parametrize(
    ("left", "pause", "waiting", "is_refused"),
    [
        (FLOOD_THRESHOLD, 0.03, FLOOD_THRESHOLD, True),
        (FLOOD_THRESHOLD, 0.04, FLOOD_THRESHOLD, False),
        (FLOOD_THRESHOLD, 0, FLOOD_THRESHOLD - 1, False),
        (FLOOD_THRESHOLD - 1, 0, 10 * FLOOD_THRESHOLD, False),
    ],
)
def test_refusal_needs_a_crowd_that_left_and_one_that_waits(
    left, pause, waiting, is_refused
):
    node = StalledNode()
    node.give_up(left, pause)
    node.crowd(waiting)
    assert node.refuses() == is_refused


def test_requests_of_other_sizes_are_not_refused():
    node = StalledNode()
    node.crowd(FLOOD_THRESHOLD, 10)
    node.give_up(FLOOD_THRESHOLD)
    node.crowd(FLOOD_THRESHOLD)
    sizes = 10, LARGE // 4, LARGE, LARGE * 4
    assert [node.refuses(it) for it in sizes] == [False, False, True, False]


@pytest.mark.parametrize("first", [100, LARGE // 2, len(post(LARGE)), LARGE * 2])
def test_refused_body_is_skipped_and_the_connection_serves_on(first):
    node = StalledNode()
    node.give_up(FLOOD_THRESHOLD)
    node.crowd(FLOOD_THRESHOLD)
    get = b"GET /key/k HTTP/1.1\r\nHost: x\r\n\r\n"
    data = post(LARGE) + get + get[:10]
    channel, transport = node.begin(data[:first])
    for start in range(first, len(data), 7000):
        channel.dataReceived(data[start : start + 7000])
    channel.dataReceived(get[10:] + get)
    node.clock.pump([0] * 5)
    refusal, *reads = received(transport.value())
    assert (refusal.code, refusal.json["code"]) == (503, "overloaded")
    assert [it.json for it in reads] == [{"k": "first"}] * 3
    assert not transport.disconnecting


@pytest.mark.parametrize(("pause", "seconds"), [(1.5, 20), (2.5, 2)])
def test_flood_ends_even_if_patient_callers_keep_retrying(pause, seconds):
    node = StalledNode()
    node.site.write_queue._timeout = 60
    node.give_up(FLOOD_THRESHOLD)
    node.crowd(FLOOD_THRESHOLD)
    began = node.clock.seconds()
    while node.refuses():
        node.clock.advance(pause)
    assert seconds <= node.clock.seconds() - began <= seconds + pause
    assert node.site.write_queue.waiting == FLOOD_THRESHOLD


def if_held(held="1", **fields):
    return {"if": [{"key": "k", "value": held}], "then": [{"set": "k", **fields}]}


#: A description in JSON, whose quotes must not count as the strings of a request.
LONG = json.dumps({f"field{it}": "value" for it in range(250)})


@pytest.mark.parametrize(
    ("line", "content", "is_renewal"),
    [
        ("PATCH /key/k?ttl=9", None, True),
        ("POST /txn", if_held(value="1", ttl=9), True),
        ("POST /txn", if_held(LONG, value=LONG, ttl=9), True),
        ("POST /txn", if_held(LONG, value="2", ttl=9), False),
        ("POST /txn", if_held(value="2", ttl=9), False),
        ("POST /txn", if_held(value="1"), False),
        ("POST /txn", {"then": [{"delete": "k"}]}, False),
        ("PUT /key/k?ttl=9", 1, False),
        ("DELETE /key/k", None, False),
    ],
)
def test_only_renewals_go_ahead_of_the_queue(line, content, is_renewal):
    node = StalledNode()
    _, transport = node.begin(request(line, content))
    assert all(it.code == 200 for it in received(transport.value()))
    assert node.site.write_queue.waiting == (0 if is_renewal else 1)


@pytest.mark.parametrize("first", [100, 5000, BUFFER_BYTES + 100])
@pytest.mark.parametrize(("keys", "code"), [(1, 200), (20, 503)])
def test_renewal_of_the_largest_size_passes_a_flood_however_it_arrives(
    first, keys, code
):
    """A transaction of the same size with many keys is refused, despite its TTLs."""
    node = StalledNode()
    node.give_up(FLOOD_THRESHOLD)
    node.crowd(FLOOD_THRESHOLD, BUFFER_BYTES)
    content = if_held(value="1", ttl=9)
    content["then"] += [{"delete": f"k{it}"} for it in range(1, keys)]
    body = json.dumps(content).ljust(BUFFER_BYTES)
    head = f"POST /txn HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    data = (head + body).encode()
    channel, transport = node.begin(data[:first])
    channel.dataReceived(data[first:])
    node.clock.pump([0.025] * 4)
    assert [it.code for it in received(transport.value())] == [code]
