"""
Requests that a node must refuse, as ``docs/reference/errors.rst`` lists them.

They name a round's keys, so its later reads and its watch show if one had an effect.
"""

from __future__ import annotations

import json
from base64 import b64encode
from typing import TYPE_CHECKING
from urllib.parse import quote

from hraftd.simulator.whole.users.conformance.key_model import MAX_KEY_BYTES
from hraftd.simulator.whole.users.conformance.rounds import http_request

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.simulator.whole.users.conformance.rounds import Round

_CODES = {
    400: "invalid_request",
    403: "origin_not_allowed",
    404: "path_not_found",
    405: "method_not_allowed",
    410: "unknown_index",
    413: "too_large",
    415: "unsupported_media_type",
}

_GRPC_CODES = {400: 3, 412: 9, 501: 12}

_MIB = 1 << 20


async def send_invalid_request(round_: Round, key: str) -> None:
    groups = _queries, _headers, _pairs, _transactions, _routes, _framing, _etcd
    [group] = round_.rng.choices(groups, (6, 4, 3, 6, 3, 1, 2))
    status, data = round_.rng.choice(list(group(round_, key)))
    response = await round_.send(data, may_repeat=True)
    found = response.status, response.content.get("code")
    round_.expect(
        data, found, (status, (_GRPC_CODES if group is _etcd else _CODES)[status])
    )
    if status == 405:
        allowed = response.headers.get("allow", "").split(", ")
        is_right = any(allowed) and data.split()[0].decode() not in allowed
        round_.require(is_right, f"{data!r:.100} allows {allowed}")


def _too_long(round_: Round) -> str:
    """Return a key that has one byte too many, but not too many characters."""
    return round_.prefix.ljust(MAX_KEY_BYTES - 1, "z") + "é"


def _queries(round_: Round, key: str) -> Iterator[tuple[int, bytes]]:
    path = f"/key/{quote(key)}"
    prefix = quote(round_.prefix)
    ttls = "0", "-1", "soon", "", "nan", "inf", "315360001", "1x", "none", "3&ttl=3"
    for query in (*(f"ttl={ttl}" for ttl in ttls), "ttl=3&keep_ttl", "level=local"):
        yield 400, http_request("PUT", f"{path}?forward&{query}", body=b"bad")
    for query in ("keep_ttl=perhaps", "redirect", "%ff=1", "raw"):
        yield 400, http_request("PUT", f"{path}?forward&{query}", body=b"bad")
    for query in ("", "&ttl=0", "&ttl=3&keep_ttl"):
        yield 400, http_request("PATCH", f"{path}?forward{query}")
    for query in ("level=fresh", "freshness=soon", "freshness=-1", "limit=1", "raw=2"):
        yield 400, http_request("GET", f"{path}?{query}")
    yield 400, http_request("GET", f"{path}?level=linearizable&freshness=1")
    for query in ("limit=0", "limit=1001", "limit=x", "limit=-1", "raw", "after=%ff"):
        yield 400, http_request("GET", f"/key?prefix={prefix}&{query}")
    for query in ("", "&prefix=", f"&prefix={prefix}&limit=1"):
        yield 400, http_request("DELETE", f"/key?forward{query}")
    for query in ("after=-1", "after=x", "limit=1"):
        yield 400, http_request("GET", f"/watch?{query}")
    for name in (quote(_too_long(round_)), f"{prefix}%ff", ""):
        yield 400, http_request("PUT", f"/key/{name}?forward", body=b"bad")
    yield 400, http_request("DELETE", f"{path}?forward&ttl=3")


