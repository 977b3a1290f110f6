"""A watch stream, which carries any number of watches."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import field
from twisted.internet.defer import DeferredLock
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from hraftd.node.etcd_api.grpc import messages
from hraftd.node.etcd_api.grpc.calls import Call, GrpcRequest, convert, status_of
from hraftd.node.etcd_api.grpc.status import INVALID_TOKEN, Code, Status
from hraftd.node.etcd_api.watching import EtcdWatcher
from hraftd.node.etcd_api.wire import EMPTY_RANGE, WatchCreation, etcd_refusal
from hraftd.node.web.access.authentication import authorization_in
from hraftd.node.web.connections.backpressure import Output
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall

    from hraftd.node.etcd_api.wire import Header
    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.web.watching.sharing import Sent

#: Roughly how much memory a watch takes, and how much more for each byte of its
#: request: it keeps its keys in several forms.
_WATCH_BYTES = 3500
_KEY_COPIES = 6

#: How many requests of a backlog are served in a row. Each starts the next, so the
#: stack grows until the reactor gets a turn.
_REQUESTS_AT_ONCE = 32

#: Seconds between checks on whether a progress request can be answered.
_PROGRESS_SECONDS = 0.01

#: The id in a response that concerns the whole stream, or a watch that was refused.
_NO_WATCH = -1

#: Clients then open a new stream, probably to another node, and resume their watches.
_GO_ELSEWHERE = Status(Code.UNAVAILABLE, "this node has ended the watch; try another")

#: Go's client and jetcd abandon a watch after :data:`.INVALID_TOKEN`. They log in again
#: when they reopen a stream, or when it refuses a watch.
_LOG_IN_BY_THEMSELVES = b"grpc-go/", b"grpc-java"


def _encode(fields: Response) -> bytes:
    """Encode part of a response. A reader merges concatenated parts."""
    return messages.encode("WatchResponse", msgspec.json.encode(fields).decode())


class _Watch(EtcdWatcher):
    """One watch on a stream."""

    __slots__ = ("_call", "_id", "_id_field", "shared_bytes")

    batch_bytes = 64 * 1024

    def __init__(
        self,
        call: WatchCall,
        watch_id: int,
        request: GrpcRequest,
        fields: WatchCreation,
    ) -> None:
        self._call = call
        self._id = watch_id
        #: Added last, so that watches can share the rest of a message.
        self._id_field = _encode({"watch_id": watch_id})
        self.shared_bytes = _WATCH_BYTES + _KEY_COPIES * len(request.body)
        super().__init__(call.api.backend, request, fields)

    def connect(self) -> Output:
        # It only reserves room, which each watch has to wait for separately.
        return Output(self._call.site.output_budget, self._call)

    def write(self, data: bytes) -> None:
        if data:
            self._call.send(data + self._id_field)

    encode_event = staticmethod(messages.encode_event)

    def encode_message(
        self, header: Header, fields: Response, events: list[bytes]
    ) -> bytes:
        others = _encode(fields) if fields else b""
        return b"".join([messages.encode_header(header), others, *events])

    def send_next(self) -> bool:
        if self._call.is_blocked and not self.is_assembling:
            # Other clients would have to wait for the room that this watch holds.
            self._output.release()
            self._call.pause(self)
        return super().send_next()

    def send_same(self, sent: Sent) -> bool:
        return not self._call.is_blocked and EtcdWatcher.send_same(self, sent)

    def end(self, last_words: bytes = b"") -> None:
        if last_words:
            self._call.forget(self._id)
            self.write(last_words)
        else:
            self._call.end_if_logged_out()
            self._call.finish(_GO_ELSEWHERE)

    def stopProducing(self) -> None:
        super().stopProducing()
        self._output.close()


class WatchCall(Call, kw_only=True):
    """The stream on which a client creates and cancels watches, and gets the events."""

    is_unary = False
    is_endless = True

    _watches: dict[int, _Watch] = {}
    _paused: dict[_Watch, None] = {}
    _next_id: int = 0
    #: Clients match responses to their create requests by order.
    _in_order: DeferredLock = field(default_factory=DeferredLock)
    _progress: IDelayedCall | None = None

    async def answer(self, request: GrpcRequest) -> None:
        must_wait = self._in_order.locked
        async with self._in_order:
            if must_wait and len(self._in_order.waiting) % _REQUESTS_AT_ONCE == 1:
                await deferLater(self.site.reactor, 0)
            fields = await self.decode_in_steps(request)
            if "create_request" in fields:
                await self._create(request, fields["create_request"])
                return
            await self.admit(request)
            if "cancel_request" in fields:
                watch_id = fields["cancel_request"].get("watch_id", 0)
                if self.forget(watch_id):
                    self._say(watch_id=watch_id, canceled=True)
            elif "progress_request" in fields and self._progress is None:
                self._report_progress()

    async def _create(self, request: GrpcRequest, fields: dict[str, Any]) -> None:
        """Start a watch, or tell the client why not."""
        watch_id = fields.pop("watch_id", 0)
        try:
            await self.admit(request)
            creation = convert(fields, WatchCreation)
            self._check_room(watch_id)
            if not await self.api.watches.admit(request, creation, is_shared=True):
                raise etcd_refusal(400, EMPTY_RANGE)
        except Refusal as refusal:
            if refusal.status == 503 and refusal.code is not ErrorCode.OVERLOADED:
                # The stream's other watches should move to another node too.
                raise
            _, why = status_of(request, Failure(refusal))
            self._say(
                watch_id=_NO_WATCH, created=True, canceled=True, cancel_reason=why
            )
            if refusal.status == 401:
                self.end_if_logged_out()
            return
        if not watch_id:
            while self._next_id in self._watches:
                self._next_id += 1
            watch_id, self._next_id = self._next_id, self._next_id + 1
        self._watches[watch_id] = _Watch(self, watch_id, request, creation)
        if self.is_over:
            # Its first message did not fit into the budget.
            self.forget(watch_id)

    def end_if_logged_out(self) -> None:
        """If the stream's token has ended, close it so that its client logs in."""
        permissions = self.api.backend.access.permissions
        agent = self.metadata.get(b"user-agent", b"")
        if permissions is None or any(it in agent for it in _LOG_IN_BY_THEMSELVES):
            return
        request = self._new_request(b"")
        try:
            if not permissions.users.must_prepare(request):
                permissions.users.find_at_once(authorization_in(request))
        except LookupError:
            self.finish(INVALID_TOKEN)

    def _check_room(self, watch_id: int) -> None:
        """Check that the stream can take another watch; 0 asks for any free id."""
        if watch_id < 0:
            raise etcd_refusal(400, "the watch ID must not be negative")
        if watch_id and watch_id in self._watches:
            duplicate = "mvcc: duplicate watch ID provided on the WatchStream"
            raise etcd_refusal(400, duplicate)
        # Waiting for room would hold up the cancellations that could make some.
        self.api.backend.watchers.check_capacity(is_shared=True)

    def _report_progress(self) -> None:
        """Send a revision up to which every watch has been sent all of its events."""
        self._progress = None
        self.api.backend.watchers.find_changes()
        watches = self._watches.values()
        applied = self.api.backend.watchers.applied
        # Clients resume after that revision, so it must not precede a watch's start. As
        # in etcd, a request that cannot be answered soon gets no response.
        if self.is_blocked or any(watch.after > applied for watch in watches):
            return
        if any(watch.position is not None for watch in watches):
            call_later = self.site.reactor.callLater
            self._progress = call_later(_PROGRESS_SECONDS, self._report_progress)
        else:
            self._say(watch_id=_NO_WATCH)

    def _say(self, **fields: object) -> None:
        header = self.api.backend.header(self.api.backend.revision)
        self.send(messages.encode_header(header) + _encode(fields))

    def forget(self, watch_id: int) -> bool:
        """Stop a watch without telling the client, and return whether it existed."""
        watch = self._watches.pop(watch_id, None)
        if watch is not None:
            self._paused.pop(watch, None)
            watch.stopProducing()
        return watch is not None

    def pause(self, watch: _Watch) -> None:
        """Hold a watch back until the client has read the stream's unsent messages."""
        self._paused[watch] = None
        watch.pauseProducing()

    def drained(self) -> None:
        paused, self._paused = self._paused, {}
        for watch in paused:
            watch.resumeProducing()

    def ended(self) -> None:
        super().ended()
        for watch_id in list(self._watches):
            self.forget(watch_id)
        if self._progress is not None:
            self._progress.cancel()
            self._progress = None
