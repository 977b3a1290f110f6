"""Rounds that use the client's methods for keys (``docs/reference/client.rst``)."""

from __future__ import annotations

from datetime import timedelta
from random import Random
from typing import TYPE_CHECKING, Any

from attrs import asdict
from twisted.web.client import Agent

from hraftd import client as api
from hraftd.client.errors import Compacted
from hraftd.simulator.whole.users.conformance.client_watch import (
    ModelMirror,
    check_watch,
)
from hraftd.simulator.whole.users.conformance.key_model import KeyModel
from hraftd.simulator.whole.users.conformance.proxy import Proxy
from hraftd.simulator.whole.users.conformance.rounds import TTLS, Inconclusive

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.client import transactions
    from hraftd.client.responses import VersionedValue
    from hraftd.simulator.whole.users.conformance.key_model import Json
    from hraftd.simulator.whole.users.conformance.rounds import Round

_STEPS = 16


async def use_client(round_: Round) -> None:
    await _ClientKeys(round_).play()


def _found(found: VersionedValue | None) -> Json:
    return {"value": found and found.value, "index": found and found.index}


def _condition(condition: Json) -> transactions.Condition:
    key = condition["key"]
    if "exists" in condition:
        return api.Exists(key) if condition["exists"] else api.Absent(key)
    if "value" in condition:
        return api.HasValue(key, condition["value"])
    return api.ChangedAt(key, condition["index"])


def _operation(operation: Json) -> transactions.Operation:
    match operation:
        case {"set": key, "value": value}:
            keeps = operation.get("keep_ttl", False)
            return api.Set(key, value, operation.get("ttl"), keep_ttl=keeps)
        case {"expire": key, "ttl": ttl}:
            return api.Expire(key, ttl)
        case {"delete": key}:
            return api.Delete(key)
    return api.Get(operation["get"])


