"""Keys and transactions, at one node and at three."""

from __future__ import annotations

import gc
import json
from functools import partial

from twisted.internet.defer import Deferred, fail
from twisted.trial.unittest import SynchronousTestCase

from hraftd.client import connections
from hraftd.client.connections import AnswerLost, Connections, NotSent
from hraftd.gateway.ranges import AT_ONCE
from hraftd.kv.command_bytes import encode_command
from hraftd.kv.commands import Delete, Set
from tests.servers import member
from tests.web.etcd import WithNode, b64, kv
from tests.web.test_anywhere import Cluster

A, B, Z = map(b64, "abz")


class KeyTests(WithNode):
    def propose(self, command: Set | Delete) -> None:
        self.node.server.propose(encode_command(command))

    def test_nesting_of_transactions_is_limited(self) -> None:
        def nested(levels: int) -> bytes:
            opening = b'{"success": [{"request_txn": ' * (levels - 1)
            return opening + b"{}" + b"}]}" * (levels - 1)

        for levels, code in ((32, 200), (33, 400), (1000, 400)):
            pending = self.browser.start("POST", "/v3/kv/txn", nested(levels))
            self.browser.network.settle(0.0, 0.025, 0.025)
            answer = self.successResultOf(pending)
            assert answer.code == code
        assert "nested more than 32 levels" in answer.json["error"]

    def test_many_writes_of_one_key(self) -> None:
        """None of them waits for another, and each has its own revision."""
        before = self.node.server.last_applied
        answers = [self.begin("kv/put", **kv("a", str(n))) for n in range(50)]
        self.browser.network.settle(0.0, 0.025)
        found = [self.successResultOf(answer).json for answer in answers]
        revisions = [int(answer["header"]["revision"]) for answer in found]
        assert revisions == [*range(before + 1, before + 51)]
        [a] = self.told("kv/range", key=A)["kvs"]
        assert (a["version"], a["value"]) == ("50", b64("49"))

    def test_other_writer(self) -> None:
        """What was written since an attempt began is seen by the next one."""
        self.told("kv/put", **kv("a", "1"))
        self.propose(Delete("etcd/key/a"))
        assert self.told("kv/put", **kv("a", "2", prev_kv=True)) == {}

    def test_other_writer_among_many(self) -> None:
        """One failure makes no others than those that depended on it."""
        before = self.node.server.last_applied
        self.propose(Set((("etcd/key/a", "0 1 0 text\nx"),)))
        pending = []
        for n in range(20):
            pending.append(self.begin("kv/put", **kv("a", str(n))))
            self.clock.advance(0.001)
        self.browser.network.settle(0.0, 0.025, 0.025)
        assert {self.successResultOf(answer).code for answer in pending} == {200}
        [a] = self.told("kv/range", key=A)["kvs"]
        assert a["version"] == "21"
        assert self.node.server.last_applied - before <= 2 * 21

    def test_created_while_deleted(self) -> None:
        """A key that another node creates while its range is deleted goes, too."""
        self.told("kv/put", **kv("a", "1"))
        self.propose(Set((("etcd/key/b", "0 1 0 text\nx"), ("etcd/created", ""))))
        deleted = self.told("kv/deleterange", key=A, range_end=Z)
        assert deleted == {"deleted": "2"}
        assert self.told("kv/range", key=A, range_end=Z) == {}

    def test_long_range(self) -> None:
        """A range is that of one moment, though it is read in steps."""
        count = 5 * AT_ONCE
        names = [f"etcd/key/{n:05}" for n in range(count)]
        self.propose(Set(tuple((name, "x") for name in names)))
        self.browser.network.settle(0.025)
        reading = self.begin("kv/range", key=b64("0"), range_end=b64("9"))
        self.assertNoResult(reading)
        self.propose(Delete(names[0]))
        self.propose(Set(((names[1], "new"), ("etcd/key/1", "x"))))
        self.clock.advance(0)
        self.browser.network.finish_steps()
        answer = self.successResultOf(reading).json
        keys = [kv["key"] for kv in answer["kvs"]]
        assert answer["count"] == str(count)
        assert answer["header"]["revision"] == answer["kvs"][0]["mod_revision"]
        assert answer["kvs"][0]["value"] == b64("new")
        assert keys == [*(b64(name[9:]) for name in names[1:]), b64("1")]

    def test_set_through_the_other_api(self) -> None:
        """A value without a line before it is taken as it is."""
        self.propose(Set((("etcd/key/a", "1 2 3 plain"),)))
        self.clock.advance(0.025)
        [a] = self.told("kv/range", key=A)["kvs"]
        assert a["value"] == b64("1 2 3 plain")
        assert a["version"] == "1"

    def test_limits(self) -> None:
        """Too much, and what no option of hraftd is, gets an error at once."""
        limits = self.node.requests.limits
        put = {"request_put": kv("a")}
        for method, fields, problem in (
            ("kv/put", kv("a" * limits.max_key_bytes), "a key holds at most"),
            ("kv/put", kv("a", "a" * (limits.max_value_bytes + 1)), "too large"),
            ("kv/txn", {"success": [put] * (limits.max_operations + 1)}, "too many"),
            ("kv/txn", {"success": [{}]}, "is one request"),
            ("kv/range", {"key": A, "min_mod_revision": 1}, "min_mod_revision"),
            ("kv/range", {"key": A, "sort_order": "UP"}, "none of NONE"),
            ("kv/range", {"key": "?"}, "base64"),
            ("kv/range", {"key": A, "limit": "many"}, "int"),
            ("kv/range", {"key": A, "limit": 2**63}, "int"),
        ):
            answer = self.ask(method, **fields)
            assert answer.code == 400, (method, answer.body)
            assert problem in answer.json["message"]
        for body in (b"{", b"[]", b'{"success":[{"request_txn":' * 5000):
            pending = self.browser.start("POST", "/v3/kv/txn", body)
            assert self.successResultOf(pending).code == 400

    def test_unknown(self) -> None:
        answer = self.ask("lock/lock", name=A)
        assert (answer.code, answer.json["code"]) == (501, 12)
        assert self.ask("kv/put", **kv("a", ignore_value=True)).json["code"] == 12

    def test_version(self) -> None:
        answer = self.successResultOf(self.browser.start("GET", "/version"))
        assert answer.json == {"etcdserver": "3.4.0", "etcdcluster": "3.4.0"}


class ClusterTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = Cluster()
        connect = partial(Connections, agent=self.cluster.network.agent)
        self.patch(connections, "Connections", connect)

    def start(self, name: str, method: str, **fields: object) -> object:
        body = json.dumps(fields).encode()
        return self.cluster.start(name, "POST", f"/v3/{method}", body)

    def test_one_key_everywhere(self) -> None:
        """
        Clients of all nodes write the same key, and none of them waits long.

        The leader's are faster, so it carries out the writes of the others, too.
        """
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

    def overtake(self, name: str) -> None:
        """Have a node send its writes to the leader."""
        site = self.cluster.network.sites[member(name).http]
        site.root._etcd._overtaken.note()

    def test_sent_together(self) -> None:
        """Writes wait for others while one is in flight. Each is done by itself."""
        self.overtake("b")
        writes = [kv("b"), kv("a", "1"), kv("b", lease=5), kv("a", prev_kv=True)]
        pending = [self.start("b", "kv/put", **fields) for fields in writes]
        _, _, refused, last = map(self.cluster.wait, pending)
        assert (refused.code, refused.json["code"]) == (404, 5)
        assert last.json["prev_kv"]["value"] == b64("1")
        site = self.cluster.network.sites[member("a").http]
        assert site._traffic.tally(b"POST", b"/v3/kv/txn").codes == {200: 2}

    def test_no_answer(self) -> None:
        """A follower does what the leader has not received, but nothing twice."""
        self.overtake("b")
        for error, code in ((AnswerLost(), 503), (NotSent(), 200)):
            self.patch(Connections, "ask", lambda *_, error=error: fail(error))
            pending = [self.start("b", "kv/put", **kv("a")) for _ in range(3)]
            assert {self.cluster.wait(one).code for one in pending} == {code}
        [a] = self.cluster.wait(self.start("b", "kv/range", key=A)).json["kvs"]
        assert a["version"] == "3"

    def test_client_is_gone(self) -> None:
        """Who leaves while a follower waits for what the leader did gets no answer."""
        self.overtake("b")
        server = self.cluster.group.servers["b"]
        self.patch(server, "until_applied", lambda _: Deferred())
        pending = self.start("b", "kv/put", **kv("a"))
        self.cluster.be_level()
        self.cluster.network.settle()
        pending.cancel()
        self.failureResultOf(pending)
        self.cluster.network.settle()
        gc.collect()
        assert self.flushLoggedErrors() == []

    def test_nothing_is_lost(self) -> None:
        """Each value is overwritten once, also while the leadership moves."""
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
