"""A node with open watches."""

import json

from prometheus_client.parser import text_string_to_metric_families

from tests.web.exchanges import OneNodeTestCase
from tests.web.streams import Stream


class Watched(OneNodeTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.history = self.node.store.history
        self.watchers = self.node.site._watchers

    def watch(self, path: str = "/watch", *headers: str, method: str = "GET") -> Stream:
        stream = Stream(self.node.site, path, *headers, method=method)
        self.settle()
        return stream

    def settle(self, seconds: float = 0.0) -> None:
        self.clock.advance(seconds)
        for _ in range(20):
            self.clock.advance(0)

    def put(self, **pairs: str) -> int:
        index = self.set(**pairs).json["index"]
        self.settle()
        return index

    def transact(self, *operations: dict[str, str]) -> int:
        """Apply operations in a single entry, and return its index."""
        body = json.dumps({"then": operations}).encode()
        answer = self.ask("POST", "/txn", body)
        assert answer.code == 200
        self.settle()
        return answer.json["index"]

    def dropped(self) -> dict[str, float]:
        """Return the number of dropped watchers by reason, from the metrics."""
        pending = self.browser.start("GET", "/metrics")
        text = self.successResultOf(pending).body.decode()
        return {
            sample.labels["reason"]: sample.value
            for family in text_string_to_metric_families(text)
            for sample in family.samples
            if sample.name == "hraftd_watchers_dropped_total"
        }
