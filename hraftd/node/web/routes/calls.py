"""The routes for remote calls of a replicated class (:mod:`hraftd.replicated`)."""

from __future__ import annotations

from functools import lru_cache, partial
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import unquote

from hraftd.common.parsing import parse_duration, quote_briefly
from hraftd.node.gateway.pending import Pending
from hraftd.node.web.app import new_app
from hraftd.node.web.parsing.headers import (
    no_preconditions,
    parse_idempotency_key,
    parse_since,
)
from hraftd.node.web.parsing.target import on_follower, parameters_in
from hraftd.node.web.responses import PendingResponse, Refusal, json_answer
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.gateway.application import ApplicationSlot, Callee
    from hraftd.node.web.connections.backpressure import Output
    from hraftd.node.web.connections.request import Request

#: Every member forwards calls, but clients may add ``forward`` to any write.
_CALL_PARAMETERS = "age", "class", "forward"
_QUERY_PARAMETERS = "class", "level"


class CallAPI:
    """The routes under ``/call`` and ``/query``."""

    app = new_app()

    def __init__(self, application: ApplicationSlot) -> None:
        self._application = application

    @app.route("/call/<segment>", methods=["POST"])
    def call(self, request: Request, segment: str) -> PendingResponse:
        """Run a command, with the arguments in the body."""
        callee = self._find(request, _CALL_PARAMETERS)
        key = parse_idempotency_key(request)
        user = request.as_user
        if key is not None and user is not None and user.is_known:
            # Keys have no spaces, so no other user's key can be the same.
            key = f"{user.name} {key}"
        age = _parameters(request.query, _CALL_PARAMETERS).age
        since = parse_since(request, key)
        if age is None:
            pending = callee.call(unquote(segment), request.body, key, since, user)
        elif key is None:
            raise invalid("age requires an Idempotency-Key")
        else:
            pending = callee.retry(
                unquote(segment), request.body, key, age, since, user
            )
        return PendingResponse(pending, partial(_render_call, callee))

    @app.route("/query/<segment>", methods=["POST"])
    def query(self, request: Request, segment: str) -> PendingResponse:
        """Run a query on the arguments in the body. It is linearizable by default."""
        request.only_reads = True
        callee = self._find(request, _QUERY_PARAMETERS)
        is_local = _parameters(request.query, _QUERY_PARAMETERS).is_local
        run = partial(callee.query, unquote(segment), request.body, is_local=is_local)
        pending = Pending.run(_query(request, run))
        return PendingResponse(pending, _render)

    def _find(self, request: Request, known: tuple[str, ...]) -> Callee:
        no_preconditions(request)
        expected = _parameters(request.query, known).cls
        callee = self._application.callee
        if callee is None:
            message = "this node does not replicate a class"
            raise Refusal(ErrorCode.PATH_NOT_FOUND, message)
        if expected not in (None, callee.name):
            message = (
                f"this node replicates {callee.name}, not {quote_briefly(expected)}"
            )
            raise Refusal(ErrorCode.METHOD_NOT_FOUND, message)
        return callee


class _Parameters(NamedTuple):
    cls: str | None
    age: float | None
    is_local: bool


@lru_cache(16)
def _parameters(query: bytes, known: tuple[str, ...]) -> _Parameters:
    parameters = parameters_in(query, known)
    on_follower(parameters)
    age = parameters.get("age")
    seconds = None if age is None else _seconds(age)
    level = parameters.get("level", "linearizable")
    if level not in ("linearizable", "local"):
        message = f"level must be linearizable or local, not {quote_briefly(level)}"
        raise invalid(message)
    return _Parameters(parameters.get("class"), seconds, level == "local")


def _seconds(age: str) -> float:
    try:
        return float(parse_duration(age))
    except ValueError:
        message = f"age must be seconds or a duration like 2m, not {quote_briefly(age)}"
        raise invalid(message) from None


async def _query(request: Request, run: Callable[[], Pending[bytes]]) -> bytes:
    """Run a query; if there is no room for its result, run it again once there is."""
    channel = request.channel
    result = await run().as_deferred()
    size = len(result)
    budget = channel.site.output_budget
    if size <= budget.small_bytes or not budget.is_full:
        return result
    del result
    output: Output = channel.output
    return await output.build(size, lambda: run().as_deferred())


def _render_call(callee: Callee, request: Request, result: bytes) -> bytes:
    """Respond with a command's result, and an index for the caller's next call."""
    request.setHeader(b"Hraftd-Index", b"%d" % callee.applied_index)
    return _render(request, result)


def _render(request: Request, result: bytes) -> bytes:
    return json_answer(request, 200, b'{"result": %b}\n' % result)