def _headers(round_: Round, key: str) -> Iterator[tuple[int, bytes]]:
    path = f"/key/{quote(key)}?forward"
    pair = json.dumps({key: "bad"}).encode()
    refused = (
        *((400, "If-Match", tag) for tag in ("7", '"7', '"7" "8"', '*, "7"', "")),
        (400, "If-None-Match", "7"),
        (400, "If-Match", 'W/"7"'),
        *((400, "Idempotency-Key", name) for name in ("", "a b", "é", "a" * 129)),
        (415, "Content-Encoding", "gzip"),
        (403, "Sec-Fetch-Site", "cross-site"),
        (403, "Sec-Fetch-Site", "same-site"),
        *((403, "Origin", name) for name in ("http://other.test", "null")),
    )
    for status, name, value in refused:
        yield status, http_request("PUT", path, {name: value}, b"bad")
    yield 403, http_request("DELETE", path, {"Sec-Fetch-Site": "cross-site"})
    rebound = {"Host": "rebound.example.com", "User-Agent": "Mozilla/5.0"}
    yield 403, http_request("GET", "/status", rebound | {"Sec-Fetch-Site": "none"})
    yield 400, http_request("POST", "/key?forward", {"If-Match": "*"}, pair)
    target = f"/key?forward&prefix={quote(round_.prefix)}"
    yield 400, http_request("DELETE", target, {"If-Match": '"1"'})
    yield 400, http_request("GET", "/watch", {"Last-Event-ID": "x"})
    yield 400, http_request("PUT", path, body=b"\xff")
    yield 400, http_request("PATCH", f"{path}&ttl=3", body=b"bad")
    form = {"Content-Type": "multipart/form-data; boundary=x"}
    part = b'--x\r\nContent-Disposition: form-data; name="a"; filename="a"\r\n\r\n'
    yield 415, http_request("PUT", path, form, part + b"bad\r\n--x--\r\n")


def _pairs(round_: Round, key: str) -> Iterator[tuple[int, bytes]]:
    good = f'{json.dumps(key)}: "bad"'
    other = json.dumps(f"{round_.prefix}other")
    # Large bodies are parsed by other code.
    if round_.chance(0.3):
        good += f', "{round_.prefix}padding": "{"." * 70_000}"'
    members = (
        *(f"{other}: {value}" for value in ("1", "null", "{}", '["a"]', r'"\ud800"')),
        f'{json.dumps(key)}: "again"',
        f'{json.dumps(_too_long(round_))}: ""',
        '"": "empty"',
        f"{other}: {'[' * 101}{']' * 101}",
        "",
    )
    bodies = [f"{{{good}, {member}}}" for member in members]
    for body in (*bodies, "", "[]", f"{{{good}", f"{{{good}}} x", f"[{{{good}}}]"):
        yield 400, http_request("POST", "/key?forward", body=body.encode())


def _transactions(round_: Round, key: str) -> Iterator[tuple[int, bytes]]:
    other = f"{round_.prefix}other"
    good = {"set": key, "value": "bad" + "." * round_.one_of(0, 0, 70_000)}
    conditions: tuple[object, ...] = (
        *({"key": key}, {"exists": True}, {"key": key, "exists": 1}, key),
        *({"key": key, "index": index} for index in (-1, "1", True, 1.5, 2**64)),
        *({"key": key, "value": None}, {"key": "", "exists": False}),
        {"key": key, "exists": True, "value": ""},
    )
    operations: tuple[object, ...] = (
        *({}, {"set": other}, {"set": other, "value": 1}, {"get": 1}, [], good),
        *({"delete": key}, {"expire": key, "ttl": 3}, {"expire": other}),
        *({"get": other, "delete": other}, {"delete": other, "value": ""}),
        *({"set": other, "value": "", "ttl": ttl} for ttl in (0, -1, "soon", True)),
        {"set": other, "value": "", "ttl": 3, "keep_ttl": True},
        {"set": other, "value": "", "keep_ttl": "yes"},
        {"get": _too_long(round_)},
    )
    bodies: list[object] = [{"then": good}, {"then": [good], "unless": []}, [good]]
    bodies += ({"if": [one], "then": [good], "else": [good]} for one in conditions)
    branch = round_.one_of("then", "else")
    bodies += ({"then": [good], branch: [good, one]} for one in operations)
    body = json.dumps(round_.rng.choice(bodies))
    yield 400, http_request("POST", "/txn?forward", body=body.encode())


