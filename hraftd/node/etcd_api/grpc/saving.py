"""The stream of ``etcdctl snapshot save``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, DeferredLock

from hraftd.common.parsing import ReadLevel
from hraftd.common.steps import pause, run_in_steps
from hraftd.node.etcd_api.grpc import messages
from hraftd.node.etcd_api.grpc.calls import Call, GrpcRequest
from hraftd.node.etcd_api.protobuf import CLASSES
from hraftd.node.etcd_api.rights import require_everything
from hraftd.node.etcd_api.snapshots.saving import (
    SnapshotFile,
    cannot_hold,
    revision_to_save,
)
from hraftd.node.etcd_api.wire import etcd_refusal
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.web.routes.backups import NO_BACKUP_ALONE, STALLED_SECONDS
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from hraftd.node.web.context import SiteContext

#: The sentence that follows the advice to use that level.
_ANYWAY = (
    ". etcdctl cannot name a level; to save whatever this node has, run `hraftd "
    "backup --level none --endpoint HOST:PORT FILE`"
)


class SnapshotCall(Call, kw_only=True):
    """A call that has one request, and a response for each piece of the file."""

    context: SiteContext
    #: Only one save runs at a time, because each keeps the old values of the keys that
    #: change.
    mutex: DeferredLock
    _drained: Deferred[None] | None = None

    async def answer(self, request: GrpcRequest) -> None:
        request.only_reads = True
        try:
            await self.admit(request)
        except Refusal as refusal:
            if refusal.status != 503:
                raise
            raise etcd_refusal(412, refusal.message + NO_BACKUP_ALONE) from refusal
        require_everything(request.as_user)
        await self.mutex.acquire()
        try:
            await self._save()
        finally:
            # Releasing it at once would nest all the waiting calls that are refused.
            self.site.reactor.callLater(0, self.mutex.release)
        request.is_written = True

    async def _save(self) -> None:
        gateway = self.context.gateway
        backend = self.api.backend
        try:
            availability.require(self.context.server, Need.ETCD_SNAPSHOT)
            # Like a backup, this works on the last member that is left of a cluster.
            await backend.requests.until_fresh(gateway.read_level or ReadLevel.LOCAL)
        except Refusal as refusal:
            # After "unavailable", etcdctl would ask this node again for ever.
            advice = _ANYWAY if "level=none" in refusal.message else ""
            raise etcd_refusal(412, refusal.message + advice) from refusal
        if backend.store.journal.application is not None:
            raise cannot_hold("a replicated class")
        revision = revision_to_save(backend.revision, backend.store.history.deletions)
        state = backend.store.etcd_state.freeze()
        try:
            file = SnapshotFile(state, revision, backend.store.accounts)
            await self._send_file(file, revision)
        finally:
            state.records.release()
            state.deadlines.release()

    async def _send_file(self, file: SnapshotFile, revision: int) -> None:
        call_later = self.site.reactor.callLater
        header = messages.encode_header(self.api.backend.header(revision))
        response = CLASSES[self.method.response]
        remaining = await run_in_steps(file.prepare(), call_later)
        for piece in file.pieces():
            remaining -= len(piece)
            message = response(remaining_bytes=remaining, blob=piece)
            self.send(header + message.SerializeToString())
            if self.is_over:
                # A full output budget has reset the stream.
                return
            if self.is_blocked:
                await self._until_drained()
            await pause(call_later)

    async def _until_drained(self) -> None:
        timeout = self.site.reactor.callLater(STALLED_SECONDS, self.abortConnection)
        self._drained = Deferred()
        try:
            await self._drained
        finally:
            if timeout.active():
                timeout.cancel()

    def drained(self) -> None:
        waiting, self._drained = self._drained, None
        if waiting is not None:
            waiting.callback(None)
