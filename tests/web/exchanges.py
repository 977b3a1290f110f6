"""Single requests, and a test case that has a node to send them to."""

import json

from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraftd.node.gateway.limits import Limits
from tests.web import Answer, Browser, OneNode, connect, received


def exchange(node: OneNode, data: bytes) -> bytes:
    channel, transport = connect(node.site)
    channel.dataReceived(data)
    node.clock.pump([0.025] * 5)
    channel.connectionLost(Failure(ConnectionLost()))
    return transport.value()


def ask(node: OneNode, data: bytes) -> Answer:
    written = exchange(node, data)
    if data.startswith(b"HEAD"):
        # The response has the Content-Length of a GET response, but no body.
        assert written.endswith(b"\r\n\r\n")
    [answer] = received(written)
    return answer


class OneNodeTestCase(SynchronousTestCase):
    """An HTTP client and a real single-node cluster."""

    limits = Limits()

    def setUp(self) -> None:
        self.clock = Clock()
        self.node = OneNode(self.clock, limits=self.limits)
        self.browser = Browser(self.node.site, self.clock)

    def ask(self, *request: object, **more: object) -> Answer:
        """Make one request, and give the node the time it needs."""
        pending = self.browser.start(*request, **more)
        self.browser.finish_steps()
        self.browser.network.settle(0.0, 0.025, 0.025)
        answer = self.successResultOf(pending)
        assert answer.headers["Content-Type"] == "application/json"
        if answer.code >= 400 and answer.body:
            assert isinstance(answer.json["error"], str)
        return answer

    def set(self, **pairs: str) -> Answer:
        answer = self.ask("POST", "/key", json.dumps(pairs).encode())
        assert answer.code == 200
        return answer
