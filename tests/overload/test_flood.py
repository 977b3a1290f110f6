"""Costly HTTP requests are refused while a crowd gives up, and at no other time."""

import json

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.python.failure import Failure

from hraftd.overload.flood import CROWD
from tests.node.test_churn import Node
from tests.web import connect, received

pytestmark = pytest.mark.medium

LARGE = 40_000


def post(size):
    body = json.dumps({"k": "v" * size}).encode()
    head = b"POST /key HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body)
    return head + body


class StalledNode(Node):
    """A node whose window stays full, so that all writes are queued."""

    def __init__(self):
        super().__init__()
        self.ask("PUT /key/k", "first")
        self.site._gateway._window.track(10**6, 0, Deferred())

    def begin(self, data):
        channel, transport = connect(self.site)
        channel.dataReceived(data)
        self.clock.pump([0] * 5)
        return channel, transport

    def crowd(self, count, size=LARGE):
        return [self.begin(post(size))[0] for _ in range(count)]

    def give_up(self, count, pause=0.0):
        channels = self.crowd(count)
        self.clock.advance(0.5)
        for channel in channels:
            channel.connectionLost(Failure(ConnectionLost()))
            self.clock.advance(pause)

    def refuses(self, size=LARGE):
        channel, transport = self.begin(post(size))
        channel.connectionLost(Failure(ConnectionLost()))
        return [it.code for it in received(transport.value())] == [503]


@pytest.mark.parametrize(
    ("left", "pause", "waiting", "is_refused"),
    [
        (CROWD, 0.03, CROWD, True),
        (CROWD, 0.04, CROWD, False),
        (CROWD, 0, CROWD - 1, False),
        (CROWD - 1, 0, 10 * CROWD, False),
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
    node.crowd(CROWD, 10)
    node.give_up(CROWD)
    node.crowd(CROWD)
    sizes = 10, LARGE // 4, LARGE, LARGE * 4
    assert [node.refuses(it) for it in sizes] == [False, False, True, False]


@pytest.mark.parametrize("first", [100, LARGE // 2, len(post(LARGE)), LARGE * 2])
def test_refused_body_is_skipped_and_the_connection_serves_on(first):
    node = StalledNode()
    node.give_up(CROWD)
    node.crowd(CROWD)
    data = post(LARGE) + b"GET /key/k HTTP/1.1\r\nHost: x\r\n\r\n"
    channel, transport = node.begin(data[:first])
    for start in range(first, len(data), 7000):
        channel.dataReceived(data[start : start + 7000])
    node.clock.pump([0] * 5)
    refusal, read = received(transport.value())
    assert (refusal.code, refusal.json["code"]) == (503, "overloaded")
    assert read.json == {"k": "first"}
    assert not transport.disconnecting


@pytest.mark.parametrize(("pause", "seconds"), [(1.5, 20), (2.5, 2)])
def test_flood_ends_even_if_patient_callers_keep_retrying(pause, seconds):
    node = StalledNode()
    node.site.write_queue._timeout = 60
    node.give_up(CROWD)
    node.crowd(CROWD)
    began = node.clock.seconds()
    while node.refuses():
        node.clock.advance(pause)
    assert seconds <= node.clock.seconds() - began <= seconds + pause
    assert node.site.write_queue.waiting == CROWD
