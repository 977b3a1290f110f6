"""The audit log names the keys that a write has changed, and leaves out renewals."""

import json
from base64 import b64encode
from random import Random
from typing import Any

import pytest
from twisted.internet.task import Clock

from hraftd.node.kv.store import KeyValueStore
from hraftd.node.logs.log_writer import MAX_LENGTH
from hraftd.node.web.access.audit import KEYS_LENGTH, AuditLog
from hraftd.raft.errors import NotLeader
from tests.tools.sites import build_gateway, build_site
from tests.web import LEADER, SLOW_HEADER, Browser, ScriptedServer
from tests.web.monitoring import Audited
from tests.web.secure import request

KEYS = "abcde"
PATHS = pytest.mark.parametrize("header", ["Accept: */*", SLOW_HEADER])


def post(node: Audited, path: str, body: object, *headers: str) -> list[dict]:
    return node.send(request(f"POST {path}", None, json.dumps(body), *headers))


def named(lines: list[dict]) -> list[str]:
    return sorted(key for line in lines for key in line["keys"])


def stored(node: Audited, prefix: str = "") -> set[tuple[str, bytes]]:
    return set(node.node.store.records(prefix, ""))


def b64(text: str) -> str:
    return b64encode(text.encode()).decode()


def random_transaction(random: Random) -> dict[str, Any]:
    def branch() -> list[dict]:
        return [
            random.choice([{"set": key, "value": "1"}, {"delete": key}, {"get": key}])
            for key in random.sample(KEYS, random.randint(1, 3))
        ]

    condition = {"key": random.choice(KEYS), "exists": random.random() < 0.5}
    return {"if": [condition], "then": branch(), "else": branch()}


def random_etcd_transaction(random: Random, keys: list[str]) -> dict[str, Any]:
    def branch() -> list[dict]:
        kinds = "request_put", "request_delete_range", "request_range"
        own, nested = keys[:2], keys[2:]
        operations: list[dict] = [
            {random.choice(kinds): {"key": b64(key)}} for key in own
        ]
        if nested:
            operations.append({"request_txn": random_etcd_transaction(random, nested)})
        return operations

    exists = {"key": b64(random.choice(KEYS)), "result": "GREATER", "version": 0}
    return {"compare": [exists], "success": branch(), "failure": branch()}


@PATHS
@pytest.mark.parametrize("is_etcd", [False, True])
def test_named_keys_are_those_whose_records_differ(header: str, is_etcd: bool) -> None:
    node = Audited()
    random = Random(1)
    prefix = "etcd/key/" if is_etcd else ""
    outcomes = set()
    for _ in range(60):
        before = stored(node, prefix)
        if is_etcd:
            body = random_etcd_transaction(random, random.sample(KEYS, 4))
            lines = post(node, "/v3/kv/txn", body, header)
        else:
            lines = post(node, "/txn", random_transaction(random), header)
        assert named(lines) == sorted(dict(before ^ stored(node, prefix)))
        outcomes |= {line["outcome"] for line in lines}
    assert outcomes == {"done", "condition failed"}


def test_large_write_takes_several_lines_with_one_index() -> None:
    pairs = {f"key{number:04}": "" for number in range(2000)}
    lines = post(Audited(), "/key", pairs)
    assert named(lines) == list(pairs)
    assert len({line["index"] for line in lines}) == 1
    assert max(len(json.dumps(line)) for line in lines) < MAX_LENGTH


@pytest.mark.parametrize(("excess", "count"), [(0, 1), (1, 2)])
def test_line_is_filled_up_to_its_limit(excess: int, count: int) -> None:
    keys = [letter * 1000 for letter in "abcdef"]
    room = KEYS_LENGTH - len(json.dumps([*keys, ""]).strip("[]"))
    pairs = dict.fromkeys([*keys, "z" * (room + excess)], "")
    assert len(post(Audited(), "/key", pairs)) == count


def test_retry_repeats_the_first_line() -> None:
    node = Audited()
    post(node, "/key", {"a": "1"})
    retried = "DELETE /key/a", None, "", "Idempotency-Key: once"
    first = node.ask(*retried)
    assert first["keys"] == ["a"]
    assert node.ask(*retried) == first


def test_prefix_delete_says_how_many_keys_it_deleted() -> None:
    node = Audited()
    post(node, "/key", {"a/1": "", "a/2": ""})
    assert [node.ask("DELETE /key?prefix=a/")["deleted"] for _ in "12"] == [2, 0]


