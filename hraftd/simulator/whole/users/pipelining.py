"""
A task that sends HTTP requests to any node itself, alone or pipelined.

Unlike the client, it relies on the node to forward its writes, often sends them without
an idempotency key, and never retries one without such a key.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import evolve, field, frozen
from twisted.internet.defer import gatherResults

from hraftd.client.errors import PreconditionFailed
from hraftd.client.keys import KeyMethods
from hraftd.client.responses import InvalidResponse, parse_optional_value
from hraftd.node.gateway.forwarding import SEEN_SECONDS
from hraftd.node.gateway.reads import ReadLevel
from hraftd.server.requests.refusals import invalid
from hraftd.simulator.whole.checks.availability import Call
from hraftd.simulator.whole.checks.history import ConditionFailed
from hraftd.simulator.whole.checks.idempotency import Evictions
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.quota import QUOTA_EXCEEDED
from hraftd.simulator.whole.checks.staleness import SentRead
from hraftd.simulator.whole.users.actions import KEYS, Actions, as_versioned
from hraftd.simulator.whole.users.connection import Connection, encode
from hraftd.simulator.whole.users.keys import perform
from hraftd.testing.testbed.checks.linearizability import FRESH

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.client.messages.request import Request as HttpRequest
    from hraftd.client.responses import Reply
    from hraftd.node.kv.commands import DeletePrefix, Write
    from hraftd.simulator.whole.checks.history import Request
    from hraftd.simulator.whole.users.actions import Action, Outcome
    from hraftd.simulator.whole.users.user import User
    from hraftd.testing.testbed.checks.linearizability import Operation

_IDEMPOTENCY_KEY = "Idempotency-Key"


class ErrorResponse(Exception):
    """A node responded with an error, or not at all."""


@frozen
class Exchange:
    """An HTTP request, what it means, and how to read its successful response."""

    name: str
    key: str
    request: Write | DeletePrefix | ReadLevel
    http: HttpRequest
    outcome: Callable[[Reply], Outcome]
    #: The seconds in the ``freshness`` parameter of a local read, if it has one.
    freshness: float | None = None


async def use_http(user: User, who: str) -> None:
    actions = Actions(user, who)
    await pipeline(user, who, lambda: _exchange_for(user, actions.choose()))


async def poll_key(user: User, who: str) -> None:
    actions = Actions(user, who)
    rng = user.rng
    # Only a lease lets a node respond at once, and so from its cache.
    key = rng.choice(KEYS)
    levels = (*FRESH, ReadLevel.LEASE)
    await poll(
        user,
        who,
        key,
        lambda: _exchange_for(user, actions.read(key, rng.choice(levels))),
    )


async def poll(user: User, who: str, key: str, choose: Callable[[], Exchange]) -> None:
    """Write a key through the client, and keep sending a chosen read to one node."""
    actions = Actions(user, f"{who}.writes")
    rng = user.rng
    while await user.continues():
        exchange = choose()
        connection = await Connection.open(user)
        # Only identical requests can be answered from a cache.
        data = encode(exchange.http, rng)
        for _ in range(8):
            if rng.random() < 0.5:
                await perform(user, who, actions.write(key))
            if connection is not None:
                await _Batch(user, who, connection).send_one(exchange, data)
            await user.sleep(0.1)
        if connection is not None:
            connection.close()


async def send_to(
    user: User, who: str, host: str, requests: Sequence[Action | Exchange]
) -> None:
    """Pipeline some requests on a new connection to one node."""
    if (connection := await Connection.open(user, host)) is not None:
        exchanges = [
            each if isinstance(each, Exchange) else _exchange_for(user, each)
            for each in requests
        ]
        await _Batch(user, who, connection).run(exchanges)
        connection.close()


def _exchange_for(user: User, action: Action) -> Exchange:
    """Let the client build the request for an action, without sending it."""
    method = vars(KeyMethods)[action.method]
    call = method.function(
        user.client, *action.arguments, **action.options, timeout=None
    )
    http = call.request.forwarded() if call.request.is_mutating else call.request
    if user.rng.random() < 0.6:
        headers = {k: v for k, v in http.headers.items() if k != _IDEMPOTENCY_KEY}
        http = evolve(http, headers=headers)
    freshness = None
    if action.request is ReadLevel.LOCAL and user.rng.random() < 0.4:
        freshness = user.rng.choice((0.1, 0.5))
        http = evolve(http, query={**http.query, "freshness": str(freshness)})

    def outcome(reply: Reply) -> Outcome:
        return action.outcome(call.read_reply(reply))

    name = f"{action.method} by HTTP"
    return Exchange(name, action.key, action.request, http, outcome, freshness)


async def pipeline(user: User, who: str, choose: Callable[[], Exchange]) -> None:
    """Send the chosen requests, up to a dozen at a time, until the user is done."""
    rng = user.rng
    connection = None
    depth = rng.choice((1, 1, 4, 12))
    while await user.continues():
        if connection is not None and (connection.is_lost or rng.random() < 0.2):
            connection.close()
            connection = None
        connection = connection or await Connection.open(user)
        if connection is not None:
            exchanges = [choose() for _ in range(rng.randint(1, depth))]
            await _Batch(user, who, connection).run(exchanges)
            await user.sleep(0.1 * (len(exchanges) - 1))
    if connection is not None:
        connection.close()


def _first_of(request: Operation) -> Operation:
    """Return the first request of the pipeline that a request belongs to."""
    return request if request.previous is None else _first_of(request.previous)


def _is_for_room(exchange: Exchange, reply: Reply | None) -> bool:
    """Return whether a response reports a full quota or, in etcd's API, a full disk."""
    if reply is None:
        return False
    if exchange.http.path.startswith("/v3/"):
        return reply.status == 429 and "database space exceeded" in reply.message
    return reply.status == 409 and reply.content.get("code") == QUOTA_EXCEEDED


