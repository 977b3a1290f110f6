"""
Decides whether the quota has room for a restore.

The node that receives the backup decides, because only it sees the backup's header.

A backup may exceed the quota if it already exceeded an equal or smaller quota in its
own cluster. The keys of current etcd leases count too, because the restore keeps them.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.common.parsing import format_size
from hraftd.common.steps import run_in_steps
from hraftd.node.gateway.writes.quota import MARGIN
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.common.backup_format import BackupHeader
    from hraftd.node.gateway.gateway import Gateway


@frozen
class RestoreQuota:
    """The checks of one restore. Each raises a ``Refusal`` if there is no room."""

    _gateway: Gateway
    _server_id: str
    _header: BackupHeader

    def check_size(self, size: int) -> None:
        """Check that the backup's data, or the part that has arrived, fits."""
        size -= self._uncounted_bytes
        # Data can exceed its own cluster's quota, as after the quota was lowered.
        needed = min(size, self._header.quota_bytes or inf)
        if needed > self._ceiling and size > self._gateway.store.data_bytes:
            raise self._refusal(f"the backup needs at least {format_size(size)}")

    async def check_leases(self, clock: IReactorTime) -> None:
        """Check that the uploaded backup fits beside the leased keys, which stay."""
        store = self._gateway.store
        ceiling = self._ceiling + self._uncounted_bytes
        allowed = max(ceiling, store.data_bytes, store.staged_bytes)
        if store.data_bytes + store.staged_bytes <= allowed:
            return
        size = await run_in_steps(store.measure_restore(), clock.callLater)
        if size > allowed:
            raise self._refusal(
                "a restore keeps the current etcd leases and their keys, so the data "
                f"would take {format_size(size)}",
                way_out="revoke the leases, restore into a new cluster, or ",
            )

    @property
    def _uncounted_bytes(self) -> int:
        """What a backup from before 1.0.0 may take beyond its own release's count."""
        store = self._gateway.store
        is_older = store.staged_bytes > self._header.data_bytes
        return store.staged_extra_bytes if is_older else 0

    @property
    def _ceiling(self) -> float:
        # A backup of a full cluster includes what is in the margin.
        return self._gateway.quota.limit() * (1 + MARGIN)

    def _refusal(self, need: str, way_out: str = "") -> Refusal:
        limit = format_size(self._gateway.quota.limit())
        return Refusal(
            ErrorCode.QUOTA_EXCEEDED,
            f"{need}, but the quota of {self._server_id} is {limit}; nothing was "
            f"changed, so {way_out}{self._gateway.quota.how_to_raise}",
        )
