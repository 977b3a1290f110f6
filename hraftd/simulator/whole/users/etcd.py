"""Tasks that use etcd's API: keys and transactions, leases, and watches."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections import deque
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any

from attrs import define, evolve, field
from twisted.internet.defer import Deferred, gatherResults

from hraftd.client.messages.request import Request, RequestKind
from hraftd.interfaces import Applied
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.commands import Delete, DeletePrefix, Get, Set, Transaction
from hraftd.node.kv.conditions import ChangedAt, Exists, HasValue
from hraftd.node.kv.etcd.layout import KEYS as STORED
from hraftd.node.kv.records import Versioned
from hraftd.node.kv.results import TransactionResult
from hraftd.server.requests.refusals import invalid
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.states import VERSION_4
from hraftd.simulator.whole.checks.timeline import ETCD
from hraftd.simulator.whole.checks.watches import Change, Watched
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.users.actions import KEYS, Actions
from hraftd.simulator.whole.users.connection import Connection, encode, request_once
from hraftd.simulator.whole.users.pipelining import Exchange, pipeline, poll, send_to
from hraftd.testing.testbed.checks.linearizability import Listed, Read

if TYPE_CHECKING:
    from collections.abc import Mapping
    from random import Random

    from hraftd.client.responses import Reply
    from hraftd.node.kv.conditions import Condition
    from hraftd.simulator.whole.checks.timeline import Timeline
    from hraftd.simulator.whole.users.connection import Response
    from hraftd.simulator.whole.users.user import User

#: The keys, by the names under which they are stored.
_KEYS = f"{ETCD}a", f"{ETCD}b", f"{ETCD}c"

#: The prefix of the keys that are read at earlier revisions, and that only etcd's API
#: writes.
_PAST = f"{STORED}past/"
#: The same for those that hraftd's own API writes too.
_MIXED = f"{STORED}mixed/"

#: The limits beyond which a node forgets revisions.
_HISTORY_LIMITS = frozenset(("history_changes", "history_bytes", "undo_bytes"))

#: In seconds.
_LEASE_TTL = 2


def _encoded(text: str) -> str:
    return b64encode(text.removeprefix(STORED).encode()).decode()


def _decoded(text: str) -> str:
    return b64decode(text).decode()


def _with_prefix(prefix: str) -> dict[str, str]:
    """Return the fields that select the keys with a prefix that ends in a slash."""
    return {"key": _encoded(prefix), "range_end": _encoded(f"{prefix[:-1]}0")}


_ALL = _with_prefix(ETCD)


def post(path: str, **fields: object) -> Request:
    body = json.dumps(fields).encode()
    return Request(RequestKind.WRITE, "POST", f"/v3/{path}", body=body)


def _revision(reply: Reply) -> int:
    return int(reply.content["header"]["revision"])


def _found(response: Mapping[str, Any]) -> dict[str, Versioned]:
    return {
        STORED + _decoded(each["key"]): Versioned(
            _decoded(each["value"]), int(each["mod_revision"])
        )
        for each in response.get("kvs", ())
    }


# Keys.


async def use_etcd(user: User, who: str) -> None:
    await pipeline(user, who, Exchanges(user, Actions(user, who)).choose)


async def use_etcd_in_crowds(user: User, who: str) -> None:
    """Send several writes to one node at once, which a follower forwards together."""
    exchanges = Exchanges(user, Actions(user, who))
    rng = user.rng
    while await user.continues():
        host = rng.choice(user.cluster.members).host
        calls = [
            send_to(user, f"{who}.{number}", host, [exchanges.choose_write()])
            for number in range(rng.randint(2, 5))
        ]
        await gatherResults(map(Deferred.fromCoroutine, calls), consumeErrors=True)
        await user.sleep(len(calls) / 10)


async def poll_etcd(user: User, who: str) -> None:
    """
    Keep reading etcd's keys between writes through hraftd's own API.

    The revisions in the responses must reflect those writes.
    """
    exchanges = Exchanges(user, Actions(user, who))
    await poll(user, who, user.rng.choice(KEYS), exchanges.choose_read)


@define
class Exchanges:
    _user: User
    _actions: Actions

    def choose(self) -> Exchange:
        rng = self._user.rng
        kinds = (
            self.put,
            self._get,
            self._list,
            self._delete,
            self._swap,
            self._compare,
            self._refused,
        )
        [kind] = rng.choices(kinds, (3, 2, 1, 1, 3, 2, 1))
        return kind(rng.choice(_KEYS))

    def choose_write(self) -> Exchange:
        rng = self._user.rng
        [kind] = rng.choices((self.put, self._swap, self._delete), (4, 4, 1))
        return kind(rng.choice(_KEYS))

    def choose_read(self) -> Exchange:
        rng = self._user.rng
        return rng.choice((self._list, self._compare))(rng.choice(_KEYS))

    def put(self, key: str) -> Exchange:
        value = self._actions.new_value()
        http = post("kv/put", key=_encoded(key), value=_encoded(value))
        command = Set(((key, value),))
        return Exchange(
            "etcd put", key, command, http, lambda it: Applied(_revision(it), None)
        )

    def _get(self, key: str) -> Exchange:
        is_local = self._user.rng.random() < 0.3
        level = ReadLevel.LOCAL if is_local else ReadLevel.LINEARIZABLE
        http = post("kv/range", key=_encoded(key), serializable=is_local)

        def outcome(reply: Reply) -> Read:
            _revision(reply)
            return Read(_found(reply.content).get(key))

        return Exchange("etcd range", key, level, http, outcome)

    def _list(self, _: str) -> Exchange:
        timeline = self._user.history.timeline

        def outcome(reply: Reply) -> Listed:
            return _listed(self._user, timeline, ETCD, reply, reply.content)

        http = post("kv/range", **_ALL)
        return Exchange("etcd range", ETCD, ReadLevel.LINEARIZABLE, http, outcome)

    def _delete(self, key: str) -> Exchange:
        def outcome(reply: Reply) -> Applied | Listed:
            # As in etcd, a request that changes nothing need not get a new revision.
            if deleted := int(reply.content.get("deleted", 0)):
                return Applied(_revision(reply), deleted)
            return _at_revision(self._user, reply)

        if self._user.rng.random() < 0.3:
            http = post("kv/deleterange", **_ALL)
            return Exchange("etcd delete", ETCD, DeletePrefix(ETCD), http, outcome)
        http = post("kv/deleterange", key=_encoded(key))
        return Exchange("etcd delete", key, Delete(key), http, outcome)

    def _swap(self, key: str) -> Exchange:
        """Compare and swap, or read the key if that fails."""
        condition = self._actions.condition(key)
        value = self._actions.new_value()
        name = _encoded(key)
        timeline = self._user.history.timeline
        http = post(
            "kv/txn",
            compare=[{"key": name, **_comparison(condition)}],
            success=[{"request_put": {"key": name, "value": _encoded(value)}}],
            failure=[{"request_range": {"key": name}}],
        )

        def outcome(reply: Reply) -> Applied | Listed:
            [response] = reply.content["responses"]
            if reply.content.get("succeeded"):
                return Applied(_revision(reply), TransactionResult(True, (None,)))
            return _listed(self._user, timeline, key, reply, response["response_range"])

        command = Transaction((condition,), (Set(((key, value),)),), (Get(key),))
        return Exchange("etcd txn", key, command, http, outcome)

    def _refused(self, key: str) -> Exchange:
        """Put a key in a transaction that then fails, because a lease is missing."""
        value = self._actions.new_value()
        put = {"key": _encoded(key), "value": _encoded(value)}
        leased = {"key": _encoded(f"{ETCD}leased"), "lease": 1}
        http = post("kv/txn", success=[{"request_put": put}, {"request_put": leased}])
        command = Set(((key, value),))
        http = evolve(http, expected=(404,))
        return Exchange("etcd txn", key, command, http, lambda it: invalid(it.message))

    def _compare(self, key: str) -> Exchange:
        """Read a key in a transaction that changes nothing."""
        name = _encoded(key)
        timeline = self._user.history.timeline
        read = [{"request_range": {"key": name}}]
        compare = [{"key": name, **_comparison(self._actions.condition(key))}]
        http = post("kv/txn", compare=compare, success=read, failure=read)

        def outcome(reply: Reply) -> Listed:
            [response] = reply.content["responses"]
            return _listed(self._user, timeline, key, reply, response["response_range"])

        return Exchange("etcd txn", key, ReadLevel.LINEARIZABLE, http, outcome)


def _listed(
    user: User, timeline: Timeline, prefix: str, reply: Reply, read: Mapping[str, Any]
) -> Listed:
    """Check that a range holds the keys as they were at the response's revision."""
    state = timeline.at(_revision(reply)).state
    expected = {key: state.keys[key] for key in state.values(prefix)}
    if _found(read) != expected and timeline is user.history.timeline:
        details = f"{reply.content!r:.300} should hold {expected!r:.300}"
        user.verdict.fail(Promise.OWN_RESPONSE, details)
    for each in read.get("kvs", ()) if timeline is user.history.timeline else ():
        metadata = state.metadata.get(STORED + _decoded(each["key"]), ())
        shown = each["create_revision"], each["version"], each.get("lease", 0)
        if tuple(map(int, shown)) != metadata[:3]:
            user.verdict.fail(Promise.OWN_RESPONSE, f"{each} should have {metadata}")
    return _at_revision(user, reply)


