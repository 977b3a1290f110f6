"""A page is short only at the end, and large responses stay within the budget."""

from bisect import bisect_left
from random import Random

import pytest
from attrs import evolve
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from hraftd.common.steps import STEP_DELAY_SECONDS
from hraftd.common.tuning import Tuning
from hraftd.node.etcd_api import execution
from hraftd.node.kv.etcd import keys
from hraftd.node.web.connections.backpressure import STALLED_TICKS, TICK_SECONDS, Output
from tests.etcd_api import WithNode, b64, kv
from tests.etcd_api.grpc import Client, framed, message, parse
from tests.tools.grpc_codes import Code
from tests.web import Browser, OneNode

pytestmark = pytest.mark.medium

BUDGET = 200_000
ALL = {"key": b64("\0"), "range_end": b64("\0")}
EVERYTHING = message((1, b"\0"), (2, b"\0"))
KVS, VALUE = 2, 5


class LargeReadTests(WithNode):
    def setUp(self):
        self.clock = Clock()
        tuning = Tuning(
            output_bytes=BUDGET, small_response_bytes=2000, etcd_step_bytes=4000
        )
        self.node = OneNode(self.clock, tuning)
        self.browser = Browser(self.node.site, self.clock)
        self.budget = self.node.site.output_budget
        # Together, these fill more than half of the budget, in either encoding.
        self.values = [Random(number).randbytes(5000) for number in range(21)]
        self.revisions = {
            number: self.put(f"{number:02}", self.values[number])
            for number in Random(0).sample(range(21), 21)
        }

    def put(self, key, value):
        return int(self.ask("kv/put", **kv(key, value)).json["header"]["revision"])

    def assert_complete(self, response):
        assert [parse(each)[VALUE][0] for each in response[KVS]] == self.values

    def test_filtered_page_is_full_however_many_keys_its_range_has(self):
        self.patch(keys, "MAX_SORTED", 2)
        self.patch(execution, "MAX_EXAMINED_BY_READ", 2)
        random = Random(1)
        for _ in range(40):
            oldest = random.choice([*self.revisions.values()])
            limit, order = random.randrange(15), random.choice(["NONE", "DESCEND"])
            passing = [it for it in range(21) if self.revisions[it] >= oldest]
            passing.sort(reverse=order == "DESCEND")
            expected = [b64(self.values[it]) for it in passing[: limit or None]]
            page = self.response_to(
                "kv/range",
                **ALL,
                limit=limit,
                sort_order=order,
                min_mod_revision=oldest,
            )
            assert [each["value"] for each in page["kvs"]] == expected
            assert ("more" in page) == (len(expected) < len(passing))
            assert self.budget.used == 0

    def test_filter_applies_whatever_the_keys_are_sorted_by(self):
        oldest = sorted(self.revisions.values())[10]
        passing = [it for it in range(21) if self.revisions[it] >= oldest]
        by_age = self.revisions.get
        targets = {"VALUE": self.values.__getitem__, "CREATE": by_age, "MOD": by_age}
        for target, key in (targets | {"VERSION": None}).items():
            order = {"sort_target": target, "sort_order": "ASCEND"}
            page = self.response_to("kv/range", **ALL, **order, min_mod_revision=oldest)
            expected = [b64(self.values[it]) for it in sorted(passing, key=key)]
            assert [each["value"] for each in page["kvs"]] == expected

    def test_large_run_of_keys_is_not_copied_to_join_it_to_its_neighbors(self):
        sent, send = [], Output.send
        self.put("20", bytes(8000))
        self.patch(Output, "send", lambda it, data: sent.append(data) or send(it, data))
        self.response_to("kv/range", **ALL)
        large = [it for it in sent if len(it) > 4 * self.budget.small_bytes]
        assert {it[:6] for it in large} == {b'{"key"'}

    def test_page_is_the_same_however_it_is_divided_into_runs(self):
        random = Random(2)
        for step_keys, step_bytes in (1, 10**6), (4, 10**6), (300, 1), (300, 20_000):
            tuning = Tuning(etcd_step_keys=step_keys, etcd_step_bytes=step_bytes)
            self.node = OneNode(self.clock, tuning)
            self.browser = Browser(self.node.site, self.clock)
            for number, value in enumerate(self.values):
                revision = self.put(f"{number:02}", value)
            self.put("05", "later")
            for _ in range(5):
                first, end = sorted(random.sample(range(22), 2))
                limit = random.randrange(12)
                expected = self.values[first:end][: limit or None]
                span = b"%02d" % first, b"%02d" % end
                fields = (1, span[0]), (2, span[1]), (3, limit), (4, revision)
                found = Client(self.node).call("KV/Range", message(*fields)).response
                assert [parse(each)[VALUE][0] for each in found[KVS]] == expected
                page = self.response_to(
                    "kv/range",
                    key=b64(span[0]),
                    range_end=b64(span[1]),
                    limit=limit,
                    revision=revision,
                )
                assert [each["value"] for each in page["kvs"]] == [*map(b64, expected)]
                assert page["count"] == str(end - first)
                assert ("more" in page) == (len(expected) < end - first)

    def test_filter_in_a_logged_command_keeps_the_limit_of_earlier_releases(self):
        self.patch(keys, "MAX_SORTED", 2)
        page = {"request_range": ALL | {"min_mod_revision": 1, "limit": 1}}
        answer = self.ask("kv/txn", success=[page, {"request_put": kv("a")}])
        assert "cannot sort" in answer.json["error"]

    def test_transaction_costs_the_same_however_it_is_divided_into_runs(self):
        def is_accepted(limit):
            self.patch(execution, "MAX_EXAMINED_BY_READ", limit)
            page = ALL | {"limit": 8}
            return self.ask("kv/txn", success=[{"request_range": page}]).code == 200

        cost = bisect_left(range(1000), True, key=is_accepted)
        gateway = self.node.gateway
        gateway.tuning = evolve(gateway.tuning, etcd_step_bytes=BUDGET)
        assert (is_accepted(cost - 1), is_accepted(cost)) == (False, True)

    def test_nested_transaction_over_grpc(self):
        inner = message((2, message((1, EVERYTHING))))
        call = Client(self.node).call("KV/Txn", message((2, message((4, inner)))))
        nested = parse(parse(call.response[3][0])[4][0])
        self.assert_complete(parse(parse(nested[3][0])[1][0]))
        assert self.budget.used == 0

    def test_only_a_page_that_could_never_fit_ends_early_with_a_warning(self):
        self.put("last", bytes(50_000))
        with capturedLogs() as events:
            for _ in range(2):
                page = self.response_to("kv/range", **ALL, limit=100)
        assert (len(page["kvs"]), page["more"], page["count"]) == (21, True, "22")
        assert sum("ended early" in formatEvent(each) for each in events) == 1
        assert self.ask("kv/range", **ALL).code == 413
        assert self.budget.used == 0

    def test_read_waits_for_the_room_of_a_stalled_client(self):
        stalled, client = Client(self.node, window=10), Client(self.node)
        stalled.call("KV/Range", EVERYTHING)
        call = client.call("KV/Range", EVERYTHING)
        assert call.status is None
        assert BUDGET / 2 < self.budget.used < BUDGET
        client.wait((STALLED_TICKS + 5) * TICK_SECONDS)
        self.assert_complete(call.response)
        assert (self.budget.used, self.budget.dropped) == (0, 1)

    def test_read_that_never_gets_room_fails(self):
        self.budget.add(BUDGET // 2)
        client = Client(self.node)
        call = client.call("KV/Range", EVERYTHING)
        client.wait(40)
        assert call.status[0] == Code.UNAVAILABLE
        assert self.budget.used == BUDGET // 2

    def test_room_is_returned_whenever_the_client_leaves(self):
        client, held = Client(self.node), set()
        for steps in range(60):
            call = client.begin("KV/Range")
            client.h2.send_data(call.id, framed(EVERYTHING), end_stream=True)
            client.connection.channel.dataReceived(client.h2.data_to_send())
            self.clock.pump([STEP_DELAY_SECONDS] * steps)
            held.add(self.budget.used)
            client.h2.reset_stream(call.id)
            client.settle()
            assert self.budget.used == 0
        assert len(held) > 5
