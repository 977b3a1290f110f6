"""Reads at an earlier revision, and previous values in watches: right or refused."""

from base64 import b64decode
from collections import Counter
from random import Random

import pytest

from hraftd.common.steps import STEP_DELAY_SECONDS
from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.etcd import view
from hraftd.node.kv.history import History
from tests.etcd_api import WithNode, b64, kv
from tests.etcd_api.watches import results
from tests.kv.forgetting import forget_previous_values
from tests.kv.stores import restore
from tests.web import Browser, OneNode

ALL = {"key": b64("a"), "range_end": b64("z")}
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
FUTURE = "etcdserver: mvcc: required revision is a future revision"


def values(response):
    """Return the keys and values of a range's response, in order."""
    return [
        (b64decode(each["key"]).decode(), b64decode(each.get("value", "")).decode())
        for each in response.get("kvs", ())
    ]


class PastTestCase(WithNode):
    def write(self, method, **fields):
        """Send a request, and return its revision."""
        return int(self.ask(method, **fields).json["header"]["revision"])

    def put(self, key, value):
        return self.write("kv/put", **kv(key, value))

    def write_natively(self, key, value):
        """Set or delete an etcd key through hraftd's own API; return the index."""
        method, body = ("DELETE", None) if value is None else ("PUT", value.encode())
        pending = self.browser.start(method, f"/key/etcd/key/{key}", body)
        self.browser.network.settle(0.0, 0.025, 0.025)
        assert self.successResultOf(pending).code == 200
        return self.node.gateway.applied_index

    def install_snapshot(self):
        restore(self.node.store, list(self.node.store.snapshot()))

    def error_at(self, revision):
        return self.ask("kv/range", **ALL, revision=revision).json.get("error")


class ReadTests(PastTestCase):
    @pytest.mark.medium
    def test_random_reads_are_right_and_are_refused_only_for_a_reason(self):
        rng, seen = Random(1), Counter()
        keys, states = {}, {}
        # The revisions from here on must be readable.
        readable = 0
        for number in range(250):
            key, value = rng.choice("abcde"), f"v{number}"
            [action] = rng.choices(
                ("put", "delete", "delete some", "set natively", "delete natively"),
                (12, 4, 1, 1, 1),
            )
            if action == "put":
                keys[key], revision = value, self.put(key, value)
            elif action == "delete":
                keys.pop(key, None)
                revision = self.write("kv/deleterange", key=b64(key))
            elif action == "delete some":
                keys = {name: kept for name, kept in keys.items() if name < key}
                revision = self.write("kv/deleterange", **ALL | {"key": b64(key)})
            elif action == "set natively":
                keys[key] = value
                revision = self.write_natively(key, value)
            else:
                keys.pop(key, None)
                revision = self.write_natively(key, None)
            states[revision] = sorted(keys.items())
            if rng.random() < 0.03:
                self.install_snapshot()
                readable = revision
            past, first = rng.choice(list(states)[-15:]), rng.choice("abc")
            wanted = ALL | {"key": b64(first), "revision": past}
            response = self.ask("kv/range", **wanted).json
            if "error" in response:
                assert (response["error"], past < readable) == (COMPACTED, True)
            else:
                assert values(response) == [it for it in states[past] if it[0] >= first]
            seen["error" in response] += 1
        # The test means little unless refusals and answers are both common.
        assert min(seen[True], seen[False]) > 30

    @pytest.mark.medium
    def test_pages_are_right_however_their_steps_interleave_with_writes(self):
        # Even the record of deletions is often incomplete.
        tuning = Tuning(
            etcd_step_keys=2, leaf_keys=4, history_changes=64, deletion_bytes=100
        )
        self.node = OneNode(self.clock, tuning)
        self.browser = Browser(self.node.site, self.clock)
        rng, keys, states, reads, overlaps = Random(2), {}, {}, [], 0
        for number in range(300):
            key = f"{rng.randrange(rng.choice([2, 30])):02}"
            if rng.random() < 0.7 or key not in keys:
                keys[key] = f"v{number}"
                write = self.begin("kv/put", **kv(key, keys[key]))
            else:
                del keys[key]
                write = self.begin("kv/deleterange", key=b64(key))
            while not write.called:
                self.browser.network.settle(0.001)
            header = self.successResultOf(write).json["header"]
            states[int(header["revision"])] = sorted(keys.items())
            overlaps += any(not pending.called for pending, *_ in reads[-1:])
            first = f"{rng.randrange(rng.choice([2, 30])):02}"
            end = rng.choice([first + "\0", f"{rng.randrange(30):02}", "z"])
            page = {
                "revision": rng.choice([0, 0, 0, *list(states)[-20:]]),
                "limit": rng.choice([0, 1, 3, 25]),
            }
            pending = self.begin("kv/range", key=b64(first), range_end=b64(end), **page)
            reads.append((pending, first, end, *page.values()))
            self.browser.network.settle(0.0, *[STEP_DELAY_SECONDS] * rng.randrange(14))
        self.browser.finish_steps()
        for pending, first, end, revision, limit in reads:
            response = self.successResultOf(pending).json
            state = states[revision or int(response["header"]["revision"])]
            expected = [each for each in state if first <= each[0] < end]
            assert values(response) == expected[: limit or None]
            assert int(response.get("count", 0)) == len(expected)
            assert ("more" in response) == (0 < limit < len(expected))
        assert overlaps > 30

    def test_keys_of_an_expired_lease_can_be_read_at_an_earlier_revision(self):
        lease = self.response_to("lease/grant", TTL=1)["ID"]
        revision = self.write("kv/put", **kv("a", "1", lease=lease))
        self.clock.pump([0.05] * 60)
        assert self.response_to("kv/range", **ALL) == {}
        [found] = self.response_to("kv/range", **ALL, revision=revision)["kvs"]
        assert (found["value"], found["lease"]) == (b64("1"), lease)

    def test_revision_is_compacted_once_its_values_no_longer_fit(self):
        # There is room for two previous values, and the first revision needs three.
        self.patch(self.node.store.undo, "_max_bytes", 5000)
        revisions = [self.put("a", letter * 2000) for letter in "wxyz"]
        assert [self.error_at(each) for each in revisions] == [COMPACTED, *[None] * 3]

    def test_revision_is_compacted_once_the_history_has_dropped_a_later_change(self):
        self.patch(self.node.store.history, "_max_changes", 16)
        revision = self.put("a", "1")
        self.put("a", "2")
        for _ in range(16):
            self.put("~", "")
        assert self.error_at(revision) == COMPACTED

    def test_long_read_is_refused_if_a_snapshot_arrives_meanwhile(self):
        revision = self.put("a", "1")
        many = [
            {"request_put": kv(f"~{n}")}
            for n in range(3 * DEFAULT_TUNING.etcd_step_keys)
        ]
        self.response_to("kv/txn", success=many)
        self.put("a", "2")
        everything = {"key": b64("a"), "range_end": b64(b"\0"), "revision": revision}
        read, steps = History.read, []

        def read_and_install(*arguments):
            steps.append(read(*arguments))
            # The first step is repeated on a frozen copy of the state.
            if len(steps) == 2:
                self.install_snapshot()
            return steps[-1]

        self.patch(History, "read", read_and_install)
        assert self.ask("kv/range", **everything).json["error"] == COMPACTED

    def test_past_page_in_a_write_is_refused_rather_than_cut_short(self):
        self.patch(view, "MAX_RESPONSE_BYTES", 2500)
        for key in "abc":
            revision = self.put(key, "x" * 1000)
        page = {"request_range": ALL | {"revision": revision, "limit": 10}}
        assert self.ask("kv/txn", success=[page, {"request_put": kv("d")}]).code == 413