def _at_revision(user: User, reply: Reply) -> Listed:
    revision = _revision(reply)
    return Listed(revision, user.history.timeline.end_of_revision(revision))


def _comparison(condition: Condition) -> dict[str, object]:
    match condition:
        case HasValue(value=value):
            return {"target": "VALUE", "value": _encoded(value)}
        case ChangedAt(indexes=(index,)):
            return {"target": "MOD", "mod_revision": str(index)}
        case Exists():
            return {"target": "VERSION", "result": "GREATER", "version": 0}
    return {"target": "CREATE", "create_revision": 0}


# Earlier revisions.


async def read_past(user: User, who: str) -> None:
    """Change some keys through both APIs, and read and watch earlier revisions."""
    rng = user.rng
    actions = Actions(user, who)
    seen: deque[tuple[Timeline, int]] = deque(maxlen=8)
    prefix = rng.choice((_PAST, _MIXED, _MIXED))
    memory = Memory(user) if prefix == _PAST else None
    oldest: dict[Timeline, int] = {}
    while await user.continues():
        timeline = user.history.timeline
        await request_once(user, _change(rng, prefix, actions.new_value()))
        if (now := await _call(user, "kv/range", key=_encoded(prefix))) is None:
            continue
        seen.append((timeline, int(now["header"]["revision"])))
        oldest.setdefault(*seen[-1])
        if rng.random() < 0.5:
            timeline, revision = rng.choice((*seen, *oldest.items()))
            keys = prefix + rng.choice(("", "a", "b", "idle", "idle/"))
            await _Watch(user, Watched(who, timeline, keys, revision)).sample()
        elif rng.random() < 0.4:
            await _watch_from_header(user, who, prefix)
        timeline, revision = rng.choice(seen)
        found = await _range_at(user, prefix, revision)
        if timeline is not user.history.timeline:
            continue
        if found is not None:
            _check_past(user, found, prefix, revision)
        elif memory is not None and (connection := await Connection.open(user)):
            if timeline is user.history.timeline:
                await memory.read(connection, prefix, revision)
            connection.close()


