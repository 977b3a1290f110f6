"""
Requests to which etcd and hraftd must respond identically.

``answers.json`` holds the responses of etcd, currently version 3.4.23. To record them
again, start an empty etcd and run:

    python -m tests.etcd_api.comparison http://127.0.0.1:2379 > answers.json
    mv answers.json tests/etcd_api

Values that inevitably differ are normalised: IDs, terms and revisions. Revisions are
replaced by their order of appearance.
"""

import json
import re
import sys
import threading
import urllib.error
import urllib.request
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.etcd_api import b64, kv
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Callable

A, B, C, N, Z, ZERO = map(b64, ("a", "b", "c", "n", "z", "\0"))
LEASE = "4242"
PUT_X = {"request_put": kv("a", "x")}

#: A request to watch all keys.
EVERYTHING = {"create_request": {"key": ZERO, "range_end": ZERO}}

#: A sentinel: wait until the lease has expired.
WAIT = "wait"


def _txn(*compare: object, success: object = (), failure: object = ()) -> Any:
    return "kv/txn", {"compare": compare, "success": success, "failure": failure}


def _all(**more: object) -> Any:
    return "kv/range", {"key": A, "range_end": Z, **more}


_NEW = {"key": b64("new"), "target": "CREATE", "create_revision": "0"}
_IS_NEW_N = {"key": N, "target": "CREATE", "create_revision": "0"}
_IS_2 = {"key": A, "target": "VALUE", "value": b64("2")}
_PUT_L = {"request_put": kv("l", "me")}
_LOCK = _txn(
    {"key": b64("l"), "target": "VALUE", "value": A},
    success=[_PUT_L],
    failure=[
        {
            "request_txn": {
                "compare": [{"key": b64("l"), "target": "CREATE"}],
                "success": [_PUT_L],
            }
        }
    ],
)

REQUESTS: list[Any] = [
    ("kv/range", {"key": A, "colour": {"key": 1}}),
    ("kv/put", kv("a", "1")),
    ("kv/put", kv("a", "2", prev_kv=True)),
    ("kv/put", kv("b", "ünïcode")),
    ("kv/put", kv("c", "")),
    ("kv/put", kv(b"bin\xff\x00", bytes(range(256)))),
    ("kv/put", kv(b"bin\xfe", "before")),
    ("kv/range", {"key": A}),
    ("kv/range", {"key": A, "serializable": True}),
    ("kv/range", {"key": b64("missing")}),
    _all(),
    ("kv/range", {"key": A, "range_end": ZERO}),
    ("kv/range", {"key": ZERO, "range_end": ZERO}),
    ("kv/range", {"key": b64("bin"), "range_end": b64("bio")}),
    _all(limit=2),
    _all(limit="2", keys_only=True),
    _all(count_only=True),
    _all(sort_order="DESCEND", sort_target="KEY"),
    _all(sort_order="DESCEND", sort_target="MOD", limit=1),
    _all(sort_order="ASCEND", sort_target="VALUE"),
    ("kv/range", {"key": A, "revision": "99999999"}),
    ("kv/range", {"key": ""}),
    ("kv/put", {"value": A}),
    ("kv/put", kv("a", "x", lease="77")),
    # Transactions as Patroni sends them, and others.
    _txn(_NEW, success=[{"request_put": kv("new", "1")}]),
    _txn(_NEW, success=[{"request_put": kv("new", "2")}]),
    _txn({"key": A, "target": "MOD", "mod_revision": "1"}, success=[PUT_X]),
    _txn(_IS_2, success=[PUT_X], failure=[{"request_range": {"key": A}}]),
    _txn(_IS_2, success=[PUT_X], failure=[{"request_range": {"key": A}}]),
    _txn({"key": b64("none"), "target": "VALUE", "value": ""}, success=[PUT_X]),
    _txn(
        {"key": b64("none"), "target": "VALUE", "result": "NOT_EQUAL", "value": A},
        success=[PUT_X],
    ),
    _txn(
        {"key": A, "target": "VERSION", "result": "GREATER", "version": "1"},
        {"key": A, "target": "LEASE", "lease": "0"},
        success=[
            {"request_range": {"key": A}},
            PUT_X,
            {"request_range": {"key": A}},
            {"request_delete_range": {"key": B, "prev_kv": True}},
        ],
    ),
    _LOCK,
    _LOCK,
    _txn(success=[PUT_X, PUT_X]),
    _txn(success=[{"request_put": kv(f"large{n}", "x" * 20)} for n in range(4)]),
    ("kv/deleterange", {"key": b64("large"), "range_end": b64("largf")}),
    ("kv/txn", {}),
    # Ranges in comparisons.
    _txn(
        {"key": A, "range_end": Z, "target": "VERSION", "result": "GREATER"},
        success=[{"request_range": {"key": C}}],
    ),
    _txn(
        {"key": A, "range_end": Z, "target": "VERSION", "version": 1},
        success=[{"request_range": {"key": C}}],
    ),
    _txn(
        {"key": b64("x"), "range_end": b64("y"), "target": "VALUE", "value": ""},
        success=[{"request_range": {"key": C}}],
    ),
    # Operations in a transaction see its earlier writes, but comparisons do not.
    _txn(
        success=[
            {"request_put": kv("n", "1")},
            {
                "request_txn": {
                    "compare": [_IS_NEW_N],
                    "success": [{"request_range": {"key": N}}],
                }
            },
            {
                "request_range": {
                    "key": A,
                    "range_end": Z,
                    "sort_order": 2,
                    "sort_target": "MOD",
                }
            },
        ]
    ),
    _txn(success=[{"request_delete_range": {"key": N}}, {"request_put": kv("n", "2")}]),
    ("kv/deleterange", {"key": b64("missing")}),
    ("kv/deleterange", {"key": b64("l"), "prev_kv": True}),
    _all(),
    # Compactions. Only the first revision has the same number in both servers.
    ("kv/compaction", {"revision": "1"}),
    ("kv/compaction", {"revision": "1"}),
    ("kv/compaction", {"revision": "99999999"}),
    # Leases.
    ("lease/timetolive", {"ID": "-1"}),
    ("kv/put", kv("a", "x", lease="-1")),
    ("lease/grant", {"TTL": 3, "ID": LEASE}),
    ("lease/grant", {"TTL": 3, "ID": LEASE}),
    ("lease/keepalive", {"ID": LEASE}),
    ("lease/keepalive", {"ID": "4343"}),
    ("kv/put", kv("leased", "1", lease=LEASE)),
    ("kv/put", kv("leased/too", "1", lease=LEASE)),
    ("kv/put", kv("free", "1", lease=LEASE)),
    ("kv/put", kv("free", "2")),
    ("kv/range", {"key": b64("leased"), "range_end": b64("leasee")}),
    ("lease/leases", {}),
    WAIT,
    _all(),
    ("lease/keepalive", {"ID": LEASE}),
    ("lease/revoke", {"ID": LEASE}),
    ("lease/grant", {"TTL": 60, "ID": LEASE}),
    ("kv/put", kv("leased", "1", lease=LEASE)),
    ("lease/timetolive", {"ID": "4343"}),
    ("lease/revoke", {"ID": LEASE}),
    ("kv/range", {"key": b64("leased")}),
    ("auth/authenticate", {"name": "a", "password": "b"}),
    ("kv/deleterange", {"key": A, "range_end": C}),
    ("kv/deleterange", {"key": ZERO, "range_end": ZERO}),
    ("kv/range", {"key": ZERO, "range_end": ZERO}),
]

