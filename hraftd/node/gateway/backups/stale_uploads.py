"""
Drops the uploaded part of a backup whose restore has stopped making progress.

The node that receives a backup cancels a restore that fails. This is for the case that
it cannot, because it has crashed, is cut off, or runs an older release.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from hraftd.common.periodic import Periodic
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.kv.commands import BackupChunk


class StaleUploads(Periodic):
    """As the leader, cancels an upload that has not grown since the previous poll."""

    def __init__(self, gateway: Gateway, clock: IReactorTime) -> None:
        super().__init__(clock, gateway.tuning.stale_upload_ms / 1000, self._poll)
        self._gateway = gateway
        self._previous: BackupChunk | None = None

    async def _poll(self) -> None:
        command = self._gateway.store.upload_cancellation
        is_stale = command == self._previous
        self._previous = command
        if command is not None and is_stale and self._gateway.leads:
            # The next poll tries again.
            with suppress(Refusal):
                await self._gateway.write(command)