class TransactionTests(PastTestCase):
    """A transaction that writes is a command in the log, which has no past to read."""

    def test_nested_range_reads_its_revision_and_not_the_transactions_writes(self):
        revision = self.put("a", "1")
        self.put("a", "2")
        old = {"request_range": ALL | {"revision": revision}}
        operations = [
            {"request_put": kv("b", "3")},
            {"request_txn": {"success": [old]}},
            {"request_range": ALL},
        ]
        _, nested, now = self.response_to("kv/txn", success=operations)["responses"]
        [then] = nested["response_txn"]["responses"]
        assert values(then["response_range"]) == [("a", "1")]
        assert then["response_range"]["header"] == now["response_range"]["header"]
        assert values(now["response_range"]) == [("a", "2"), ("b", "3")]

    def test_unreadable_range_refuses_the_transaction_only_if_it_is_chosen(self):
        revision = self.put("a", "1")
        self.write_natively("a", None)
        forget_previous_values(self.node.store)
        put = {"request_put": kv("b", "2")}
        for wanted, error in ((revision, COMPACTED), (revision + 99, FUTURE)):
            old = {"request_range": ALL | {"revision": wanted}}
            assert self.ask("kv/txn", success=[put, old]).json["error"] == error
            assert self.response_to("kv/range", **ALL) == {}
        assert self.response_to("kv/txn", success=[put], failure=[old])["succeeded"]

    def test_transaction_reports_the_error_of_the_branch_that_is_chosen(self):
        revision = self.put("a", "1")
        self.write_natively("a", None)
        forget_previous_values(self.node.store)
        put = {"request_put": kv("b", "2")}
        old = [put, {"request_range": ALL | {"revision": revision}}]
        new = [put, {"request_range": ALL | {"revision": revision + 99}}]
        never = [{"key": b64("b"), "version": 7}]
        for error, chosen, other in ((COMPACTED, old, new), (FUTURE, new, old)):
            answer = self.ask("kv/txn", compare=never, success=other, failure=chosen)
            assert answer.json["error"] == error


class PreviousValueTests(PastTestCase):
    def previous_values(self, stream):
        self.clock.pump([0.0] * 5)
        events = [it for line in results(stream) for it in line.get("events", ())]
        return [event.get("prev_kv", {}).get("value") for event in events]

    def test_events_have_previous_values_only_if_requested(self):
        live = self.watch(**ALL, prev_kv=True)
        revision = self.put("a", "1")
        self.put("a", "2")
        self.write("kv/deleterange", **ALL)
        late = self.watch(**ALL, prev_kv=True, start_revision=revision)
        for stream in (live, late):
            assert self.previous_values(stream) == [None, b64("1"), b64("2")]
        plain = self.watch(**ALL, start_revision=revision)
        assert self.previous_values(plain) == [None] * 3

    def test_watch_is_cancelled_where_a_previous_value_is_unknown(self):
        live = [self.watch(**ALL, prev_kv=True) for _ in "12"]
        revision = self.put("a", "1")
        for stream in live:
            stream.pause()
        unknown = self.write_natively("a", "2")
        forget_previous_values(self.node.store, unknown)
        for stream in live:
            stream.resume()
        self.put("a", "3")
        late = [self.watch(**ALL, prev_kv=True, start_revision=revision) for _ in "12"]
        for stream in *live, *late:
            assert self.previous_values(stream) == [None]
            last = results(stream)[-1]
            assert (last["canceled"], int(last["compact_revision"])) == (
                True,
                unknown + 1,
            )
        resumed = self.watch(**ALL, prev_kv=True, start_revision=unknown + 1)
        assert self.previous_values(resumed) == [b64("2")]
