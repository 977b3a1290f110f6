"""Rounds that use etcd's API for keys and leases, through JSON or gRPC."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from hraftd.simulator.whole.users.conformance.etcd_clients import GrpcClient, JsonClient
from hraftd.simulator.whole.users.conformance.etcd_model import (
    COMPACTED,
    FAILED_PRECONDITION,
    OUT_OF_RANGE,
    EtcdModel,
    Refused,
    field_of,
    sparse,
)
from hraftd.simulator.whole.users.conformance.etcd_watch import EtcdWatches
from hraftd.simulator.whole.users.conformance.rounds import TTLS, Inconclusive

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.simulator.whole.users.conformance.etcd_model import Message
    from hraftd.simulator.whole.users.conformance.rounds import Round

_STEPS = 20
_NAMES = (
    b"a",
    b"a\0",
    b"a/",
    b"a/1",
    b"a0",
    b"b",
    b"b\xc3\xa9",
    b"\x7f",
    b"\xff",
    b"\xff\xff",
)
_UNIMPLEMENTED = 12
_MAX_KEY_BYTES = 1015

#: The field of a comparison that each target uses.
_COMPARED = {
    "VERSION": "version",
    "CREATE": "create_revision",
    "MOD": "mod_revision",
    "VALUE": "value",
    "LEASE": "lease",
}


async def use_etcd_api(round_: Round) -> None:
    client: JsonClient | GrpcClient = JsonClient(round_)
    if round_.chance(0.5):
        # Without h2, which only the extra "test" installs, the round uses JSON instead.
        with suppress(ImportError):
            client = grpc = GrpcClient(round_)
            await grpc.connect()
    await _EtcdKeys(round_, client).play()


def _without_headers(value: Any) -> Any:
    if isinstance(value, dict):
        return {k: _without_headers(v) for k, v in value.items() if k != "header"}
    return list(map(_without_headers, value)) if isinstance(value, list) else value


class _EtcdKeys:
    def __init__(self, round_: Round, client: JsonClient | GrpcClient) -> None:
        self._round = round_
        self._client = client
        self._model = EtcdModel()
        self._prefix = round_.prefix.encode()
        self._names = [self._prefix + name for name in round_.rng.sample(_NAMES, 5)]
        if round_.chance(0.1):
            self._names[0] = self._prefix.ljust(_MAX_KEY_BYTES, b"m")
        self._all = {"key": self._prefix, "range_end": self._prefix[:-1] + b"0"}
        self._lease_ids = [round_.rng.randrange(1, 2**62) for _ in range(2)]
        self._lease_ids[0] *= round_.one_of(1, 1, -1)
        #: When each lease was last asked to start again.
        self._renewed_at: dict[int, float] = {}

    async def play(self) -> None:
        round_ = self._round
        model = self._model
        steps = {
            lambda: self._keys("put", self._any_put()): 5,
            lambda: self._keys("range", self._any_range()): 6,
            lambda: self._keys("delete_range", self._any_delete()): 1,
            self._transact: 6,
            self._grant: 1.5,
            self._keep_alive: 0.7,
            self._time_to_live: 1.5,
            self._revoke: 0.7,
            self._list_leases: 0.3,
            self._other: 0.5,
        }
        puts = [{"request_put": {"key": key, "value": b"0"}} for key in self._names[:3]]
        await self._keys("txn", {"success": puts})
        await self._grant()
        watches = EtcdWatches(round_, self._client, model)
        for step in round_.rng.choices(list(steps), list(steps.values()), k=_STEPS):
            if round_.chance(3 / _STEPS):
                await watches.add(round_.one_of(self._all, self._any_keys()))
            await step()
        for lease in list(model.leases):
            await self._revoke(lease)
        await self._keys("delete_range", self._all | {"prev_kv": True})
        await watches.check()

    # Random requests.

    def _flags(self, **chances: float) -> Message:
        return {name: True for name, one in chances.items() if self._round.chance(one)}

    def _any_key(self) -> bytes:
        return self._round.rng.choice(self._names)

    def _any_keys(self) -> Message:
        key = self._any_key()
        one_of = self._round.one_of
        ends = self._any_key(), self._any_key() + b"\0", self._all["range_end"]
        return one_of(
            {"key": key},
            {"key": one_of(key, self._prefix), "range_end": one_of(*ends)},
            {"key": one_of(key, self._prefix), "range_end": one_of(*ends, b"\0")},
        )

    def _any_revision(self) -> int:
        return self._round.rng.choice(list(self._model.past))

    def _any_lease(self) -> int:
        return self._round.one_of(
            *self._model.leases, *self._model.leases, *self._lease_ids
        )

    def _any_lease_or_negative(self) -> int:
        return -1 if self._round.chance(0.1) else self._any_lease()

    def _any_put(self) -> Message:
        round_ = self._round
        put = self._flags(prev_kv=0.4, ignore_value=0.1, ignore_lease=0.15)
        value = round_.one_of(b"", b"1", b"2", b"10", "é \0\n".encode())
        if round_.chance(0.03):
            value = b"." * round_.one_of(5000, 70_000)
        if "ignore_value" not in put or round_.chance(0.1):
            put |= sparse(value=value)
        if round_.chance(0.03 if "ignore_lease" in put else 0.35):
            put["lease"] = self._any_lease()
        return put | ({} if round_.chance(0.01) else {"key": self._any_key()})

    def _any_delete(self) -> Message:
        keys = self._any_keys()
        if keys.get("range_end") == b"\0":
            # If it were applied late, it would delete the keys of a later round.
            keys["range_end"] = self._all["range_end"]
        return keys | self._flags(prev_kv=0.5)

    def _any_range(self) -> Message:
        round_ = self._round
        if round_.chance(0.25):
            # What most programs send, for which nodes have a shortcut.
            return {"key": self._any_key()}
        request = round_.one_of(self._all, self._any_keys())
        request = request | self._flags(keys_only=0.15, count_only=0.1)
        options = {
            "limit": (0.4, round_.one_of(1, 2, 3)),
            "revision": (0.2, 2**60 if round_.chance(0.1) else self._any_revision()),
            "sort_order": (0.4, round_.one_of("ASCEND", "DESCEND")),
            "sort_target": (0.4, round_.one_of("VERSION", "CREATE", "MOD", "VALUE")),
            "min_mod_revision": (0.1, self._any_changed_at()),
            "max_mod_revision": (0.1, self._any_changed_at()),
            "min_create_revision": (0.1, self._any_changed_at()),
            "max_create_revision": (0.1, self._any_changed_at()),
        }
        return request | {k: v for k, (p, v) in options.items() if round_.chance(p)}

    def _any_changed_at(self) -> int:
        return int(self._round.rng.choice(self._model.events)["kv"]["mod_revision"])

    def _any_compare(self) -> Message:
        one_of = self._round.one_of
        keys = one_of({"key": self._any_key()}, self._any_keys())
        target = one_of(*_COMPARED)
        value = field_of(self._model.keys.get(keys["key"], {}), target)
        if target == "VALUE":
            value = one_of(value, value, b"1")
        else:
            value += one_of(0, 0, 1, -1)
        result = one_of("EQUAL", "EQUAL", "GREATER", "LESS", "NOT_EQUAL")
        return keys | {"target": target, "result": result, _COMPARED[target]: value}

    def _any_txn(self, depth: int) -> Message:
        round_ = self._round
        if round_.chance(0.2):
            # What Kubernetes sends, for which nodes have a shortcut.
            condition = self._any_compare()
            key = {"key": condition["key"]}
            return {
                "compare": [condition],
                "success": [{"request_put": self._any_put() | key}],
                "failure": [{"request_range": key}],
            }
        kinds: dict[str, Callable[[], Message]] = {
            "request_put": self._any_put,
            "request_range": self._any_range,
            "request_delete_range": self._any_delete,
            "request_txn": lambda: self._any_txn(depth - 1),
        }

        def branch() -> list[Message]:
            count = round_.one_of(0, 1, 2, 2, 3)
            chosen = round_.rng.choices(list(kinds), (4, 4, 1, depth), k=count)
            return [{kind: kinds[kind]()} for kind in chosen]

        compare = [self._any_compare() for _ in range(round_.one_of(0, 1, 1, 2))]
        if round_.chance(0.01):
            absent = {"key": self._prefix, "target": "VERSION", "result": "EQUAL"}
            compare = [absent] * 400 + compare
        return sparse(compare=compare, success=branch(), failure=branch())

    # Making them.

    async def _call(
        self, method: str, request: Message, predict: Callable[[Message], Message]
    ) -> None:
        """Make a request, and compare its response with what ``predict`` returns."""
        round_ = self._round
        model = self._model
        latest = model.revision
        changes = len(model.events)
        start = round_.user.history.start()
        timeline = round_.start.timeline
        found: object
        try:
            response = await self._client.call(method, request)
        except Refused as refusal:
            # A node may have forgotten any earlier revision, but can still compact it.
            is_valid = method == "compact" and request["revision"] > timeline.compacted
            is_old = refusal.args == COMPACTED and "'revision'" in repr(request)
            if is_old and not is_valid:
                return
            response = {}
            found = refusal.args
        else:
            # A renewal has the revision of its node, which may lag behind.
            if method != "keepalive":
                model.revision = response["header"]["revision"]
                round_.user.history.record_revision(method, model.revision, start)
                if model.revision not in timeline.revisions:
                    raise Inconclusive
            found = _without_headers(response)
        try:
            round_.expect(request, found, predict(response))
        except Refused as refusal:
            round_.expect(request, found, refusal.args)
        least = latest + 1 if len(model.events) > changes else latest
        details = f"{method} got the revision {model.revision} after {latest}"
        round_.require(model.revision >= least, details)
        model.settle()

    async def _keys(self, method: str, request: Message) -> None:
        await self._call(
            method, request, lambda _: self._model.evaluate(method, request)
        )

    async def _transact(self) -> None:
        request = self._any_txn(2)
        # As in etcd, a transaction without operations is serializable, so may be stale.
        if request.get("success") or request.get("failure"):
            await self._keys("txn", request)

    async def _grant(self) -> None:
        round_ = self._round
        leases = self._model.leases
        now = self._round.user.now
        wanted = round_.one_of(0, *self._lease_ids)
        ttl = round_.one_of(*TTLS)

        def predict(response: Message) -> Message:
            if wanted in leases:
                raise Refused(FAILED_PRECONDITION, "lease already exists")
            lease = wanted or response.get("ID", 1)
            leases[lease] = ttl
            self._renewed_at[lease] = now
            round_.may_expire_at(now + ttl - 0.01)
            return {"ID": lease, "TTL": ttl}

        await self._call("grant", sparse(TTL=ttl, ID=wanted), predict)

    async def _keep_alive(self) -> None:
        lease = self._any_lease_or_negative()
        self._renewed_at[lease] = self._round.user.now
        expected = sparse(ID=lease, TTL=self._model.leases.get(lease))
        await self._call("keepalive", {"ID": lease}, lambda _: expected)

    async def _time_to_live(self) -> None:
        round_ = self._round
        model = self._model
        lease = self._any_lease_or_negative()
        request = {"ID": lease} | self._flags(keys=0.7)

        def predict(response: Message) -> Message:
            if lease not in model.leases:
                return {"ID": lease, "TTL": -1}
            ttl = model.leases[lease]
            left = response.get("TTL", 0)
            least = int(self._renewed_at[lease] + ttl - round_.user.now - 0.01)
            round_.require(least <= left <= ttl, f"{response} should have {least} s")
            keys = "keys" in request and model.attached(lease)
            return sparse(ID=lease, TTL=left, grantedTTL=ttl, keys=keys)

        await self._call("timetolive", request, predict)

    async def _revoke(self, lease: int = 0) -> None:
        lease = lease or self._any_lease_or_negative()

        def predict(response: Message) -> Message:
            if response and lease not in self._model.leases:
                # A node that repeats a revoke cannot tell what has ended the lease.
                self._round.require_if_calm(False, f"revoked the missing lease {lease}")
            return self._model.revoke(lease)

        await self._call("revoke", {"ID": lease}, predict)

    async def _list_leases(self) -> None:
        def predict(response: Message) -> Message:
            listed = {each["ID"] for each in response.get("leases", ())}
            own = listed & {*self._renewed_at}
            self._round.expect("listing leases", own, set(self._model.leases))
            return sparse(leases=response.get("leases"))

        await self._call("leases", {}, predict)

    async def _other(self) -> None:
        """Compact, or call a method that hraftd lacks."""
        revision = self._round.one_of(self._any_revision(), 2**60, 0)

        def predict(_: Message) -> Message:
            if revision == 2**60:
                raise Refused(
                    OUT_OF_RANGE, "mvcc: required revision is a future revision"
                )
            if not revision:
                raise Refused(_UNIMPLEMENTED, "")
            if revision <= self._model.compacted:
                raise Refused(*COMPACTED)
            self._model.compacted = revision
            return {}

        method = "compact" if revision else "unsupported"
        await self._call(method, sparse(revision=revision), predict)