def _bound_staleness(
    reply: Reply | None, sent: SentRead, exchange: Exchange, request: Request
) -> Reply | None:
    """Record which writes a read must have seen, and pass its response on."""
    is_served = reply is not None and reply.status in exchange.http.expected
    if is_served and isinstance(level := exchange.request, ReadLevel):
        time = sent.sees_writes_until(level, exchange.freshness)
        request.at_least = request.start.timeline.acknowledged_before(time)
    return reply


@frozen
class _Batch:
    """Requests that are sent on one connection without waiting for responses."""

    _user: User
    _who: str
    _connection: Connection
    #: Since when the node had been lagging when the first request was sent.
    _behind_since: float = field(init=False)

    @_behind_since.default
    def _measure_lag(self) -> float:
        return self._user.cluster.behind_since(self._connection.host)

    async def run(self, exchanges: list[Exchange]) -> None:
        user = self._user
        connection = self._connection
        gap = user.rng.choice((0, 0.0005, 0.002))
        sent: list[Any] = []
        request = None
        for exchange in exchanges:
            request = user.history.begin(
                self._who, exchange.key, exchange.request, previous=request
            )
            request.has_since = False
            response = connection.send(encode(exchange.http, user.rng))
            if read := SentRead.to(user.cluster, connection.host):
                response.addCallback(_bound_staleness, read, exchange, request)
            sent.append(response.addCallback(self._responded, exchange, request))
            if gap:
                await user.sleep(gap)
        replies = await gatherResults(sent, consumeErrors=True)
        if _IDEMPOTENCY_KEY in exchanges[-1].http.headers and request is not None:
            await self._repeat(exchanges[-1], request, replies[-1])

    async def send_one(self, exchange: Exchange, data: bytes) -> None:
        if not self._connection.is_lost:
            request = self._user.history.begin(
                self._who, exchange.key, exchange.request
            )
            request.has_since = False
            self._responded(await self._connection.send(data), exchange, request)

    def _responded(
        self, reply: Reply | None, exchange: Exchange, request: Request
    ) -> Reply | None:
        """Record a response; return it if it says what came of the request."""
        user = self._user
        host = self._connection.host
        status = None if reply is None else reply.status
        is_definite = status in (*exchange.http.expected, 412)
        content = reply and reply.content
        user.say(self._who, f"{exchange.name} at {host}: {status} {content!r:.100}")
        lacks_room = _is_for_room(exchange, reply)
        # No schedule fills both. Like any other fault, a full disk excuses a refusal.
        if is_full := lacks_room and user.cluster.quota.can_fill:
            user.cluster.quota.check_refusal(request)
        may_be_refused = exchange.freshness is not None
        # A connection that has outlived a power cut is reset when it is next used.
        age = user.now - self._connection.opened_at
        was_broken = reply is None and not user.cluster.availability.has_been_calm(age)
        if request.previous is None and not (is_full or may_be_refused or was_broken):
            error = None if is_definite else ErrorResponse(status, content)
            user.judge(
                Call(self._who, exchange.name, request.invoked, error, host=host)
            )
        is_local_read = request.command is None and not request.is_fresh_read
        began = _first_of(request).invoked
        has_stalled = user.cluster.has_stalled_since(host, began)
        may_lag = user.now - self._behind_since >= SEEN_SECONDS
        if is_local_read and (has_stalled or may_lag):
            # A lagging node may have acknowledged a write that it has not applied yet.
            request.previous = None
        if reply is None or status == 504:
            return None
        if is_definite:
            self._record(exchange, request, reply)
            return reply
        if lacks_room or status == 503:
            user.history.end(request, invalid(reply.message))
        else:
            details = f"{request} got a {status} from {host}: {content}"
            user.verdict.fail(Promise.OWN_RESPONSE, details)
        return None

    def _record(self, exchange: Exchange, request: Request, reply: Reply) -> None:
        history = self._user.history
        try:
            if reply.status == 412 and request.command is not None:
                found = as_versioned(parse_optional_value(reply.content))
                history.end(request, ConditionFailed(found))
            else:
                history.end(request, exchange.outcome(reply))
            is_ordered = request.command is not None or request.is_fresh_read
            if is_ordered and exchange.name.startswith("etcd") and reply.status == 200:
                revision = int(reply.content["header"]["revision"])
                history.record_revision(request, revision, request.start)
        except PreconditionFailed as error:
            # The client has sent this key in a transaction, which gets no 412.
            history.end(request, ConditionFailed(as_versioned(error.found)))
        except InvalidResponse, LookupError:
            details = f"{request} got a {reply.status}: {reply.content!r:.200}"
            self._user.verdict.fail(Promise.OWN_RESPONSE, details)

    async def _repeat(
        self, exchange: Exchange, request: Request, first: Reply | None
    ) -> None:
        """Send a write again to any node, which must not carry it out again."""
        user = self._user
        is_undone = self._user.history.is_undone_since
        connection = None if request.has_failed else await Connection.open(user)
        if connection is None:
            return
        again = await connection.send(encode(exchange.http, user.rng))
        connection.close()
        if again is None or again.status in (409, 503, 504):
            return
        if first is None:
            # It may be carried out only now, after requests that were sent later.
            request.previous = None
            self._record(exchange, request, again)
        elif again.content != first.content and not is_undone(request.start):
            evictions = Evictions.of(user.history.timeline)
            if not evictions.any_between(request.invoked, user.now):
                details = f"{request} was repeated, and got {again.content!r:.200}"
                user.verdict.fail(Promise.WRITES, details)