def _routes(round_: Round, key: str) -> Iterator[tuple[int, bytes]]:
    for path in ("/keys", "/txn/", "/%ff"):
        yield 404, http_request("GET", path)
    wrong = ("POST", f"/key/{quote(key)}"), ("PUT", "/key"), ("GET", "/txn")
    for method, path in (*wrong, ("DELETE", "/status"), ("POST", "/watch")):
        yield 405, http_request(method, path, body=b"")
    yield 410, http_request("GET", f"/watch?after={10**15}")
    yield 410, http_request("GET", "/watch?after=1", {"Hraftd-Cluster": "another"})
    for body in (b"", b"[]", b'{"id": "x"}', b'{"id": "", "addr": "x.test:1"}'):
        yield 400, http_request("POST", "/join?forward", body=body)
    for member in ({"addr": "nowhere"}, {"voter": "yes"}, {"http": 1}, {"other": 1}):
        body = json.dumps({"id": "x", "addr": "x.test:1"} | member).encode()
        yield 400, http_request("POST", "/join?forward", body=body)
    yield 400, http_request("POST", "/leader?forward", body=b'{"id": 1}')
    yield 400, http_request("GET", "/status?verbose")


def _framing(round_: Round, key: str) -> Iterator[tuple[int, bytes]]:
    path = f"/key/{quote(key)}?forward"
    too_large = {"Content-Length": str(8 * _MIB + 1), "Expect": "100-continue"}
    yield 413, http_request("PUT", path, too_large)
    for length in ("-1", "three", "3, 4"):
        yield 400, http_request("PUT", path, {"Content-Length": length}, b"bad")
    chunked = {"Transfer-Encoding": "chunked"}
    yield 400, http_request("PUT", path, chunked, b"3\r\nbad\r\nx\r\n\r\n")
    both = chunked | {"Content-Length": "3"}
    yield 400, http_request("PUT", path, both, b"3\r\nbad\r\n0\r\n\r\n")
    yield 400, http_request("PUT", path, {"Not a name": "x"}, b"bad")
    yield 400, b"nonsense\r\n\r\n"
    if round_.chance(0.3):
        yield 413, http_request("PUT", path, body=b"." * (_MIB + 1))
        many = json.dumps({"then": [{"get": "k"}] * 10_001}).encode()
        yield 413, http_request("POST", "/txn?forward", body=many)


def _etcd(round_: Round, key: str) -> Iterator[tuple[int, bytes]]:
    nested: dict[str, object] = {}
    for _ in range(32):
        nested = {"success": [{"request_txn": nested}]}
    too_long = b64encode(b"~" * 1014 + b"\xff").decode()
    requests: tuple[tuple[int, str, object], ...] = (
        (400, "kv/range", {"key": "not base64"}),
        (400, "kv/range", {"key": [1]}),
        (400, "kv/range", {"key": too_long}),
        (400, "kv/range", {"key": "fg==", "limit": " 1"}),
        (400, "kv/range", {"key": "fg==", "sort_order": round_.one_of(3, -1, "UP")}),
        (400, "kv/range", []),
        (400, "kv/txn", {"success": [{}]}),
        (400, "kv/txn", {"success": [{"request_txn": {}, "request_range": {}}]}),
        (400, "kv/txn", nested),
        (400, "watch", {"create_request": {"key": "fg==", "start_revision": -1}}),
        (400, "watch", {"create_request": {"key": "fg==", "watch_id": 1}}),
        (412, "auth/authenticate", {"name": "a", "password": "b"}),
        (501, "maintenance/alarm", {"action": "ACTIVATE"}),
        (501, "auth/user/list", {}),
    )
    for status, path, fields in requests:
        yield (
            status,
            http_request("POST", f"/v3/{path}", body=json.dumps(fields).encode()),
        )
    yield 501, http_request("GET", "/v3/kv/range")
