"""Rounds that use the routes for keys (``docs/reference/http-api.rst``)."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING
from urllib.parse import quote, urlencode

from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.conformance.http_refusals import send_invalid_request
from hraftd.simulator.whole.users.conformance.http_watch import HttpWatch
from hraftd.simulator.whole.users.conformance.key_model import KeyModel
from hraftd.simulator.whole.users.conformance.rounds import TTLS, http_request

if TYPE_CHECKING:
    from hraftd.simulator.whole.users.conformance.key_model import Json
    from hraftd.simulator.whole.users.conformance.rounds import Round
    from hraftd.simulator.whole.users.connection import Response

_STEPS = 20

#: Ways to write the TTLs.
_DURATIONS = {3: "3000ms", 4.5: "0.075m", 6: "0.1m", 9: "0.0025h"}

#: Headers that must not change a response.
_HARMLESS = (
    ("Content-Type", "application/x-www-form-urlencoded"),
    ("Content-Type", "application/json; charset=utf-8"),
    ("Content-Encoding", "identity"),
    ("Connection", "close"),
    ("Connection", "keep-alive"),
    ("Expect", "100-continue"),
    ("Transfer-Encoding", "chunked"),
    ("Sec-Fetch-Site", "same-origin"),
    ("Accept", "*/*"),
    ("Cookie", "a=" + "b" * 3000),
)

#: A body of this many bytes is parsed in steps.
_LARGE = 70_000


async def use_http_api(round_: Round) -> None:
    await _HttpKeys(round_).play()


class _HttpKeys:
    def __init__(self, round_: Round) -> None:
        self._round = round_
        self._model = KeyModel(round_)
        self._writes = 0

    async def play(self) -> None:
        round_ = self._round
        model = self._model
        steps = {
            self._get: 5,
            self._get_stale: 1,
            self._list: 3,
            self._put: 4,
            self._post: 1.5,
            self._patch: 1.5,
            self._delete: 1.5,
            self._delete_prefix: 0.5,
            self._transact: 4,
            self._post_many: 0.2,
            self._refuse: 4,
        }
        await self._post()
        watch = HttpWatch(round_, model)
        watch_at = round_.rng.randrange(_STEPS)
        chosen = round_.rng.choices(list(steps), list(steps.values()), k=_STEPS)
        for number, step in enumerate(chosen):
            if number == watch_at:
                await watch.open()
            await step()
        await self._list(round_.prefix)
        await self._delete_prefix(round_.prefix)
        await watch.check()

    # Encoding requests, in the many ways that mean the same.

    def _encode(
        self, method: str, target: str, headers: Json, body: bytes | None = None
    ) -> bytes:
        round_ = self._round
        rng = self._round.rng
        headers = dict(rng.sample(_HARMLESS, round_.one_of(0, 0, 0, 1, 2))) | headers
        if body is None:
            headers.pop("Transfer-Encoding", None)
            headers.pop("Expect", None)
        elif "Transfer-Encoding" in headers:
            cut = rng.randint(0, len(body))
            chunks = [*filter(None, (body[:cut], body[cut:])), b""]
            body = b"".join(b"%X\r\n%b\r\n" % (len(one), one) for one in chunks)
        if round_.chance(0.1):
            keep = "Host", "Transfer-Encoding"
            headers = {k if k in keep else k.lower(): v for k, v in headers.items()}
        return http_request(method, target, headers, body)

    def _path(self, key: str) -> str:
        return f"/key/{quote(key, safe=self._round.one_of('/', '/+&=', ''))}"

    def _json(self, content: Json) -> bytes:
        round_ = self._round
        indent = round_.one_of(None, None, 1)
        text = json.dumps(content, ensure_ascii=round_.chance(0.5), indent=indent)
        return (text + " " * _LARGE if round_.chance(0.05) else text).encode()

    def _duration(self, ttl: float) -> str:
        return self._round.one_of(f"{ttl:g}", f"{ttl:g}s", _DURATIONS[ttl])

    def _conditions(self, key: str) -> tuple[Json, bool, bool]:
        """
        Choose random conditional headers for a key.

        :return: the headers, whether ``If-Match`` holds, and whether ``If-None-Match``
            holds. A missing header holds.
        """
        round_ = self._round
        model = self._model
        entry = model.keys.get(key)
        headers = {}
        matches = {}
        for name in ("If-Match", "If-None-Match"):
            if round_.chance(0.7):
                continue
            headers[name] = "*"
            matches[name] = entry is not None
            if round_.chance(0.7):
                count = round_.one_of(1, 1, 3)
                tags = [f'"{model.any_index(key)}"' for _ in range(count)]
                weak = "W/" if name == "If-None-Match" and round_.chance(0.3) else ""
                headers[name] = round_.one_of(",", ", ").join(weak + t for t in tags)
                matches[name] = entry is not None and f'"{entry.changed_at}"' in tags
        return headers, matches.get("If-Match", True), not matches.get("If-None-Match")

    # Reads.

    async def _read(
        self, path: str, query: Json, headers: Json, method: str = "GET"
    ) -> Response:
        level = self._round.one_of("linearizable", "lease", "lease", "strong")
        target = f"{path}?{urlencode({'level': level} | query, quote_via=quote)}"
        data = self._encode(method, target, headers)
        return await self._round.send(data, may_repeat=True)

    async def _get(self) -> None:
        round_ = self._round
        model = self._model
        key = model.any_key()
        is_raw = round_.chance(0.3)
        headers, matches, differs = self._conditions(key)
        query = {"raw": round_.one_of("", "true")} if is_raw else {}
        method = "HEAD" if round_.chance(0.1) else "GET"
        response = await self._read(self._path(key), query, headers, method)
        entry = model.keys.get(key)
        what = (method, key, query, headers)
        status = 412 if not matches else 404 if entry is None else 200
        status = status if differs or status != 200 else 304
        tag = None if entry is None else f'"{entry.changed_at}"'
        round_.expect(
            what, (response.status, response.headers.get("etag")), (status, tag)
        )
        if status == 200:
            left = response.headers.get("hraftd-ttl")
            model.check_ttl(key, None if left is None else float(left))
            kind = response.headers["content-type"].partition(";")[0]
            round_.expect(what, kind, "text/plain" if is_raw else "application/json")
        if method == "HEAD" or status == 304:
            return
        if status == 412:
            self._check_precondition_failed(what, key, response)
        elif entry is None:
            round_.expect(what, response.content.get("code"), "key_not_found")
        elif is_raw:
            round_.expect(what, response.body, entry.value.encode())
        else:
            round_.expect(what, response.content, {key: entry.value})

    async def _get_stale(self) -> None:
        """Read at a level that may return any value that the key has had."""
        round_ = self._round
        key = self._model.any_key()
        query = round_.one_of(
            {"level": "auto"}, {"level": "weak"}, {"level": "local", "freshness": "1h"}
        )
        response = await self._read(self._path(key), query, {})
        if response.status != 404:
            found = response.headers.get("etag"), key, response.content.get(key)
            past = [(f'"{index}"', *rest) for index, *rest in self._model.events]
            round_.require(found in past, f"{query} gave {found!r:.300}, which is new")

    async def _list(self, prefix: str | None = None) -> None:
        round_ = self._round
        model = self._model
        query: Json = {"prefix": prefix or model.any_prefix()}
        if prefix is None and round_.chance(0.5):
            query["after"] = round_.one_of(
                model.any_key(), model.any_prefix(), "a", "é"
            )
        if prefix is None and round_.chance(0.6):
            query["limit"] = round_.one_of(1, 2, 3, 1000)
        await self._check_listing(query)

    async def _check_listing(self, query: Json) -> None:
        round_ = self._round
        model = self._model
        response = await self._read("/key", query, {})
        round_.expect(query, response.status, 200)
        page = response.content
        listed = model.listed(query["prefix"], query.get("after", ""))
        round_.require(page["index"] >= model.index, f"{query} gave {page['index']}")
        model.check_page(listed, query.get("limit", 100), page["keys"], page["more"])

    # Writes.

    async def _write(
        self, method: str, path: str, query: Json, headers: Json, body: bytes | None
    ) -> Response:
        """Send a write to any node; with an idempotency key, sometimes twice."""
        round_ = self._round
        self._model.begin_write()
        self._writes += 1
        if has_key := round_.chance(0.6):
            name = f"{round_.prefix}{self._writes}".ljust(round_.one_of(1, 128), "!")
            headers = headers | {"Idempotency-Key": name}

        async def send(policy: Json) -> Response:
            target = f"{path}?{urlencode(query | policy, quote_via=quote)}"
            data = self._encode(method, target, headers, body)
            response = await round_.send(data, may_repeat=has_key)
            if response.status in (307, 421):
                self._check_not_leader(target, policy, response)
                return await send({"forward": ""})
            return response

        policies = {"forward": ""}, {"forward": "true"}, {"redirect": ""}, _REFUSE
        response = await send(round_.rng.choices(policies, (6, 2, 1, 1))[0])
        if has_key and round_.chance(0.3):
            again = await send({"forward": ""})
            round_.user.count(Situation.RETRY_OF_APPLIED_WRITE)
            found = (again.status, again.body)
            first = (response.status, response.body)
            round_.expect(f"repeating {method} {path}", found, first)
        if has_key and round_.chance(0.1):
            await self._reuse(headers["Idempotency-Key"])
        return response

    async def _reuse(self, idempotency_key: str) -> None:
        target = f"{self._path(self._model.any_key())}?forward"
        data = self._encode("PUT", target, {"Idempotency-Key": idempotency_key}, b"new")
        response = await self._round.send(data, may_repeat=True)
        found = response.status, response.content.get("code")
        self._round.expect(data, found, (422, "idempotency_key_reused"))

    def _check_not_leader(self, target: str, policy: Json, response: Response) -> None:
        round_ = self._round
        content = response.content
        status = 421 if policy is _REFUSE else 307 if "redirect" in policy else None
        if status == 307 and content["leader"]["http"] == "":
            status = 421
        round_.expect(
            target, (response.status, content["code"]), (status, "not_leader")
        )
        if status == 307:
            location = f"http://{content['leader']['http']}{target}"
            round_.expect(target, response.headers.get("location"), location)

    def _advance(self, what: object, response: Response) -> int:
        self._round.expect(
            what, (response.status, response.content.get("error")), (200, None)
        )
        return self._model.advance(response.content.get("index"))

    def _check_precondition_failed(
        self, what: object, key: str, response: Response
    ) -> None:
        found = self._model.found(key)
        body = {"error": "precondition failed", "code": "precondition_failed", **found}
        tag = found["index"] and f'"{found["index"]}"'
        said = response.status, response.headers.get("etag"), response.content
        self._round.expect(what, said, (412, tag, body))

    async def _write_key(
        self, method: str, key: str, query: Json, body: bytes | None = None
    ) -> Response | None:
        """Write one key with random conditions; return the response if they hold."""
        headers, matches, differs = self._conditions(key)
        response = await self._write(method, self._path(key), query, headers, body)
        if matches and differs:
            return response
        self._check_precondition_failed((method, key, headers), key, response)
        return None

    async def _put(self) -> None:
        model = self._model
        key = model.any_key()
        value = model.any_value()
        ttl = model.any_ttl()
        keeps = ttl is None and self._round.chance(0.3)
        query = (
            {"keep_ttl": ""} if keeps else {"ttl": self._duration(ttl)} if ttl else {}
        )
        if response := await self._write_key("PUT", key, query, value.encode()):
            index = self._advance(("PUT", key), response)
            model.run({"set": key, "value": value, "ttl": ttl, "keep_ttl": keeps})
            self._round.expect(("PUT", key), response.headers.get("etag"), f'"{index}"')

    async def _patch(self) -> None:
        model = self._model
        ttl = self._round.one_of(*TTLS, None)
        key = model.any_key()
        query = {"ttl": self._duration(ttl) if ttl else "none"}
        response = await self._write_key("PATCH", key, query)
        if response is not None and key in model.keys:
            self._advance(("PATCH", key), response)
            model.run({"expire": key, "ttl": ttl})
        elif response is not None:
            found = response.status, response.content.get("code")
            self._round.expect(("PATCH", key), found, (404, "key_not_found"))

    async def _delete(self) -> None:
        key = self._model.any_key()
        if response := await self._write_key("DELETE", key, {}):
            index = self._advance(("DELETE", key), response)
            deleted = self._model.run({"delete": key})["deleted"]
            expected = {"index": index, "deleted": deleted}
            self._round.expect(("DELETE", key), response.content, expected)

    async def _post(self, pairs: dict[str, str] | None = None) -> None:
        model = self._model
        pairs = pairs or model.any_pairs()
        ttl = model.any_ttl()
        query = {"ttl": self._duration(ttl)} if ttl else {}
        response = await self._write("POST", "/key", query, {}, self._json(pairs))
        self._advance(("POST", pairs), response)
        for key, value in pairs.items():
            model.run({"set": key, "value": value, "ttl": ttl})

    async def _post_many(self) -> None:
        """Set more keys than a page has, in a body that is parsed in parts."""
        round_ = self._round
        prefix = f"{self._round.prefix}many/"
        value = round_.one_of("", '","', "\\", "\n", "é") + "." * round_.one_of(
            0, 700, 700
        )
        await self._post({f"{prefix}{n}": f"{n}{value}" for n in range(101)})
        await self._check_listing({"prefix": prefix})
        await self._delete_prefix(prefix)

    async def _delete_prefix(self, prefix: str | None = None) -> None:
        query = {"prefix": prefix or self._model.any_prefix()}
        response = await self._write("DELETE", "/key", query, {}, None)
        index = self._advance(("DELETE", query), response)
        expected = {
            "index": index,
            "deleted": self._model.delete_prefix(query["prefix"]),
        }
        self._round.expect(("DELETE", query), response.content, expected)

    async def _transact(self) -> None:
        round_ = self._round
        model = self._model
        chosen = model.any_transaction()
        if round_.chance(0.04):
            # The last of many conditions decides.
            absent = {"key": f"{round_.prefix}absent", "exists": False}
            chosen["if"] = [absent] * 700 + chosen["if"]
        sent = {k: v for k, v in chosen.items() if v or round_.chance(0.5)}
        response = await self._write("POST", "/txn", {}, {}, self._json(sent))
        self._advance(sent, response)
        round_.expect(sent, response.content, model.transact(chosen))

    async def _refuse(self) -> None:
        await send_invalid_request(self._round, self._model.any_key())


_REFUSE = {"forward": "false"}
