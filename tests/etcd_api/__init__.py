"""Tests of :mod:`hraftd.node.etcd_api`."""

import json
from base64 import b64encode
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.node.etcd_api.old_data.lease_sweeper import LeaseSweeper
from hraftd.node.gateway.expiry import Expiry
from tests.web import Answer, Browser, OneNode
from tests.web.streams import Stream


def b64(text: str | bytes) -> str:
    data = text.encode() if isinstance(text, str) else text
    return b64encode(data).decode()


def kv(key: str | bytes, value: str | bytes = "", **more: object) -> dict[str, object]:
    """Return the fields of a request to set a key."""
    return {"key": b64(key), "value": b64(value), **more}


class WithNode(SynchronousTestCase):
    """A real single-node cluster and a client for its etcd API."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.node = OneNode(self.clock)
        expiry = Expiry(self.node.server, self.node.store, self.clock)
        expiry.startService()
        LeaseSweeper(self.node.gateway, self.clock).startService()
        self.browser = Browser(self.node.site, self.clock)

    def begin(self, method: str, **fields: object) -> Any:
        """Send a request, and return a Deferred for the response."""
        body = json.dumps(fields).encode()
        return self.browser.start("POST", f"/v3/{method}", body)

    def ask(self, method: str, **fields: object) -> Answer:
        pending = self.begin(method, **fields)
        self.browser.finish_steps()
        self.browser.network.settle(0.0, 0.025, 0.025)
        return self.successResultOf(pending)

    def response_to(self, method: str, **fields: object) -> Any:
        """Return the content of a successful response, without its header."""
        answer = self.ask(method, **fields)
        assert answer.code == 200, answer.body
        content = answer.json
        content.pop("header", None)
        return content

    def watch(self, **fields: object) -> Stream:
        body = json.dumps({"create_request": fields}).encode()
        length = f"Content-Length: {len(body)}"
        stream = Stream(self.node.site, "/v3/watch", length, method="POST")
        stream.channel.dataReceived(body)
        self.clock.advance(0)
        return stream