async def _watch_from_header(user: User, who: str, prefix: str) -> None:
    """Watch from a read's own revision, and try once more if that is cancelled."""
    start = user.history.start()
    limits = user.cluster.options.limits
    for _ in range(2):
        read = await _call(user, "kv/range", key=_encoded(prefix))
        if read is None or user.history.is_undone_since(start):
            return
        after = int(read["header"]["revision"]) - 1
        watch = _Watch(user, Watched(who, start.timeline, prefix, after))
        await watch.sample()
        if not watch.is_cancelled or start.timeline.compacted > after + 1:
            return
        await user.sleep(0.3)
    is_calm = user.cluster.availability.has_been_calm(user.now - start.time)
    if is_calm and _HISTORY_LIMITS.isdisjoint(limits.names):
        details = f"{who} twice failed to watch from the revision in a header"
        user.verdict.fail(Promise.WATCHES, details)


class Memory:
    """Checks that nodes call a revision compacted only for the manual's reasons."""

    def __init__(self, user: User) -> None:
        self._user = user
        #: When a node last had a reason to forget all earlier revisions.
        self._forgotten_at = user.now
        user.cluster.listeners.append(self._notice)

    def _notice(self, moment: Moment, _: object) -> None:
        if moment in (Moment.START, Moment.SNAPSHOT, Moment.RESTORE):
            self._forgotten_at = self._user.now

    def check_forgotten(self, index: int, host: str) -> None:
        """Check that a node had a reason to refuse the changes after an index."""
        user = self._user
        step = user.history.timeline.at(index)
        limits = user.cluster.options.limits
        is_kept = step.time > self._forgotten_at and step.state.version >= VERSION_4
        is_kept &= index >= user.history.timeline.compacted
        # Such a write keeps no previous value.
        later = user.history.timeline.since(step.time)
        is_kept &= not any(it.is_fallback and it.index > index for it in later)
        if is_kept and _HISTORY_LIMITS.isdisjoint(limits.names):
            details = f"{host} has forgotten {index} for no reason"
            user.verdict.fail(Promise.PAST, details)

    async def read(
        self, connection: Connection, prefix: str, revision: int
    ) -> Response | None:
        """
        Read keys that only etcd's API has ever written, and check the result.

        :return: the response, unless the revision is compacted or its cluster is gone.
        """
        user = self._user
        timeline = self._user.history.timeline
        request = post("kv/range", **_with_prefix(prefix), revision=revision)
        reply = await connection.send(encode(request, user.rng))
        if reply is None or timeline is not user.history.timeline:
            return None
        if reply.status == 200:
            _check_past(user, _found(reply.content), prefix, revision)
        elif b"compacted" in reply.body:
            self.check_forgotten(revision, connection.host)
            return None
        return reply


