"""Details in which hraftd follows etcd, found by comparing the two."""

from __future__ import annotations

import json
from base64 import encodebytes

from tests.web.etcd import WithNode, b64, kv

A = b64("a")


class CompatibilityTests(WithNode):
    def test_put_checks_the_lease_before_the_key_except_in_a_transaction(
        self,
    ) -> None:
        put = {"key": A, "ignore_value": True, "lease": 5}
        assert "lease not found" in self.ask("kv/put", **put).json["error"]
        answer = self.ask("kv/txn", success=[{"request_put": put}])
        assert "key not found" in answer.json["error"]

    def test_base64_with_line_breaks_is_accepted(self) -> None:
        value = bytes(range(256))
        self.response_to("kv/put", key=f"{A}\r\n", value=encodebytes(value).decode())
        [found] = self.response_to("kv/range", key=A, rangeEnd=b64("b") + "\n")["kvs"]
        assert (found["key"], found["value"]) == (A, b64(value))

    def test_watch_accepts_the_fragment_flag_but_rejects_a_nonzero_watch_id(
        self,
    ) -> None:
        stream = self.watch(key=A, fragment=True, watch_id="0")
        self.response_to("kv/put", **kv("a"))
        _, line = stream.text.splitlines()
        assert len(json.loads(line)["result"]["events"]) == 1
        answer = self.ask("watch", create_request={"key": A, "watch_id": 1})
        assert (answer.code, answer.json["code"]) == (400, 3)

    def test_watch_of_an_empty_range_is_cancelled(self) -> None:
        answer = self.ask("watch", create_request={"key": A, "range_end": A})
        assert answer.json["result"]["canceled"]

    def test_read_at_an_old_revision_succeeds_if_no_key_was_ever_written(self) -> None:
        revision = self.ask("kv/range", key=A).json["header"]["revision"]
        self.response_to("lease/grant", TTL=10)
        assert "kvs" not in self.response_to("kv/range", key=A, revision=revision)
