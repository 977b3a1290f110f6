"""Keys and transactions, on a single node and on a cluster of three."""

import json

import pytest
from twisted.internet.defer import fail
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.steps import STEP_DELAY_SECONDS
from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import ETCD_BATCH_VERSION, Delete, Set
from hraftd.node.kv.etcd import view
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Put
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable, unknown
from tests.etcd_api import WithNode, b64, kv
from tests.tools.site_cluster import SiteCluster
from tests.web import OneNode

A, B, Z = map(b64, "abz")


class KeyTests(WithNode):
    def propose(self, command: Set | Delete) -> None:
        self.node.server.propose(encode_command(command))

    def test_transaction_nesting_depth_is_limited(self) -> None:
        def nested(levels: int) -> bytes:
            opening = b'{"success": [{"request_txn": ' * (levels - 1)
            return opening + b"{}" + b"}]}" * (levels - 1)

        for levels, code in ((32, 200), (33, 400), (1000, 400)):
            pending = self.browser.start("POST", "/v3/kv/txn", nested(levels))
            self.browser.network.settle(0.0, 0.025, 0.025)
            answer = self.successResultOf(pending)
            assert answer.code == code
        assert "nested more than 32 levels" in answer.json["error"]

    @pytest.mark.medium
    def test_concurrent_puts_to_one_key_each_get_their_own_revision(self) -> None:
        """None of the writes waits for another."""
        # The first write also raises the wire version.
        self.response_to("kv/put", **kv("b", "1"))
        before = self.node.server.last_applied
        answers = [self.begin("kv/put", **kv("a", str(n))) for n in range(50)]
        self.browser.network.settle(0.0, 0.025)
        found = [self.successResultOf(answer).json for answer in answers]
        revisions = [int(answer["header"]["revision"]) for answer in found]
        assert revisions == [*range(before + 1, before + 51)]
        [a] = self.response_to("kv/range", key=A)["kvs"]
        assert (a["version"], a["value"]) == ("50", b64("49"))

    def test_concurrent_puts_share_a_command_only_if_the_tuning_says_so(self) -> None:
        for is_on in False, True:
            gateway = OneNode(self.clock, Tuning(etcd_batches=is_on)).gateway
            for key in b"a", b"b":
                gateway.write_etcd(EtcdCommand.of(Put(key)), OnFollower.FORWARD)
            self.clock.pump([0.0, 0.025, 0.025])
            assert (gateway.store.version >= ETCD_BATCH_VERSION) == is_on

    def test_put_returns_no_prev_kv_if_a_pending_delete_precedes_it(self) -> None:
        self.response_to("kv/put", **kv("a", "1"))
        self.propose(Delete("etcd/key/a"))
        assert self.response_to("kv/put", **kv("a", "2", prev_kv=True)) == {}

    def test_range_delete_removes_a_key_created_concurrently(self) -> None:
        self.response_to("kv/put", **kv("a", "1"))
        self.propose(Set((("etcd/key/b", "0 1 0 text\nx"), ("etcd/created", ""))))
        deleted = self.response_to("kv/deleterange", key=A, range_end=Z)
        assert deleted == {"deleted": "2"}
        assert self.response_to("kv/range", key=A, range_end=Z) == {}

    def fill(self, count: int) -> list[str]:
        names = [f"etcd/key/k{number:05}" for number in range(count)]
        self.propose(Set(tuple((name, "x") for name in names)))
        self.browser.network.settle(0.025)
        self.browser.finish_steps()
        return names

    def test_long_range_read_returns_a_consistent_snapshot(self) -> None:
        """Writes continue during the read, and do not make it restart."""
        names = self.fill(20 * DEFAULT_TUNING.etcd_step_keys)
        last = {"key": b64(names[-1][9:])}
        ranges = [{"key": A, "range_end": Z}, last]
        reading = self.begin("kv/txn", success=[{"request_range": r} for r in ranges])
        before = self.node.server.last_applied
        while not reading.called:
            self.propose(Set(((names[-1], "new"), ("etcd/key/l", "new"))))
            self.browser.network.settle(STEP_DELAY_SECONDS)
            assert self.node.server.last_applied < before + 200
        answer = self.successResultOf(reading).json
        assert self.node.server.last_applied > before + 5
        everything, one = (each["response_range"] for each in answer["responses"])
        assert int(answer["header"]["revision"]) <= before
        assert len(everything["kvs"]) == len(names)
        assert {each["value"] for each in everything["kvs"] + one["kvs"]} == {b64("x")}

    @pytest.mark.medium
    def test_long_write_runs_in_steps_but_becomes_visible_atomically(self) -> None:
        names = self.fill(10 * DEFAULT_TUNING.etcd_step_keys)
        deleting, counts = self.begin("kv/deleterange", key=A, range_end=Z), []
        while not deleting.called:
            counts.append(sum(map(bool, map(self.node.store.record, names))))
            self.browser.network.settle(STEP_DELAY_SECONDS)
        assert self.successResultOf(deleting).json["deleted"] == str(len(names))
        assert set(counts) <= {0, len(names)}
        assert len(counts) > 10

    @pytest.mark.medium
    def test_size_limit_applies_to_the_whole_nested_transaction(self) -> None:
        self.response_to("kv/put", **kv("a", "x" * (1 << 20)))
        reads = [{"request_range": {"key": A}}] * 9
        nested = {"request_txn": {"success": reads}}
        answer = self.ask("kv/txn", success=[{"request_put": kv("b")}, nested])
        assert answer.code == 413
        assert "exceeds 8388608 bytes" in answer.json["error"]
        self.fill(1000)
        count = {"request_range": {"key": A, "range_end": Z, "count_only": True}}
        answer = self.ask("kv/txn", success=[{"request_put": kv("b")}, *[count] * 200])
        assert f"more than {view.MAX_EXAMINED_BY_WRITE} keys" in answer.json["error"]
        assert self.response_to("kv/range", key=B) == {}

    def test_camel_case_names_and_null_fields_are_accepted(self) -> None:
        self.response_to("kv/put", **kv("a", "1", prevKv=None))
        self.response_to("kv/put", key=A, ignoreValue=True)
        fields = {"key": A, "rangeEnd": Z, "limit": -1, "sortOrder": None}
        response_to = self.response_to(
            "kv/txn", compare=None, success=[{"requestRange": fields}]
        )
        [found] = response_to["responses"][0]["response_range"]["kvs"]
        assert (found["value"], found["version"]) == (b64("1"), "2")

    def test_transaction_that_puts_and_deletes_the_same_key_is_refused(self) -> None:
        put = {"request_put": kv("b")}
        delete = {"request_delete_range": {"key": A, "range_end": Z}}
        either = {"request_txn": {"success": [put], "failure": [delete]}}
        for operations in (
            [put, delete],
            [delete, put],
            [either, put],
            [delete, either],
        ):
            answer = self.ask("kv/txn", failure=operations)
            assert "duplicate key" in answer.json["error"]
        self.response_to("kv/txn", success=[either], failure=[delete, delete])

    def test_malformed_stored_values_do_not_crash_a_node(self) -> None:
        """The native API can write arbitrary values to these keys."""
        junk = {
            "etcd/key/a": "9" * 5000 + " 1 1 text\n",
            "etcd/key/b": "0 1 0 base64\na",
            "etcd/key/c\u20ac": "",
            "etcd/lease/5": "soon",
            "etcd/leased/x": "",
            "etcd/paused": "-1",
        }
        self.propose(Set(tuple(junk.items())))
        self.response_to("lease/keepalive", ID=5)
        self.response_to("lease/revoke", ID=5)
        deleted = self.response_to("kv/deleterange", key=A, range_end=Z, prev_kv=True)
        assert deleted["deleted"] == "3"

    def test_deletes_are_accepted_when_the_disk_is_nearly_full(self) -> None:
        self.response_to("kv/put", **kv("a"))
        self.node.server.health.free_disk_bytes = 10_000
        assert self.response_to("kv/deleterange", key=A) == {"deleted": "1"}
        putting = self.begin("kv/put", **kv("a"))
        self.browser.network.settle(*[0.1] * 15)
        answer = self.successResultOf(putting)
        assert answer.code == 429
        assert answer.json["message"] == "etcdserver: mvcc: database space exceeded"

    def test_value_set_through_the_native_api_is_returned_unchanged(self) -> None:
        """Such a value lacks the metadata line that the etcd API puts first."""
        self.propose(Set((("etcd/key/a", "1 2 3 plain"),)))
        self.clock.advance(0.025)
        [a] = self.response_to("kv/range", key=A)["kvs"]
        assert a["value"] == b64("1 2 3 plain")
        assert a["version"] == "1"

    @pytest.mark.medium
    def test_oversized_or_invalid_requests_are_rejected_with_400(self) -> None:
        limits = self.node.gateway.limits
        put = {"request_put": kv("a")}
        for method, fields, problem in (
            ("kv/put", kv("a" * 1016), "the etcd key is longer than 1015 bytes"),
            ("kv/put", kv("é" * 254), "a non-ASCII byte counts as two"),
            ("kv/put", kv("a", "a" * (limits.max_value_bytes + 1)), "too large"),
            ("kv/txn", {"success": [put] * (limits.max_operations + 1)}, "too many"),
            ("kv/txn", {"success": [{}]}, "exactly one request"),
            ("kv/range", {"key": A, "sort_order": "UP"}, "not one of NONE"),
            ("kv/range", {"key": "?"}, "base64"),
            ("kv/range", {"key": A, "limit": "many"}, "int"),
            ("kv/range", {"key": A, "limit": 2**63}, "int"),
        ):
            answer = self.ask(method, **fields)
            assert answer.code == 400, (method, answer.body)
            assert problem in answer.json["message"]
        for body in (b"{", b"[]", b'{"success":[{"request_txn":' * 5000):
            pending = self.browser.start("POST", "/v3/kv/txn", body)
            self.browser.finish_steps()
            assert self.successResultOf(pending).code == 400

    def test_unsupported_method_returns_501(self) -> None:
        answer = self.ask("auth/user/list")
        assert (answer.code, answer.json["code"]) == (501, 12)

    def test_version_endpoint_reports_etcd_3_6(self) -> None:
        answer = self.successResultOf(self.browser.start("GET", "/version"))
        assert answer.json == {"etcdserver": "3.6.5", "etcdcluster": "3.6.0"}


class ClusterTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = SiteCluster()

    def start(self, name: str, method: str, **fields: object) -> object:
        body = json.dumps(fields).encode()
        return self.cluster.start(name, "POST", f"/v3/{method}", body)

    @pytest.mark.medium
    def test_transaction_of_serializable_ranges_needs_no_leader(self) -> None:
        """Etcd 3.5.30 answers the same ones without a majority."""
        self.cluster.group.cut("c")
        local = {"request_range": {"key": A, "serializable": True}}
        for code, fields in (
            (200, {"compare": [{"key": A}]}),
            (200, {"compare": [{"key": A}], "success": [local], "failure": [local]}),
            (503, {"success": [local], "failure": [{"request_range": {"key": A}}]}),
            (503, {"success": [{"request_txn": {"success": [local]}}]}),
        ):
            assert self.cluster.wait(self.start("c", "kv/txn", **fields)).code == code

    @pytest.mark.medium
    def test_no_node_is_starved_when_all_nodes_write_to_the_same_key(self) -> None:
        began = self.cluster.group.clock.seconds()
        answers = {name: [] for name in "abc"}
        while self.cluster.group.clock.seconds() < began + 0.3:
            for name, found in answers.items():
                if not found or found[-1].called:
                    found.append(self.start(name, "kv/put", **kv("a", name)))
            self.cluster.group.turn()
            self.cluster.network.settle(0.005)
        found = [self.cluster.wait(one) for some in answers.values() for one in some]
        assert {answer.code for answer in found} == {200}
        revisions = {answer.json["header"]["revision"] for answer in found}
        assert len(revisions) == len(found)
        assert min(map(len, answers.values())) > len(answers["a"]) / 10
        reading = self.start("b", "kv/range", key=A)
        [a] = self.cluster.wait(reading).json["kvs"]
        assert a["version"] == str(len(found))

    @pytest.mark.medium
    def test_no_write_is_lost_while_leadership_moves(self) -> None:
        """Each value is overwritten exactly once."""
        group, pending = self.cluster.group, {}
        for turn in range(60):
            if turn % 20 == 10:
                group.until(group.has_leader)
                group.leader().transfer_leadership(None)
            for name in "abc":
                value = f"{turn}{name}"
                fields = kv("a", value, prev_kv=True)
                pending[value] = self.start(name, "kv/put", **fields)
            group.turn()
            self.cluster.network.settle(0.01)
        answers = {value: self.cluster.wait(one) for value, one in pending.items()}
        done = {value: one.json for value, one in answers.items() if one.code == 200}
        assert len(done) > 150
        overwritten = [one.get("prev_kv", {}).get("value") for one in done.values()]
        assert len({*overwritten}) == len(overwritten)
        revisions = {one["header"]["revision"] for one in done.values()}
        assert len(revisions) == len(done)


class OutcomeTests(WithNode):
    def test_write_with_an_unknown_outcome_gets_504_even_if_the_leader_is_lost(
        self,
    ) -> None:
        """The outcome stays unknown even if the node cannot confirm its state."""
        requests = self.node.gateway
        self.patch(requests, "write_etcd", lambda *_: fail(unknown("no answer")))
        self.patch(
            requests,
            "until_fresh",
            lambda _: fail(unavailable(ErrorCode.NO_LEADER, "no leader")),
        )
        answer = self.begin("kv/put", **kv("a"))
        self.browser.network.settle(*[0.1] * 100)
        assert self.successResultOf(answer).code == 504
