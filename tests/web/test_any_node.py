"""
Writes, listings and idempotency keys over HTTP on any node of a three-node cluster,
including after a failover, a snapshot installation or a full restart.
"""

import json
from typing import TYPE_CHECKING

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.interfaces import Applied
from hraftd.node.gateway.expiry import POLL_SECONDS
from hraftd.server.timers import TICK
from tests.tools.site_cluster import SiteCluster

if TYPE_CHECKING:
    from tests.web import Answer


#: Every kind of write, in an order that sets up the keys each one needs.
WRITES: list[tuple[object, ...]] = [
    ("POST", "/key", b'{"a": "1", "b": "2"}'),
    ("PUT", "/key/a", b"2"),
    ("PUT", "/key/a", b"3", {"If-None-Match": "*"}),
    ("PUT", "/key/a", b"3", {"If-Match": "*"}),
    ("PUT", "/key/a", b"4", {"If-Match": '"1"'}),
    ("DELETE", "/key/b", None, {"If-None-Match": "*"}),
    ("DELETE", "/key/b", None, {"If-Match": "*"}),
    ("DELETE", "/key/b"),
    ("PUT", "/key/new", "é".encode(), {"If-None-Match": "*"}),
    (
        "POST",
        "/txn",
        b'{"if": [{"key": "new", "exists": true}],'
        b' "then": [{"get": "a"}, {"get": "b"}, {"delete": "b"}]}',
    ),
    (
        "POST",
        "/txn",
        b'{"if": [{"key": "new", "value": "x"}], "then": [], "else": [{"get": "new"}]}',
    ),
    ("PUT", "/key/t", b"1", {"Idempotency-Key": "token"}),
    ("PUT", "/key/t", b"1", {"Idempotency-Key": "token"}),
    ("PUT", "/key/t", b"2", {"Idempotency-Key": "token"}),
]


#: Every way to set the key ``t`` with a TTL of five seconds.
BRIEF: list[tuple[object, ...]] = [
    ("PUT", "/key/t?ttl=5&forward", b"v"),
    ("PUT", "/key/t?ttl=5&forward", b"v", {"If-None-Match": "*"}),
    ("POST", "/key?ttl=4.9999&forward", b'{"t": "v", "u": "v"}'),
    ("POST", "/key?ttl=5&forward", b'{"t": "v"}', {"Idempotency-Key": "one"}),
    ("POST", "/txn?forward", b'{"then": [{"value": "v", "ttl": 4.9991, "set": "t"}]}'),
    (
        *("POST", "/txn?forward"),
        b'{"if": [{"key": "t", "exists": true}], "then": [],'
        b' "else": [{"set": "t", "value": "v", "ttl": 5.0}, {"get": "t"}]}',
    ),
]


class AnyNodeTests(SynchronousTestCase):
    @pytest.mark.medium
    def test_key_with_a_ttl_exists_on_all_nodes_until_it_expires(self) -> None:
        cluster = SiteCluster()
        for number, request in enumerate(BRIEF):
            began = cluster.group.clock.seconds()
            assert cluster.ask("ac"[number % 2], *request).code == 200
            assert cluster.found("t") == {200}
            lived = cluster.ends("t", began)
            assert 5 - 1e-6 <= lived < 5 + POLL_SECONDS + 20 * TICK
            assert cluster.found("t") == {404}
            assert cluster.ask("b", "GET", "/key?level=linearizable").json["keys"] == []
        cluster.catch_up()

    @pytest.mark.medium
    def test_forwarded_writes_get_the_same_responses_as_on_the_leader(self) -> None:
        leader, follower = SiteCluster(), SiteCluster()
        codes = []
        for method, path, *rest in WRITES:
            direct = leader.ask("a", method, path, *rest)
            passed_on = follower.ask("b", method, f"{path}?forward", *rest)
            assert (passed_on.code, passed_on.body) == (direct.code, direct.body)
            assert passed_on.headers.get("ETag") == direct.headers.get("ETag")
            codes.append(direct.code)
        assert set(codes) == {200, 422, 412}
        leader.catch_up()
        follower.catch_up()

    def test_follower_waits_briefly_to_apply_a_forwarded_write_before_responding(
        self,
    ) -> None:
        cluster = SiteCluster()
        seen: list[str | None] = []

        def poll(answer: Answer) -> Answer:
            found = cluster.group.stores["b"].get("k")
            seen.append(None if found is None else found.value)
            return answer

        def write(value: bytes) -> float:
            began = cluster.group.clock.seconds()
            answer = cluster.start("b", "PUT", "/key/k?forward", value)
            assert cluster.wait(answer.addCallback(poll)).code == 200
            return cluster.group.clock.seconds() - began

        write(b"1")
        cluster.group.disk("b").hold()
        assert write(b"2") < 1.0
        cluster.group.holds = lambda message: (
            message.receiver == "b" and bool(getattr(message.request, "entries", ()))
        )
        assert write(b"3") > 1.0
        assert seen == ["1", "2", "2"]

    @pytest.mark.medium
    def test_follower_relays_a_large_transaction_result_intact(self) -> None:
        cluster = SiteCluster()
        for key in "abcdefg":
            answer = cluster.ask("a", "PUT", f"/key/{key}", b"\x00" * (1 << 20))
            assert answer.code == 200
        body = json.dumps({"then": [{"get": key} for key in "abcdefg"]}).encode()
        answer = cluster.ask("b", "POST", "/txn?forward", body)
        assert answer.code == 200
        values = [one["value"] for one in answer.json["results"]]
        assert values == ["\x00" * (1 << 20)] * 7

    @pytest.mark.medium
    def test_listing_and_etag_are_the_same_on_every_node_and_at_every_read_level(
        self,
    ) -> None:
        cluster = SiteCluster()
        first = cluster.ask("a", "POST", "/key", b'{"a/2": "x", "a/1": "y", "b": ""}')
        cluster.ask("a", "PUT", "/key/a/2", b"z")
        index = first.json["index"]
        for name in "abc":
            for level in ("none", "weak", "linearizable", "auto"):
                answer = cluster.ask(name, "GET", f"/key?prefix=a/&level={level}")
                assert answer.json == {
                    "index": index + 1,
                    "keys": [
                        {"key": "a/1", "value": "y", "index": index},
                        {"key": "a/2", "value": "z", "index": index + 1},
                    ],
                    "more": False,
                }
            tag = {"If-None-Match": f'"{index + 1}"'}
            assert cluster.ask(name, "GET", "/key/a/2", None, tag).code == 304
        # Each of these requests appends a log entry.
        for name in "abc":
            answer = cluster.ask(name, "GET", "/key?level=strong&limit=1&after=a/1")
            assert [one["key"] for one in answer.json["keys"]] == ["a/2"]
            assert answer.json["more"] is True

    @pytest.mark.medium
    def test_listing_is_refused_if_its_read_level_cannot_be_met(self) -> None:
        cluster = SiteCluster()
        cluster.ask("a", "PUT", "/key/a", b"1")
        cluster.group.cut(*"bc")
        for level in ("weak", "linearizable", "strong"):
            answer = cluster.ask("c", "GET", f"/key?level={level}")
            assert (answer.code, answer.headers["Retry-After"]) == (503, "1")
        assert cluster.ask("c", "GET", "/key").json["keys"][0]["key"] == "a"