def _check_past(
    user: User, found: dict[str, Versioned], prefix: str, revision: int
) -> None:
    user.cluster.transcript.seen["etcd ranges at a revision"] += 1
    state = user.history.timeline.at(revision).state
    expected = {key: state.keys[key] for key in state.values(prefix)}
    if found != expected:
        details = f"{found!r:.300} at {revision} should be {expected!r:.300}"
        user.verdict.fail(Promise.PAST, details)


def _change(rng: Random, prefix: str, value: str) -> Request:
    """Return a random write to one of the keys that :func:`read_past` reads."""
    key = prefix + rng.choice("abc")
    path = f"/key/{key}"
    forward = {"forward": ""}
    writes = (
        post("kv/put", key=_encoded(key), value=_encoded(value)),
        post("kv/deleterange", key=_encoded(key)),
        Request(RequestKind.WRITE, "PUT", path, forward, body=value.encode()),
        Request(RequestKind.WRITE, "DELETE", path, forward),
    )
    return rng.choices(writes, (10, 4, 1, 1) if prefix == _MIXED else (10, 4, 0, 0))[0]


async def _range_at(
    user: User, prefix: str, revision: int
) -> dict[str, Versioned] | None:
    """Read the keys at a revision, alone or in a transaction that writes."""
    wanted = {**_with_prefix(prefix), "revision": revision}
    if user.rng.random() < 0.7:
        response = await _call(user, "kv/range", **wanted)
        return None if response is None else _found(response)
    put = {"request_put": {"key": _encoded(f"{prefix}a"), "value": _encoded("txn")}}
    response = await _call(user, "kv/txn", success=[put, {"request_range": wanted}])
    if response is None:
        return None
    _, read = response["responses"]
    return _found(read["response_range"])


# Leases.


async def use_leases(user: User, who: str) -> None:
    """Attach a key to a lease, renew it for a while, and revoke or abandon it."""
    numbers = count()
    while await user.continues():
        key = f"{STORED}leased/{who}/{next(numbers)}"
        start = user.history.start()
        granted = await _call(user, "lease/grant", TTL=_LEASE_TTL)
        if granted is None:
            continue
        lease = granted["ID"]
        safe_until = start.time + _LEASE_TTL
        put = await _call(user, "kv/put", key=_encoded(key), value="", lease=lease)
        for _ in range(user.rng.randint(1, 4)):
            await user.sleep(user.rng.uniform(0.3, _LEASE_TTL))
            is_safe = put is not None and user.now < safe_until
            if is_safe and _exists(user, start.timeline, key) is False:
                details = f"{key} is gone {safe_until - user.now:.3f} s early"
                user.verdict.fail(Promise.EXPIRY, details)
            asked = user.now
            renewed = await _call(user, "lease/keepalive", ID=lease)
            if renewed is not None and "TTL" in renewed["result"]:
                safe_until = asked + _LEASE_TTL
        if user.rng.random() < 0.5:
            revoked = await _call(user, "lease/revoke", ID=lease)
            if revoked is not None and _exists(user, start.timeline, key):
                user.verdict.fail(Promise.EXPIRY, f"{key} has outlived its lease")


