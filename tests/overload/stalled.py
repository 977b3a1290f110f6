"""A node that has to queue every write."""

import json

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.python.failure import Failure

from tests.node.small_node import SmallNode
from tests.web import connect, received

LARGE = 40_000


def request(line, content):
    body = json.dumps(content) if content else ""
    head = f"{line} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    return (head + body).encode()


def post(size):
    return request("POST /key", {"k": "v" * size})


class StalledNode(SmallNode):
    """A node whose window stays full, so that all writes are queued."""

    def __init__(self):
        super().__init__()
        self.ask("PUT /key/k", "first")
        self.site._gateway._concurrency_limit.track(10**6, 0, Deferred())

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
