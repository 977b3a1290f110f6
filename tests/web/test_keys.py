"""The key routes: every documented behaviour and every error."""

import json

import pytest
from attrs import evolve
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.interfaces import Applied, ReadConfirmation
from hraftd.node.gateway.limits import Limits
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.codec import decode_command, encode_command
from hraftd.node.kv.commands import Set
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.configuration import Configuration, Suffrage
from hraftd.raft.errors import NotLeader
from tests.tools.sites import build_gateway, build_site
from tests.tools.timers import assert_quiet
from tests.web import LEADER, ME, Answer, Browser, ScriptedServer, ask
from tests.web.exchanges import OneNodeTestCase


class KeyTests(OneNodeTestCase):
    def test_post_responds_with_the_index_once_the_write_is_applied(self) -> None:
        pending = self.browser.start("POST", "/key", b'{"foo": "bar"}')
        self.assertNoResult(pending)
        assert len(self.node.store) == 0
        self.browser.network.settle(0.0, 0.025)
        answer = self.successResultOf(pending)
        assert answer.code == 200
        assert answer.json == {"index": self.node.store.get("foo").index}

    def test_all_pairs_of_a_post_share_one_log_entry(self) -> None:
        before = self.node.server.status().last_log_index
        index = self.set(a="1", b="2", c="3").json["index"]
        assert {self.node.store.get(key).index for key in "abc"} == {index}
        assert self.node.server.status().last_log_index == before + 1

    def test_unicode_keys_and_values_round_trip(self) -> None:
        self.set(**{"schlüssel 🗝": "wert ✓"})
        answer = self.ask("GET", "/key/schl%C3%BCssel%20%F0%9F%97%9D")
        assert answer.body == '{"schlüssel 🗝": "wert ✓"}\n'.encode()

    @pytest.mark.medium
    def test_value_is_limited_to_1_mib_of_utf8(self) -> None:
        """One byte more gets a 413, and nothing is set."""
        value = "é" * (1 << 19)
        self.set(big=value)
        assert self.ask("GET", "/key/big").json == {"big": value}
        body = json.dumps({"a": "1", "big": value + "x"}).encode()
        assert self.ask("POST", "/key", body).code == 413
        assert self.node.store.get("a") is None
        assert self.node.store.get("big").value == value

    def test_empty_query_string_is_accepted(self) -> None:
        assert self.ask("POST", "/key?", b'{"a": "1"}').code == 200


class SmallLimitsTests(OneNodeTestCase):
    limits = Limits(max_key_bytes=4, max_value_bytes=8, max_body_bytes=64)

    def test_configured_key_value_and_body_limits_are_enforced(self) -> None:
        self.set(**{"éé": "éééé"})
        assert self.ask("PUT", "/key/abcd", "éééé".encode()).code == 200
        assert self.ask("PUT", "/key/abcd", b"123456789").code == 413
        assert self.ask("PUT", "/key/abcde", b"1").code == 400
        assert self.ask("POST", "/key", b'{"abcde": ""}').code == 400
        assert self.ask("POST", "/key", b'{"a": "123456789"}').code == 413
        assert self.ask("POST", "/key", b'{"a": ""}' + b" " * 55).code == 200
        assert self.ask("POST", "/key", b'{"a": ""}' + b" " * 56).code == 413


class LongKeyTests(OneNodeTestCase):
    limits = Limits(max_key_bytes=64 * 1024)

    @pytest.mark.medium
    def test_longest_allowed_key_fits_in_a_percent_encoded_path(self) -> None:
        key = "é" * (32 * 1024)
        self.set(**{key: "x"})
        assert self.ask("GET", "/key/" + "%C3%A9" * (32 * 1024)).json == {key: "x"}


def test_follower_refuses_a_malformed_request_itself() -> None:
    """It does not refer the client to the leader."""
    server = ScriptedServer(outcome=NotLeader(LEADER))
    assert ask(server, ("POST", "/key", b"[]")).code == 400
    assert server.proposed == []


class ReadLevelTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.server = ScriptedServer()
        self.store = KeyValueStore()
        self.server.leads = False
        self.store.apply(1, encode_command(Set((("foo", "bar"),))))

    def get(self, query: str, **options: object) -> Answer:
        self.server.outcome = True
        return ask(self.server, ("GET", f"/key/foo{query}"), self.store, **options)

    @property
    def assurances(self) -> list[object]:
        assert all(method == "read_barrier" for method, _, _ in self.server.asked)
        return [assurance for _, (assurance,), _ in self.server.asked]

    def test_read_level_determines_how_leadership_is_confirmed(self) -> None:
        for level, assurance in (
            ("weak", ReadConfirmation.NONE),
            ("linearizable", ReadConfirmation.MAJORITY),
            ("strong", ReadConfirmation.LOG),
        ):
            answer = self.get(f"?level={level}")
            assert (answer.code, answer.json) == (200, {"foo": "bar"})
            assert self.assurances[-1] is assurance
        assert len(self.assurances) == 3

    def test_linearizable_read_waits_for_the_read_barrier(self) -> None:
        gateway = build_gateway(self.server, self.store, self.clock)
        browser = Browser(build_site(gateway, self.server, self.clock), self.clock)
        pending = browser.start("GET", "/key/foo?level=linearizable")
        self.assertNoResult(pending)
        self.store.apply(2, encode_command(Set((("foo", "new"),))))
        [(_, _, barrier)] = self.server.asked
        barrier.callback(None)
        browser.network.settle()
        assert self.successResultOf(pending).json == {"foo": "new"}
        assert_quiet(self.clock)

    def test_default_read_level_is_configurable_and_can_be_overridden(self) -> None:
        strict = {"read_level": ReadLevel.LINEARIZABLE}
        self.get("", **strict)
        self.get("?level=none", **strict)
        self.get("?level=weak", **strict)
        assert self.assurances == [ReadConfirmation.MAJORITY, ReadConfirmation.NONE]
        assert self.get("?freshness=1s", **strict).code == 400

    def test_auto_read_level_reads_locally_unless_the_node_is_a_voter(self) -> None:
        """Other nodes read their local state."""
        assert self.get("?level=auto").code == 200
        assert self.assurances == [ReadConfirmation.NONE]
        for suffrage in (Suffrage.NONVOTER, Suffrage.LEARNER):
            me = evolve(ME, suffrage=suffrage)
            self.server.configuration = Configuration((me, LEADER))
            assert self.get("?level=auto").code == 200
        self.server.configuration = Configuration()
        assert self.get("?level=auto").code == 200
        assert len(self.assurances) == 1

    def test_read_returns_503_if_the_state_may_be_too_stale(self) -> None:
        """A tick is counted in full."""
        for role, last_contact, freshness, code in (
            ("follower", 0.4, "500ms", 200),
            ("follower", 0.5, "500ms", 503),
            ("follower", 0.0, "0", 503),
            ("follower", None, "1h", 503),
            ("candidate", 2.0, "1s", 503),
            ("leader", 0.1, "0", 200),
            ("leader", 2.0, "1s", 503),
        ):
            self.server.leads, self.server.last_contact = role == "leader", last_contact
            answer = self.get(f"?level=none&freshness={freshness}")
            assert answer.code == code, (role, last_contact)
            assert (code == 503) == ("Retry-After" in answer.headers)
        assert self.assurances == []

    def test_read_barrier_is_cancelled_when_the_client_disconnects(self) -> None:
        gateway = build_gateway(self.server, self.store, self.clock)
        browser = Browser(build_site(gateway, self.server, self.clock), self.clock)
        pending = browser.start("GET", "/key/foo?level=strong")
        pending.cancel()
        self.failureResultOf(pending)
        browser.network.settle()
        assert self.server.asked[0][2].called
        assert_quiet(self.clock)


class FullDiskTests(OneNodeTestCase):
    def test_large_delete_is_refused_when_the_disk_is_nearly_full(self) -> None:
        server = self.node.server
        server.health.free_disk_bytes = 10_000
        deletes = [{"delete": f"{number:0100}"} for number in range(30)]
        body = json.dumps({"then": deletes}).encode()
        assert self.ask("POST", "/txn", body).code == 200
        assert "not enough space to log" in self.ask("POST", "/txn", body).json["error"]
        server.health.free_disk_bytes = 0
        assert self.ask("DELETE", "/key/a").code == 200
        assert self.ask("POST", "/snapshot").code == 200

    def test_snapshot_fails_if_the_disk_fills_up_while_it_is_written(self) -> None:
        for key in "abc":
            self.set(**{key: "x" * 900_000})
        taking = self.node.server.take_snapshot()
        self.node.server.health.free_disk_bytes = 0
        self.clock.pump([0.025] * 4)
        assert "filled up" in self.failureResultOf(taking).getErrorMessage()


def test_unconditional_put_is_logged_without_a_transaction() -> None:
    server = ScriptedServer(outcome=Applied(42, None))
    assert ask(server, ("PUT", "/key/a", b"v")).code == 200
    [(command, _)] = server.proposed
    assert decode_command(command) == Set((("a", "v"),))