class ExactlyOnceTests(SynchronousTestCase):
    """Idempotent writes are applied once; see also :mod:`test_all_operations`."""

    def setUp(self) -> None:
        self.cluster = SiteCluster()
        self.group = self.cluster.group

    def counted(self) -> set[int]:
        """Return the indexes at which the nodes last saw the counter change."""
        found = {self.group.stores[name].get("counter") for name in self.group.servers}
        return {one.index for one in found if one is not None}

    def test_retry_after_a_lost_response_is_applied_once(self) -> None:
        """
        Fluree 1839, jetcd 0.8.2: the leader applies the write, its response to the
        forwarding follower is lost, and the client retries on another node.
        """
        self.group.holds = lambda message: isinstance(message.response, Applied)
        headers = {"Idempotency-Key": "t"}
        request = ("PUT", "/key/counter?forward", b"1", headers)
        pending = self.cluster.start("b", *request)
        self.group.until(lambda: self.group.stores["a"].get("counter") is not None)
        self.group.disconnect("b")
        answer = self.cluster.wait(pending)
        assert (answer.code, answer.json["outcome"]) == (504, "unknown")
        self.group.holds = lambda _: False
        self.cluster.catch_up()
        [index] = self.counted()
        self.group.kill("a")
        self.cluster.elect()
        for name in "bc":
            again = self.cluster.ask(name, *request)
            assert (again.code, again.json) == (200, {"index": index})
        assert self.counted() == {index}

    @pytest.mark.medium
    def test_write_retried_after_a_leader_change_is_applied_once(self) -> None:
        """
        Openraft 2096: a leader that was cut off before it could replicate the write
        reports an unknown outcome. The retry is applied once, and the original entry is
        never applied.
        """
        self.group.cut("a")
        headers = {"Idempotency-Key": "t"}
        pending = self.cluster.start("a", "PUT", "/key/counter", b"1", headers)
        answer = self.cluster.wait(pending)
        assert (answer.code, answer.json["outcome"]) == (504, "unknown")
        self.cluster.elect()
        request = ("PUT", "/key/counter?forward", b"1", headers)
        first = self.cluster.ask("b", *request)
        assert first.code == 200
        self.group.heal()
        self.cluster.catch_up()
        for name in "abc":
            again = self.cluster.ask(name, *request)
            assert (again.code, again.body) == (200, first.body)
        assert self.counted() == {first.json["index"]}

    def test_write_replicated_by_a_deposed_leader_is_not_applied_twice(self) -> None:
        """
        Openraft 2096: the leader steps down between replicating and responding. The
        next leader commits the entry, and the retry gets that entry's result.
        """
        headers = {"Idempotency-Key": "t"}
        # The followers' responses never arrive, so the leader commits nothing.
        index = self.group.servers["a"].status().last_log_index + 1
        disks = [self.group.disk(name) for name in "bc"]
        for disk in disks:
            disk.hold()
        pending = self.cluster.start("a", "PUT", "/key/counter", b"1", headers)
        self.group.ticks(2)
        assert all(disk.waits() for disk in disks)
        self.group.cut("a")
        for disk in disks:
            disk.release()
        leader = self.cluster.elect()
        assert leader.server_id != "a"
        assert self.counted() == {index}
        answer = self.cluster.wait(pending)
        self.group.heal()
        self.cluster.catch_up()
        again = self.cluster.ask("a", "PUT", "/key/counter?forward", b"1", headers)
        assert (again.code, again.json) == (200, {"index": index})
        # The old leader may have learned the result in time, but never another index.
        assert answer.code == 504 or answer.json == {"index": index}
        assert self.counted() == {index}
