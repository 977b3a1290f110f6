"""A node in memory, and a client of its etcd API that checks each response."""

import json

from twisted.internet.task import Clock

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.gateway.expiry import Expiry
from tests.tools.etcd_json import decoded, encoded
from tests.web import Browser, OneNode


class EtcdNode(OneNode):
    def __init__(self, tuning=DEFAULT_TUNING):
        super().__init__(Clock(), tuning)
        Expiry(self.server, self.store, self.clock).startService()
        self.browser = Browser(self.site, self.clock)

    def call(self, method, **fields):
        """Make a request, in the notation of :mod:`tests.tools.etcd_json`."""
        return decoded(self.request("POST", f"/v3/{method}", encoded(fields)))

    def request(self, method, path, content=None):
        """Make a request in either API, and return its JSON."""
        answers = []
        body = b"" if content is None else json.dumps(content).encode()
        self.browser.start(method, path, body).addBoth(answers.append)
        self.browser.finish_steps()
        if not answers:
            self.browser.network.settle(0.0, 0.025, 0.025)
        [answer] = answers
        assert answer.code == 200, answer.body
        return answer.json

    def put(self, keys):
        """Write keys, a hundred in each transaction, and return the last revision."""
        keys = list(keys)
        for start in range(0, len(keys), 100):
            puts = [
                {"request_put": {"key": key, "value": "v"}}
                for key in keys[start : start + 100]
            ]
            response = self.call("kv/txn", success=puts)
        return response["header"]["revision"]
