"""Cleans up after etcd leases that expired before the cluster required version 4."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.common.periodic import Periodic
from hraftd.node.etcd_api.execution import EtcdRequests
from hraftd.node.gateway.pending import Pending
from hraftd.node.kv.etcd.layout import LEASES
from hraftd.node.kv.etcd.leases import leases_with_keys
from hraftd.node.kv.etcd.requests import Sweep
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hraftd.node.gateway.gateway import Gateway

#: How often leases are checked for keys left behind, and how many are checked at once.
_SWEEP_SECONDS = 0.5
_SWEPT_AT_ONCE = 50


class LeaseSweeper(Periodic):
    """
    Deletes keys that were left behind when their lease expired.

    From wire version 4 on, the state machine deletes a lease and its keys together.
    Below it, the keys stay, so an old data directory or backup can still hold them.
    """

    _log = Logger()

    def __init__(self, gateway: Gateway, clock: IReactorTime) -> None:
        Periodic.__init__(self, clock, _SWEEP_SECONDS, self._poll)
        self._gateway = gateway
        self._etcd = EtcdRequests(gateway, clock)
        #: The last lease checked; empty to start from the first.
        self._after = ""
        self._is_sweeping = False

    def _poll(self) -> None:
        """Check the next few leases, and delete the keys of any that have expired."""
        if self._is_sweeping:
            return
        state = self._gateway.store.etcd_state
        checked = [*islice(leases_with_keys(state, self._after), _SWEPT_AT_ONCE)]
        self._after = checked[-1] if len(checked) == _SWEPT_AT_ONCE else ""
        ended = [lease for lease in checked if state.get(LEASES + lease) is None]
        if ended:
            self._is_sweeping = True
            Pending.run(self._sweep(ended)).as_deferred().addErrback(self._failed)

    async def _sweep(self, leases: list[str]) -> None:
        try:
            for lease in leases:
                await self._etcd.write(Sweep(lease), None)
        except Refusal:
            # There is no leader. A later poll finds these leases again.
            pass
        finally:
            self._is_sweeping = False

    def _failed(self, failure: Failure) -> None:
        self._log.failure(
            "failed to delete the keys attached to an expired lease", failure
        )
