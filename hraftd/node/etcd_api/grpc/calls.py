"""Serves gRPC calls by passing each message to a handler of the JSON API."""

from __future__ import annotations

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.python.failure import Failure

from hraftd.common.steps import run_in_steps
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.etcd_api.api import is_queued, only_reads
from hraftd.node.etcd_api.grpc import messages
from hraftd.node.etcd_api.grpc.deadlines import timeout_of
from hraftd.node.etcd_api.grpc.status import (
    DEADLINE_EXCEEDED,
    NO_LEADER,
    NO_USER,
    TIMED_OUT,
    TOO_MANY_REQUESTS,
    Status,
)
from hraftd.node.etcd_api.grpc.streams import PREFIX_BYTES, GrpcStream
from hraftd.node.etcd_api.wire import etcd_refusal, invalid
from hraftd.node.gateway.pending import Pending
from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.node.web.base_request import BaseRequest
from hraftd.node.web.connections.channel import BUFFER_BYTES
from hraftd.node.web.fast_path.reading import Headers
from hraftd.node.web.responses import failed
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections import deque
    from collections.abc import Awaitable, Callable

    from twisted.internet.interfaces import IDelayedCall

    from hraftd.common.overload.write_queue import WriteQueue
    from hraftd.node.etcd_api.api import EtcdAPI
    from hraftd.node.etcd_api.grpc.leaders import LeaderRequirement
    from hraftd.node.etcd_api.protocol import Method
    from hraftd.node.etcd_api.wire import Answer
    from hraftd.node.kv.etcd.view import Steps
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.backpressure import Output
    from hraftd.node.web.connections.channel import Channel
    from hraftd.security.users import User

    #: Finishes a request, and returns its response in JSON or already encoded.
    type Rest = Callable[["GrpcRequest"], Awaitable[Answer | bytes]]


#: Up to this much output is handled at once.
_OUTPUT_BATCH_BYTES = DEFAULT_TUNING.small_response_bytes

#: How many messages of one stream may be waiting for their responses.
MAX_PENDING = 10_000

#: Roughly how many bytes of memory a waiting request takes besides its message.
REQUEST_OVERHEAD = 4096

#: The metadata that matters, and the HTTP header that each kind stands for.
_HEADERS = {
    b"authorization": b"Authorization",
    b"token": b"Authorization",
    b"x-forwarded-for": b"X-Forwarded-For",
}


class GrpcRequest(BaseRequest, msgspec.Struct, eq=False):
    """One message, as an :class:`~hraftd.node.web.any_request.AnyRequest`."""

    method = b"POST"
    query = b""
    encode_keys = staticmethod(messages.encode_keys)

    call: Call
    body: bytes
    path: bytes
    only_reads: bool
    complete_at: float
    requestHeaders: Headers = msgspec.field(default_factory=Headers)
    code: int = 200
    as_user: User | None = None
    is_insecure: bool = False
    error_code: ErrorCode | None = None
    target: object = None
    answer_begins: bytes = b""
    outcome: tuple[int, bool] | None = None
    may_continue: Callable[[User], bool] | None = None
    #: Whether the response goes through :meth:`write`.
    is_written: bool = False
    is_admitted: bool = False

    @property
    def uri(self) -> bytes:
        return self.path

    @property
    def channel(self) -> Channel:
        return self.call.connection.channel

    @property
    def output(self) -> Output:
        return self.call.output

    def setHeader(self, name: bytes, value: bytes) -> None:
        """Do nothing, because no response header means anything to a gRPC client."""

    def describe(self, code: int, kind: bytes | None, length: int) -> None:
        self.code = code

    def encode(self, response: dict[str, Any], pieces: deque[bytes]) -> Steps[None]:
        """Append the encoding of a read's response to ``pieces``."""
        kind = self.call.method.response
        size = yield from messages.encode_pieces(kind, response, pieces)
        pieces.appendleft(size.to_bytes(PREFIX_BYTES))

    def write(self, data: bytes) -> None:
        # A status must not arrive in the middle of a message.
        self.call.cancel_deadline()
        self.is_written = True
        self.output.send(data)