def test_all_ranges_that_deleted_keys_are_named() -> None:
    node = Audited()
    for key in KEYS:
        post(node, "/v3/kv/put", {"key": b64(key)})
    deletes = [
        {"request_delete_range": {"key": b64(key), "range_end": b64(key + "0")}}
        for key in KEYS + "z"
    ]
    [line] = post(node, "/v3/kv/txn", {"success": deletes})
    assert line["ranges"] == [[f"etcd/key/{it}", f"etcd/key/{it}0"] for it in KEYS]


def test_range_that_is_too_long_for_a_line_gets_a_line_to_itself() -> None:
    node = Audited()
    ranges = [(key * 1000, end * 1000) for key, end in ("\x01\x02", "\x03\x04")]
    deletes = []
    for key, end in ranges:
        post(node, "/v3/kv/put", {"key": b64(key)})
        deletes += [{"request_delete_range": {"key": b64(key), "range_end": b64(end)}}]
    lines = post(node, "/v3/kv/txn", {"success": deletes})
    assert [line["ranges"] for line in lines] == [
        [[f"etcd/key/{key}", f"etcd/key/{end}"]] for key, end in ranges
    ]


def test_lease_renewal_is_omitted_and_a_revocation_names_its_keys() -> None:
    node = Audited()
    assert post(node, "/v3/lease/grant", {"ID": 7, "TTL": 60})
    post(node, "/v3/kv/put", {"key": b64("a"), "lease": 7})
    assert post(node, "/v3/lease/keepalive", {"ID": 7}) == []
    lines = post(node, "/v3/lease/revoke", {"ID": 7})
    assert named(lines) == ["etcd/key/a", "etcd/lease/7"]


@pytest.mark.parametrize(("query", "status"), [("", 421), ("?redirect", 307)])
def test_redirect_to_the_leader_is_omitted(query: str, status: int) -> None:
    lines: list[str] = []
    clock = Clock()
    server = ScriptedServer(leader=LEADER)
    server.outcome = NotLeader(LEADER)
    gateway = build_gateway(server, KeyValueStore(), clock)
    audit = AuditLog(lines.append, int)
    site = build_site(gateway, server, clock, audit=audit)
    answer = Browser(site, clock).start("DELETE", f"/key/a{query}").result
    assert (answer.code, lines) == (status, [])


@PATHS
def test_request_to_retry_with_a_current_index_is_omitted(header: str) -> None:
    node = Audited()
    attempt = "Idempotency-Key: once", header
    assert post(node, "/key", {"a": "1"}, "Hraftd-Since: 99", *attempt) == []
    assert not stored(node)
    assert named(post(node, "/key", {"a": "1"}, "Hraftd-Since: 0", *attempt)) == ["a"]


HELD = [{"key": "lock", "value": "me"}]
RENEW = {"set": "lock", "value": "me", "ttl": 60}
WAITER = "lock/waiting/0123456789abcdef-1"


@PATHS
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"if": HELD, "then": [RENEW], "else": [{"get": "lock"}]}, []),
        ({"then": [{"expire": "lock", "ttl": 60}]}, []),
        ({"then": [{"set": WAITER, "value": "me", "ttl": 60}]}, []),
        ({"if": HELD, "then": [RENEW, {"get": "a"}]}, []),
        ({"then": [RENEW]}, ["lock"]),
        ({"then": [{"set": WAITER, "value": "you", "ttl": 60}]}, [WAITER]),
        ({"if": HELD, "then": [RENEW | {"value": "you"}]}, ["lock"]),
        ({"if": HELD, "then": [RENEW | {"ttl": 1}]}, ["lock"]),
        ({"if": HELD, "then": [RENEW, {"delete": "a"}]}, ["a", "lock"]),
        (
            {
                "if": [{"key": "lock", "value": "x"}],
                "then": [{"get": "a"}],
                "else": [RENEW | {"value": "x"}],
            },
            ["lock"],
        ),
        ({"if": [{"key": "a", "value": "me"}], "then": [RENEW | {"set": "a"}]}, ["a"]),
        ({"then": [{"expire": "a", "ttl": 60}]}, ["a"]),
        ({"then": [{"expire": "lock", "ttl": 0.001}]}, ["lock"]),
        ({"then": [{"expire": "lock", "ttl": 86_400}]}, ["lock"]),
        ({"then": [{"expire": "lock", "ttl": None}]}, ["lock"]),
    ],
)
def test_only_true_renewals_are_omitted(
    body: dict, expected: list[str], header: str
) -> None:
    node = Audited()
    post(node, "/key", {"a": "me"})
    post(node, "/key?ttl=60", {"lock": "me"})
    waiting = {"then": [{"set": WAITER, "value": "me", "ttl": 60}]}
    post(node, "/txn", waiting, "Hraftd-Ephemeral: lock")
    lines = post(node, "/txn", body, header)
    assert named(lines) == expected
    assert bool(lines) == bool(expected)