class _ClientKeys:
    def __init__(self, round_: Round) -> None:
        self._round = round_
        self._model = KeyModel(round_)
        self._proxy: Proxy | None = None
        user = round_.user
        reactor: Any = user.reactor
        endpoints = user.cluster.endpoints
        agent = None
        if round_.chance(0.4):
            self._proxy = Proxy(round_, round_.one_of("", "/hraftd"))
            endpoints = [self._proxy.url]
        elif round_.chance(0.3):
            endpoints = [member.address for member in user.cluster.members]
            agent = Agent(reactor)
        self._client = api.Client(
            endpoints,
            reactor=reactor,
            level=round_.one_of(None, "lease", "strong"),
            agent=agent,
            rng=Random(round_.rng.getrandbits(64)),
        )
        round_.resources.callback(self._client.close)

    async def play(self) -> None:
        round_ = self._round
        model = self._model
        client = self._client
        if self._proxy is not None and round_.chance(0.3):
            await self._be_refused(self._proxy)
        steps = {
            self._get: 4,
            self._list: 3,
            self._set: 4,
            self._set_all: 1,
            self._update: 2,
            self._delete: 1.5,
            self._delete_prefix: 0.5,
            self._expire: 1.5,
            self._transact: 3,
            self._misuse: 1,
        }
        await self._set_all()
        mirror = await ModelMirror.start(round_, model) if round_.chance(0.5) else None
        for step in round_.rng.choices(list(steps), list(steps.values()), k=_STEPS):
            model.begin_write()
            await step()
            if mirror is not None and round_.chance(0.3):
                await mirror.check()
        await check_watch(round_, model)
        await self._delete_prefix(round_.prefix)
        if mirror is not None:
            await mirror.check()
            await mirror.close()
        await client.close()
        await round_.expect_failure(api.Closed, client.get(f"{round_.prefix}a"))

    def _duration(self, ttl: float | None) -> Any:
        if ttl is None:
            return None
        return self._round.one_of(ttl, timedelta(seconds=ttl), f"{ttl * 1000:g}ms")

    async def _be_refused(self, proxy: Proxy) -> None:
        """Check that a proxy's own refusal ends a call, and is not a missing key."""
        round_ = self._round
        key = self._model.any_key()
        proxy.refusal = round_.one_of(301, 404, 413)
        call = self._client.get(key) if round_.chance(0.5) else self._client.delete(key)
        error = await round_.expect_failure(api.Refused, call)
        round_.expect(error, (error.status, error.code), (proxy.refusal, None))
        proxy.refusal = None

    async def _get(self) -> None:
        round_ = self._round
        model = self._model
        key = self._model.any_key()
        if round_.chance(0.4):
            expected = model.keys[key].value if key in model.keys else "default"
            round_.expect(key, await self._client.value(key, "default"), expected)
            return
        found = await self._client.get(key)
        round_.expect(f"get {key}", _found(found), model.found(key))
        if found is not None:
            model.check_ttl(key, found.ttl)

    async def _list(self) -> None:
        round_ = self._round
        model = self._model
        prefix = self._model.any_prefix()
        if round_.chance(0.4):
            page_keys = self._client._session.page_keys = round_.one_of(1, 2, 1000)
            try:
                items = [(it.key, it.value) async for it in self._client.items(prefix)]
            except Compacted:
                # Other users' writes can fill a small undo log between two pages.
                if len(model.listed(prefix)) < page_keys:
                    raise
                raise Inconclusive from None
            expected = [(key, model.keys[key].value) for key in model.listed(prefix)]
            round_.expect(f"the items of {prefix}", items, expected)
            return
        after = round_.one_of(None, model.any_key())
        limit = round_.one_of(1, 2, 100)
        page = await self._client.list(prefix, after=after, limit=limit)
        round_.require(page.index >= model.index, f"{page} is before {model.index}")
        listed = model.listed(prefix, after or "")
        found = [*map(asdict, page.items)]
        marks = {item.pop("ephemeral") for item in found}
        round_.require(marks <= {None}, f"unmarked keys are listed as {marks}")
        model.check_page(listed, limit, found, page.more)

    async def _if(
        self, key: str, call: Callable[..., Awaitable[Any]], **given: Any
    ) -> Any:
        """Make a call, perhaps with a condition; return ``None`` if that fails."""
        round_ = self._round
        model = self._model
        holds = not (given.get("if_absent") and key in model.keys)
        if not given.get("if_absent") and round_.chance(0.4):
            given["if_index"] = model.any_index(key)
            holds = model.holds({"key": key, "index": given["if_index"]})
        try:
            result = await call(key, **given)
        except api.PreconditionFailed as error:
            found = False, _found(error.found), error.code
            expected = holds, model.found(key), "precondition_failed"
            round_.expect((key, given), found, expected)
            return None
        round_.require(holds, f"{given!r:.200} succeeded for {model.found(key)!r:.200}")
        return result

    async def _set(self) -> None:
        round_ = self._round
        model = self._model
        key = model.any_key()
        value = model.any_value()
        ttl = model.any_ttl()
        keeps = ttl is None and round_.chance(0.3)
        given = {"ttl": self._duration(ttl), "if_absent": round_.chance(0.2)}
        index = await self._if(
            key, self._client.set, value=value, keep_ttl=keeps, **given
        )
        if index is not None:
            model.advance(index)
            model.run({"set": key, "value": value, "ttl": ttl, "keep_ttl": keeps})

    async def _set_all(self) -> None:
        model = self._model
        pairs = model.any_pairs()
        ttl = model.any_ttl()
        model.begin_write()
        model.advance(await self._client.set_all(pairs, ttl=self._duration(ttl)))
        for key, value in pairs.items():
            model.run({"set": key, "value": value, "ttl": ttl})

    async def _update(self) -> None:
        """Update a key, which another write may change in the meantime."""
        round_ = self._round
        model = self._model
        key = model.any_key()
        ttl = model.any_ttl()
        values = []
        seen = []

        async def change(old: str | None) -> str:
            round_.expect(f"updating {key}", old, model.found(key)["value"])
            values.append(model.any_value())
            seen.append(model.found(key))
            if round_.chance(0.3):
                await round_.one_of(self._set_all, self._delete)()
            return values[-1]

        updated = await self._client.update(key, change, ttl=self._duration(ttl))
        round_.expect(f"updating {key}", updated.value, values[-1])
        round_.expect(f"what updating {key} replaced", seen[-1], model.found(key))
        model.advance(updated.index)
        model.run({"set": key, "value": values[-1], "ttl": ttl, "keep_ttl": not ttl})

    async def _delete(self) -> None:
        model = self._model
        key = self._model.any_key()
        if (result := await self._if(key, self._client.delete)) is not None:
            model.advance(result.index)
            self._round.expect(
                key, result.deleted, model.run({"delete": key})["deleted"]
            )

    async def _delete_prefix(self, prefix: str | None = None) -> None:
        model = self._model
        prefix = prefix or self._model.any_prefix()
        result = await self._client.delete_prefix(prefix, literal=True)
        model.advance(result.index)
        self._round.expect(prefix, result.deleted, model.delete_prefix(prefix))

    async def _expire(self) -> None:
        key = self._model.any_key()
        ttl = self._round.one_of(*TTLS, None)
        exists = await self._if(key, self._client.expire, ttl=self._duration(ttl))
        if exists is not None:
            expected = self._model.run({"expire": key, "ttl": ttl})["exists"]
            self._round.expect(f"expiring {key}", exists, expected)

    async def _transact(self) -> None:
        model = self._model
        chosen = self._model.any_transaction()
        ran = await self._client.transact(
            map(_condition, chosen["if"]),
            map(_operation, chosen["then"]),
            map(_operation, chosen["else"]),
        )
        model.advance(ran.index)
        expected = model.transact(chosen)
        self._round.expect(chosen, ran.succeeded, expected["ran"] == "then")
        found: Any
        for found, result in zip(ran.results, expected["results"], strict=True):
            kind, *_, last = result
            if kind == "get":
                self._round.expect(
                    chosen, {"get": result["get"], **_found(found)}, result
                )
            else:
                self._round.expect(chosen, found, result[last])

    async def _misuse(self) -> None:
        """Pass invalid arguments, which must be noticed before anything is sent."""
        round_ = self._round
        key = f"{self._round.prefix}a"
        client: Any = self._client
        ttl: Any = round_.one_of(0, -1, "soon", float("nan"), 315_360_001)
        values: tuple[Callable[[], object], ...] = (
            lambda: client.set(key, "bad", ttl=ttl),
            lambda: client.set(key, "bad", ttl=3, keep_ttl=True),
            lambda: client.set(key, "bad", if_index=1, if_absent=True),
            lambda: client.set(key, "\ud800"),
            lambda: client.set("", "bad"),
            lambda: client.expire(key, ttl),
            lambda: client.delete_prefix(""),
            lambda: client.get(key, level="fresh"),
            lambda: client.get(key, timeout=-1),
            lambda: client.watch(key, after=-1),
            lambda: client.lock(key, ttl),
            lambda: client.transact([], [api.Set(key, "bad", ttl)]),
        )
        types: tuple[Callable[[], object], ...] = (
            lambda: client.set(key, 1),
            lambda: client.set_all({key: b"bad"}),
            lambda: client.transact([key], []),
            lambda: client.transact([], [api.Exists(key)]),
        )
        for kind, calls in ((ValueError, values), (TypeError, types)):
            for call in calls:
                round_.expect_error(kind, call)