_ID = re.compile(r'"(cluster_id|member_id|raft_term)": "\d+"')
_REVISION = re.compile(
    r'"(revision|mod_revision|create_revision|compact_revision)": "(\d+)"'
)


def comparable(answers: list[tuple[int, Any]], events: list[Any]) -> list[Any]:
    """
    Return the responses with the values that inevitably differ normalised.

    :param answers: the status and content of each response.
    :param events: the events received by a watch on all keys.
    """
    text = _ID.sub(r'"\1": "any"', json.dumps([*answers, events]))
    named = {int(n) for kind, n in _REVISION.findall(text) if "_" in kind}
    ranks = {n: rank for rank, n in enumerate(sorted({1, *named}))}

    def rank(match: re.Match[str]) -> str:
        # Any other revision, in a header, is an entry that has changed no key.
        return f'"{match[1]}": "#{ranks.get(int(match[2]), "none")}"'

    found: list[Any] = json.loads(_REVISION.sub(rank, text))
    return found


def recorded() -> list[Any]:
    found: list[Any] = json.loads(Path(__file__).with_name("answers.json").read_text())
    return found


def _record(url: str) -> list[Any]:
    def post(method: str, fields: object) -> Any:
        body = json.dumps(fields).encode()
        request = urllib.request.Request(f"{url}/v3/{method}", body)
        return urllib.request.urlopen(request, timeout=30)

    def has_expired() -> bool:
        with post("kv/range", {"key": b64("leased")}) as answer:
            return "kvs" not in json.load(answer)

    events: list[Any] = []

    def watch(tell: Callable[[], object]) -> None:
        for line in post("watch", EVERYTHING):
            tell()
            events.extend(json.loads(line)["result"].get("events", []))

    is_watching = threading.Event()
    threading.Thread(target=watch, args=(is_watching.set,), daemon=True).start()
    assert is_watching.wait(10)
    answers = []
    for request in REQUESTS:
        if request == WAIT:
            until(has_expired, "the lease expires")
            continue
        try:
            with post(*request) as answer:
                answers.append((answer.status, json.load(answer)))
        except urllib.error.HTTPError as error:
            answers.append((error.code, json.load(error)))
    _, last = answers[-1]
    until(
        lambda: events[-1]["kv"]["mod_revision"] == last["header"]["revision"],
        "the watch has the last change",
    )
    return comparable(answers, events)


if __name__ == "__main__":
    print("[")
    print(",\n".join(json.dumps(answer) for answer in _record(sys.argv[1])))
    print("]")