def _exists(user: User, timeline: Timeline, key: str) -> bool | None:
    """Return whether a key exists; ``None`` if its cluster has been replaced."""
    if timeline is not user.history.timeline:
        return None
    return key in timeline.latest.state.keys


async def _call(user: User, path: str, **fields: object) -> Mapping[str, Any] | None:
    user.cluster.transcript.seen[f"to etcd {path}"] += 1
    return await request_once(user, post(path, **fields))


# Watches.


async def watch_etcd(user: User, who: str) -> None:
    """List the keys and watch from there, resuming on any node, as Patroni does."""
    while True:
        await user.continues()
        timeline = user.history.timeline
        listing = await _call(user, "kv/range", **_ALL)
        if listing is None or timeline is not user.history.timeline:
            continue
        watched = Watched(who, timeline, ETCD, int(listing["header"]["revision"]))
        user.lags[who] = lambda time: watched.lag(user.history.timeline, time)  # noqa: B023
        try:
            await _Watch(user, watched).run()
        finally:
            watched.is_open = False
            if (mistake := watched.mistake()) is not None:
                user.verdict.fail(Promise.WATCHES, mistake)


@define
class _Watch:
    _user: User
    _watched: Watched
    is_cancelled: bool = False
    _unparsed: bytearray = field(factory=bytearray)

    async def run(self) -> None:
        """Watch until a node cancels the watch, or the cluster is replaced."""
        user = self._user
        watched = self._watched
        while not self.is_cancelled:
            connection = await Connection.open(user)
            # A client of etcd would notice by the cluster id in the responses.
            if watched.timeline is not user.history.timeline:
                self.is_cancelled = True
            elif connection is not None:
                await self._stream(connection)
            if connection is not None:
                connection.close()
            await user.sleep(0.3)

    async def sample(self) -> None:
        """Watch on one node for a moment, and check what it has replayed."""
        user = self._user
        watched = self._watched
        if (connection := await Connection.open(user)) is None:
            return
        if watched.timeline is user.history.timeline:
            user.sleep(0.1).addBoth(lambda _: connection.close())
            await self._stream(connection)
        connection.close()
        if watched.timeline is user.history.timeline and (mistake := watched.mistake()):
            user.verdict.fail(Promise.WATCHES, mistake)

    def _check_cause(self, host: str, compact_revision: int) -> None:
        user = self._user
        watched = self._watched
        if watched.after + 1 < watched.timeline.compacted:
            return
        is_forgetful = "undo_bytes" in user.cluster.options.limits.names
        has_gaps = is_forgetful or not watched.prefix.startswith(_PAST)
        if watched.timeline is user.history.timeline and not watched.may_have_missed(
            inf if has_gaps else compact_revision,
            forgets_deletions=is_forgetful,
        ):
            watch = f"a watch on {watched.prefix} after {watched.after}"
            user.verdict.fail(Promise.WATCHES, f"{host} cancelled {watch} needlessly")

    async def _stream(self, connection: Connection) -> None:
        watched = self._watched
        last = watched.changes[-1].index if watched.changes else watched.after
        # Without progress notifications, the connection gives up on an idle watch as on
        # a dead one, and the watch resumes. etcd's clients work in both ways.
        notify = last % 2 == 0
        prefix = watched.prefix
        keys = _with_prefix(prefix) if prefix[-1] == "/" else {"key": _encoded(prefix)}
        fields = {**keys, "start_revision": last + 1, "progress_notify": notify}
        http = post("watch", create_request=fields)
        self._unparsed.clear()
        connection.on_chunk = lambda chunk: self._receive(connection, chunk)
        await connection.send(encode(http, self._user.rng))

    def _receive(self, connection: Connection, chunk: bytes) -> None:
        *lines, self._unparsed = (self._unparsed + chunk).split(b"\n")
        for line in lines:
            message = json.loads(line).get("result", {})
            if message.get("canceled"):
                self._check_cause(connection.host, int(message["compact_revision"]))
                self.is_cancelled = True
                connection.close()
            for event in message.get("events", ()):
                found = event["kv"]
                is_put = event.get("type") != "DELETE"
                self._watched.changes.append(
                    Change(
                        int(found["mod_revision"]),
                        STORED + _decoded(found["key"]),
                        _decoded(found["value"]) if is_put else None,
                    )
                )
