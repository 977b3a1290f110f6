"""Details in which hraftd follows etcd, found by comparing the two."""

import json
from base64 import encodebytes

import pytest

from hraftd.common.tuning import Tuning
from hraftd.node.kv.commands import Set
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Compare, Txn
from tests.etcd_api import WithNode, b64, kv
from tests.tools.grpc_codes import Code

A = b64("a")


class CompatibilityTests(WithNode):
    def test_put_checks_the_lease_before_the_key_except_in_a_transaction(
        self,
    ) -> None:
        put = {"key": A, "ignore_value": True, "lease": 5}
        assert "lease not found" in self.ask("kv/put", **put).json["error"]
        answer = self.ask("kv/txn", success=[{"request_put": put}])
        assert "key not found" in answer.json["error"]

    def test_negative_lease_id_names_no_lease(self) -> None:
        assert self.ask("kv/put", key=A, lease="-5").code == 404
        assert self.ask("lease/revoke", ID="-5").code == 404
        assert self.response_to("lease/timetolive", ID="-5")["TTL"] == "-1"

    def test_negative_lease_id_matters_only_in_the_branch_that_runs(self) -> None:
        puts = [{"request_put": kv("a", lease="-5")}]
        assert self.response_to("kv/txn", failure=puts)["succeeded"]
        assert self.ask("kv/txn", success=puts).code == 404

    def test_lease_can_have_a_negative_id(self) -> None:
        lease = str(-(2**63))
        self.response_to("lease/grant", ID=lease, TTL=60)
        assert self.node.store.version == 5
        for _ in range(2):
            self.response_to("kv/put", key=A, lease=lease)
        assert self.response_to("kv/range", key=A)["kvs"][0]["lease"] == lease
        assert self.response_to("lease/timetolive", ID=lease, keys=True)["keys"] == [A]
        self.response_to("lease/revoke", ID=lease)
        assert self.response_to("kv/range", key=A) == {}

    def test_stored_negative_lease_is_applied_as_in_0_7_0_until_version_5(self) -> None:
        value = "3 4 -5 text\nv"
        self.node.gateway.write(Set((("etcd/key/a", value),)))
        # An entry of an old log, which no version raises beforehand.
        compare = Compare(b"a", target="VALUE", value=value.encode())
        written = self.node.gateway.write(EtcdCommand(txn=Txn((compare,))))
        self.browser.finish_steps()
        assert not self.successResultOf(written).result.ran_else

    @pytest.mark.medium
    def test_delete_may_exceed_the_limit_of_wire_version_4(self) -> None:
        for count in 100, 41_000:
            pairs = tuple((f"etcd/key/a{number}", "") for number in range(count))
            self.node.gateway.write(Set(pairs))
            self.browser.finish_steps()
            deleting = self.begin("kv/deleterange", key=A, range_end=b64("b"))
            while not deleting.called:
                self.clock.advance(0.001)
                self.browser.network.settle()
            assert self.successResultOf(deleting).json["deleted"] == str(count)

    def test_unknown_fields_are_ignored_at_any_depth(self) -> None:
        put = {"requestPut": kv("a", colour={"key": 1}), "size": []}
        assert self.response_to("kv/txn", success=[put], colour=1)["succeeded"]
        assert "created" in self.watch(key=A, colour=1).text

    def test_base64_with_line_breaks_is_accepted(self) -> None:
        value = bytes(range(256))
        self.response_to("kv/put", key=f"{A}\r\n", value=encodebytes(value).decode())
        [found] = self.response_to("kv/range", key=A, rangeEnd=b64("b") + "\n")["kvs"]
        assert (found["key"], found["value"]) == (A, b64(value))

    def test_event_that_exceeds_a_fragment_is_sent_alone(self) -> None:
        self.node.site._watchers.tuning = Tuning(fragment_bytes=1)
        stream = self.watch(key=A, range_end=b64("c"), fragment=True)
        self.response_to("kv/txn", success=[{"request_put": kv(key)} for key in "ab"])
        _, *results = (json.loads(line)["result"] for line in stream.text.splitlines())
        shapes = [(len(each["events"]), each.get("fragment")) for each in results]
        assert shapes == [(1, True), (1, None)]

    def test_watch_rejects_a_nonzero_watch_id(self) -> None:
        assert "created" in self.watch(key=A, watch_id="0").text
        answer = self.ask("watch", create_request={"key": A, "watch_id": 1})
        assert (answer.code, answer.json["code"]) == (400, Code.INVALID_ARGUMENT)

    def test_watch_of_an_empty_range_is_cancelled(self) -> None:
        answer = self.ask("watch", create_request={"key": A, "range_end": A})
        assert answer.json["result"]["canceled"]

    def test_read_at_an_old_revision_succeeds_if_no_key_was_ever_written(self) -> None:
        revision = self.ask("kv/range", key=A).json["header"]["revision"]
        self.response_to("lease/grant", TTL=10)
        assert "kvs" not in self.response_to("kv/range", key=A, revision=revision)