class Call(GrpcStream, kw_only=True):
    """A call that has one request and one response."""

    api: EtcdAPI
    method: Method
    #: Set if the client wants the call to fail while there is no leader.
    leader: LeaderRequirement | None
    #: The requests that await their responses, oldest first.
    _pending: dict[GrpcRequest, Pending[bytes | None]] = {}
    #: When its headers arrived.
    _began: float = 0.0
    #: Ends the call when its client stops waiting, and so cancels its remaining work.
    _deadline: IDelayedCall | None = None

    def opened(self) -> None:
        if self.leader is not None and not self.leader.is_met:
            self.finish(NO_LEADER)
        elif self.leader is not None and not self.is_unary:
            self.leader.add(self)
        self._set_deadline(self.site.seconds())

    def _set_deadline(self, began: float) -> None:
        self._began = began
        left = began + timeout_of(self.metadata) - self.site.seconds()
        if left <= 0:
            self.finish(DEADLINE_EXCEEDED)
        elif left < inf and not self.is_over:
            call_later = self.site.reactor.callLater
            self._deadline = call_later(left, self.finish, DEADLINE_EXCEEDED)

    def cancel_deadline(self) -> None:
        """Stop enforcing the call's timeout."""
        timer, self._deadline = self._deadline, None
        if timer is not None and timer.active():
            timer.cancel()

    def _new_request(self, body: bytes) -> GrpcRequest:
        method = self.method
        now = self.site.seconds()
        request = GrpcRequest(self, body, method.path, only_reads(method.name), now)
        if not self.metadata.keys().isdisjoint(_HEADERS):
            for name, header in _HEADERS.items():
                if name in self.metadata:
                    request.requestHeaders[header] = [self.metadata[name]]
        return request

    def max_message_bytes(self) -> int:
        """
        Return the size limit for a large message; end the call if it is not allowed.

        Only an authenticated sender may send a large message.
        """
        if self.method.name == "auth/authenticate":
            return BUFFER_BYTES
        request = self._new_request(b"")
        permissions = self.api.backend.access.permissions
        try:
            if permissions is None or permissions.check_early(request):
                self.connection.trust()
            else:
                Pending.run(self.admit(request)).listen(partial(self._refuse, request))
        except Refusal:
            self._refuse(request, Failure())
        has_values = self.method.request in ("Put", "Txn", "Campaign", "Proclaim")
        limits = self.api.backend.limits
        # Other requests have no more than two keys.
        small = BUFFER_BYTES + 2 * limits.max_key_bytes
        return int(limits.max_body_bytes if has_values else small)

    def _refuse(self, request: GrpcRequest, failure: Failure | None) -> None:
        if failure is not None and not self.is_over:
            self.finish(status_of(request, failure))
            self.site.log(request)

    async def admit(self, request: GrpcRequest) -> None:
        """Authenticate a request; raise ``Refusal`` if its user may not make it."""
        await self.api.backend.access.admit(request, self.api.until_fresh)
        if self.method.name != "auth/authenticate":
            self.connection.trust()

    def message_received(self, message: bytes) -> None:
        request = self._new_request(message)
        self.hold(len(message) + REQUEST_OVERHEAD)
        if len(self._pending) >= MAX_PENDING:
            self.finish(TOO_MANY_REQUESTS)
        if not self.is_over:
            self._await(request, Pending.run(self.answer(request)))

    def take_over(
        self,
        message: bytes,
        began: float,
        user: User | None,
        rest: Rest | None,
        *,
        is_admitted: bool,
    ) -> None:
        """
        Continue a call that :mod:`.shortcuts` has begun.

        :param rest: does what remains; ``None`` to serve the message from the start.
        :param is_admitted: whether it has passed through the write queue.
        """
        self._due_since = None
        request = self._new_request(message)
        request.complete_at = began
        request.as_user = user
        request.is_admitted = is_admitted
        self._set_deadline(began)
        if self.is_over:
            self.site.abandoned(request)
            return
        work = self.answer(request) if rest is None else self._finish(rest(request))
        self._await(request, Pending.run(work))

    async def _finish(self, rest: Awaitable[Answer | bytes]) -> bytes:
        answer = await rest
        return answer if isinstance(answer, bytes) else await self._encode(*answer)

    def _await(self, request: GrpcRequest, pending: Pending[bytes | None]) -> None:
        if pending.is_done:
            self._answered(request, pending.outcome)
        elif self.is_over:
            pending.cancel()
        else:
            self._pending[request] = pending
            pending.listener = partial(self._answered, request)

    async def decode_in_steps(self, request: GrpcRequest) -> dict[str, Any]:
        """Return the fields of a request's message."""
        most = self.api.backend.limits.max_operations
        steps = messages.decode(self.method.request, request.body, most)
        return await run_in_steps(steps, self.site.reactor.callLater)

    async def _decode_when_admitted(self, request: GrpcRequest) -> dict[str, Any]:
        """Queue a write for admission, and then return the fields of any request."""
        name, _, kind, _ = self.method
        body = request.body
        most = self.api.backend.limits.max_operations
        queue: WriteQueue = self.site.write_queue
        is_long = len(body) > messages.SLICE_BYTES
        if is_queued(name) and not queue.has_room:
            self.connection.allow_reset()
        age = self.site.seconds() - self._began
        caller = request.channel, timeout_of(self.metadata), age
        # Of the large writes, only a transaction has many parts.
        if is_long and kind == "Txn":
            steps = messages.decode(kind, body, most)
            return await queue.admit_and_parse(request, steps, len(body), *caller)
        if is_queued(name) and (wait := queue.admit(request, len(body), *caller)):
            await wait
        if is_long:
            return await self.decode_in_steps(request)
        return messages.decode_at_once(kind, body, most)

    async def answer(self, request: GrpcRequest) -> bytes | None:
        """Serve a request, and return the message to respond with, if any."""
        await self.admit(request)
        api = self.api
        name = self.method.name
        fields = await self._decode_when_admitted(request)
        decoded = convert(fields, api.methods[name][0])
        try:
            return await self._finish(api.call(name, request, decoded))
        except Refusal as refusal:
            await api.backend.access.reconsider(request, refusal)
        return await self._finish(api.call(name, request, decoded))

    async def _encode(self, json: str, revision: int) -> bytes:
        self.connection.trust()
        header = messages.encode_header(self.api.backend.header(revision))
        response = self.method.response
        if len(json) <= _OUTPUT_BATCH_BYTES:
            return header + messages.encode(response, json)
        # The room that was reserved for the response has been released by now.
        self.site.output_budget.add(len(json))
        try:
            steps = messages.encode_in_steps(response, json)
            return header + await run_in_steps(steps, self.site.reactor.callLater)
        finally:
            self.site.output_budget.add(-len(json))

    def _answered(self, request: GrpcRequest, outcome: bytes | Failure | None) -> None:
        self._pending.pop(request, None)
        if isinstance(outcome, Failure):
            self.finish(status_of(request, outcome))
        elif request.is_written:
            self.finish()
        elif outcome is not None:
            self.respond(outcome)
        if not self.is_over:
            self.hold(-len(request.body) - REQUEST_OVERHEAD)
        self.site.log(request)

    def interrupt(self, is_affected: Callable[[AnyRequest], bool]) -> None:
        if any(map(is_affected, self._pending)):
            # This status does not claim that nothing was written.
            self.finish(TIMED_OUT)

    def ended(self) -> None:
        self.cancel_deadline()
        if self.leader is not None:
            self.leader.discard(self)
        # The newest first, so that cancelling one does not start another.
        while self._pending:
            request, pending = self._pending.popitem()
            pending.cancel()
            self.site.abandoned(request)


def convert[T](fields: dict[str, Any], kind: type[T]) -> T:
    """Return the request that has these fields; raise ``Refusal`` if it is invalid."""
    try:
        return msgspec.convert(fields, kind)
    except msgspec.ValidationError as error:
        raise invalid(error) from None


def status_of(request: GrpcRequest, failure: Failure) -> Status:
    """Return the status for an error, and record the error in the request."""
    error = failure.value
    if isinstance(error, EtcdError):
        failure = Failure(etcd_refusal(error.status, str(error), error.grpc))
    content = msgspec.json.decode(failed(request, failure))
    if request.code == 401 and not request.requestHeaders.hasHeader(b"Authorization"):
        # After "invalid auth token", Go's client would keep retrying.
        return NO_USER
    if isinstance(error, Refusal) and error.is_unknown:
        return TIMED_OUT
    if isinstance(error, Refusal) and error.code is ErrorCode.NO_LEADER:
        return NO_LEADER
    return Status(content["code"], content["message"])
