"""etcd's watch service, which admits the watches that :mod:`.watching` streams."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec

from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.rights import allows, require
from hraftd.node.etcd_api.watching import EtcdWatcher
from hraftd.node.kv.etcd.layout import name_of
from hraftd.node.web.parsing.target import check_key
from hraftd.node.web.responses import KeysAndRanges, json_answer, unbuffered
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable

if TYPE_CHECKING:
    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.etcd_api.wire import Methods
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.context import SiteContext

#: etcd's response to a watch on an empty range.
_EMPTY_WATCH = {
    "watch_id": "-1",
    "created": True,
    "canceled": True,
    "cancel_reason": wire.EMPTY_RANGE,
}


class WatchService:
    """Serves ``/v3/watch`` on one node."""

    def __init__(self, backend: Backend, context: SiteContext) -> None:
        self._backend = backend
        self._server = context.server
        self.methods: Methods = {"watch": (wire.Watch, self._watch)}

    async def _watch(self, request: Request, fields: wire.Watch) -> bytes:
        create = fields.create_request
        if create is None:
            raise wire.etcd_refusal(
                501, "a watch request must contain a create_request"
            )
        if not await self.admit(request, create):
            header = self._backend.header(self._backend.revision)
            result = wire.encode(header, msgspec.json.encode(_EMPTY_WATCH).decode())
            return json_answer(request, 200, b'{"result":%b}\n' % result)
        json_answer(request, 200, b"")
        request.responseHeaders.removeHeader(b"Content-Length")
        unbuffered(request)
        watcher = EtcdWatcher(self._backend, request, create)
        return await watcher.over

    async def admit(
        self,
        request: AnyRequest,
        create: wire.WatchCreation,
        *,
        is_shared: bool = False,
    ) -> bool:
        """
        Check a new watch, and wait until this node can serve it.

        :param is_shared: whether it will share its connection with other watches.
        :return: whether to start it, which is pointless if its range is empty.
        """
        check_key(name_of(create.key), self._backend.limits)
        key = create.key
        range_end = create.range_end
        request.record_target(KeysAndRanges([name_of(create.key)], []))
        require(request.as_user, key, range_end, is_write=False)
        if range_end not in (b"", b"\0") and range_end <= key:
            return False
        check = partial(self._check_can_watch, request, create, is_shared=is_shared)
        # Patroni does not pause after a refused watch, so the node has to.
        await self._backend.requests.until_passes(check)
        # The user's rights may have changed during these waits.
        self._backend.check_again(request)
        require(request.as_user, key, range_end, is_write=False)
        covers = partial(allows, key=key, range_end=range_end, is_write=False)
        rights = self._backend.access.rights_history
        request.may_continue = (
            covers if rights is None else rights.without_break(covers)
        )
        return True

    def _check_can_watch(
        self, request: AnyRequest, create: wire.WatchCreation, *, is_shared: bool
    ) -> None:
        self._backend.watchers.check_capacity(is_shared=is_shared)
        self._backend.watchers.check_not_cut_off()
        # The watcher asks again, when it is too late to wait.
        self._backend.readable_since(request.as_user, create.key, create.range_end)
        if not create.start_revision and self._server.health.staleness is None:
            # The watch would report the old entries of the log as new events.
            raise unavailable(
                ErrorCode.STALE,
                "this node has not caught up since it started; try another node",
            )
