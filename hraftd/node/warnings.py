"""The standing problems of a node, which ``/status`` reports as ``weaknesses``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.node.resources.disk_space import DISK_FULL
from hraftd.node.secure_setup import weaknesses

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.listening import Ports
    from hraftd.node.replica_monitor import ReplicaMonitor
    from hraftd.node.resources.quota_monitor import QuotaMonitor
    from hraftd.node.settings import Settings
    from hraftd.security.credentials import NodeSecurity
    from hraftd.server.health import Health


@frozen(eq=False)
class NodeWarnings:
    """Collects the warnings of a node's parts."""

    _settings: Settings
    _security: NodeSecurity | None
    _ports: Ports
    _health: Health
    _gateway: Gateway
    _replicas: ReplicaMonitor
    _quota: QuotaMonitor
    #: Returns a warning for each copy of a member that has connected to this node.
    _copies: Callable[[], list[str]]

    def about_security(self) -> list[str]:
        """Return the warnings about insecure settings and expiring certificates."""
        has_etcd_auth = self._gateway.accounts.is_enabled
        found = weaknesses(self._settings, self._security, has_etcd_auth=has_etcd_auth)
        return found + self._ports.weaknesses()

    def warnings(self) -> list[str]:
        """Return all warnings."""
        found = self.about_security() + self._copies()
        if self._health.free_disk_bytes is not None:
            found.append(DISK_FULL.format(advice=self._health.disk_advice))
        found += self._replicas.warnings() + self._quota.warnings()
        hosted = self._gateway.application.hosted
        return found + (hosted.problems() if hosted else [])
