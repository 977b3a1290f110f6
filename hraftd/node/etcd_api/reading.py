"""
Answers ranges and read-only transactions in full, within the node's output budget.

Programs take a page that is shorter than its limit for the last page. So a response
takes room from the budget as it grows. If there is none, the read gives up what it has,
waits for more, and starts again. A large response is encoded and sent in pieces,
because even copying it in one step would delay heartbeats.

A request whose response is not JSON has the methods ``encode_keys`` and ``encode``.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hraftd.common.steps import run_in_steps
from hraftd.node.etcd_api import wire
from hraftd.node.kv.etcd.layout import KeyValue
from hraftd.node.kv.etcd.requests import Txn
from hraftd.node.web.connections.backpressure import STALLED_TICKS, TICK_SECONDS
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.kv.etcd.read_view import KeyEncoder
    from hraftd.node.kv.etcd.requests import KeyRequest
    from hraftd.node.kv.etcd.view import Steps
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.backpressure import Output

#: How long a read waits for room. That is enough for stalled clients to lose theirs.
_WAIT_TICKS = 3 * STALLED_TICKS

#: How many items of a list are handled in one step.
_AT_ONCE = 200

#: How many times a response is written to in one step.
_WRITES_AT_ONCE = 8

#: Seconds between two warnings about short pages.
_WARNING_SECONDS = 60

_log = Logger()


class _NoRoom(Exception):
    """Other responses occupy the room that a read needs."""


class _Share:
    """One read's share of the output budget; a :class:`.read_view.Room`."""

    def __init__(self, output: Output, encode_keys: KeyEncoder) -> None:
        self.encode_keys = encode_keys
        self._output = output
        self._budget = output.budget
        self.limit = self._budget.max_response_bytes
        #: Up to this size, the request's ordinary reservation is enough.
        self._ordinary = max(self.limit // 24, 16 * self._budget.small_bytes)
        self.held = self._wanted = 0
        self.has_short_page = False

    def require(self, size: int) -> None:
        if size > self._ordinary and size > self.held:
            self._output.release()
            if not self._budget.take(size - self.held):
                # Doubling limits how often a read starts again.
                self._wanted = min(2 * size, self.limit)
                raise _NoRoom
            self.held = size

    def hold_exactly(self, size: int) -> None:
        """Replace all estimates with the size of the encoded response."""
        self._output.release()
        self._budget.add(size - self.held)
        self.held = size

    def record_short_page(self) -> None:
        self.has_short_page = True

    def release(self, size: int) -> None:
        """Return up to ``size`` bytes to the budget."""
        size = min(size, self.held)
        self.held -= size
        self._budget.add(-size)

    async def wait_for_more(self, clock: IReactorTime) -> None:
        """Wait for more room than was refused; raise ``Refusal`` on a timeout."""
        self.release(self.held)
        for _ in range(_WAIT_TICKS):
            await deferLater(clock, TICK_SECONDS)
            if self._budget.take(self._wanted):
                self.held = self._wanted
                return
        message = "this node is sending too much data; try again"
        raise unavailable(ErrorCode.OVERLOADED, message)


class Reader:
    """Serves one node's reads of keys."""

    def __init__(self, backend: Backend, clock: IReactorTime) -> None:
        self._backend = backend
        self._clock = clock
        self._next_warning = clock.seconds()

    async def answer(
        self, request: AnyRequest, fields: KeyRequest
    ) -> wire.Answer | bytes:
        """Return a small answer in JSON; or send it, and return ``b""``."""
        encode_keys = getattr(request, "encode_keys", _keys_in_json)
        share = _Share(request.output, encode_keys)
        try:
            response, revision = await self._read(fields, share)
            ran_else = isinstance(fields, Txn) and "succeeded" not in response
            request.record_outcome(revision, ran_else=ran_else)
            if share.has_short_page:
                self._warn(request, share.limit)
            if encode_keys is _keys_in_json and not share.held:
                return msgspec.json.encode(response).decode(), revision
            header = msgspec.json.decode(wire.HEADER % self._backend.header(revision))
            response = {"header": header, **response}
            await run_in_steps(_send(request, response, share), self._clock.callLater)
            return b""
        finally:
            share.release(share.held)

    async def _read(self, fields: KeyRequest, share: _Share) -> tuple[Response, int]:
        while True:
            # While an exception is being handled, it keeps the partial response alive.
            with suppress(_NoRoom):
                return await self._backend.requests.read_keys(fields, share)
            await share.wait_for_more(self._clock)

    def _warn(self, request: AnyRequest, limit: int) -> None:
        if self._clock.seconds() >= self._next_warning:
            self._next_warning = self._clock.seconds() + _WARNING_SECONDS
            _log.warn(
                "a page of etcd keys for {address} ended early, at {limit} bytes; the "
                "client may miss keys unless it asks for smaller pages",
                address=request.address,
                limit=limit,
            )


def _keys_in_json(
    names: list[str], records: list[bytes], *, keys_only: bool
) -> msgspec.Raw:
    """Return items of a JSON array, without its brackets."""
    shown = [
        KeyValue.of(name, it).shown(keys_only=keys_only)
        for name, it in zip(names, records, strict=True)
    ]
    return msgspec.Raw(msgspec.json.encode(shown)[1:-1])


def _send(request: AnyRequest, response: Response, share: _Share) -> Steps[None]:
    """Move a response to the request's output, which then counts it in the budget."""
    pieces: deque[bytes] = deque()
    if hasattr(request, "encode"):
        yield from request.encode(response, pieces)
    else:
        yield from _encode_json(response, pieces)
        pieces.append(b"\n")
        request.describe(200, b"application/json", sum(map(len, pieces)))
    response.clear()
    share.hold_exactly(sum(map(len, pieces)))
    # Output queues only what is not small.
    write_bytes = 4 * request.output.budget.small_bytes
    writes = 0
    while pieces:
        # Joining a large piece to others would copy it.
        some = [pieces.popleft()]
        size = len(some[0])
        while pieces and size + len(pieces[0]) <= write_bytes:
            some.append(pieces.popleft())
            size += len(some[-1])
        share.release(size)
        request.write(b"".join(some))
        writes += 1
        if pieces and writes % _WRITES_AT_ONCE == 0:
            yield


def _encode_json(value: Any, pieces: deque[Any]) -> Steps[None]:
    """Append a value's JSON to ``pieces``, without copying what is already encoded."""
    if isinstance(value, msgspec.Raw):
        pieces.append(value)
    elif value and isinstance(value, dict):
        for number, (name, each) in enumerate(value.items()):
            pieces.append(b'%b"%b":' % (b"," if number else b"{", name.encode()))
            yield from _encode_json(each, pieces)
        pieces.append(b"}")
    elif value and isinstance(value, list):
        for number, each in enumerate(value):
            pieces.append(b"," if number else b"[")
            yield from _encode_json(each, pieces)
            if number % _AT_ONCE == 0:
                yield
        pieces.append(b"]")
    else:
        pieces.append(msgspec.json.encode(value))
