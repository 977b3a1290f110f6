"""
Builds the gateway and the HTTP site of a server.

Tests call these functions instead of the constructors, so that a change to a
constructor affects only this file.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import field, frozen

from hraftd.common.releases import UNKNOWN
from hraftd.etcd_api.loading import load_etcd_api
from hraftd.gateway.application import ApplicationSlot
from hraftd.gateway.client_requests import Gateway
from hraftd.server.monitoring.stats import PeerTraffic
from hraftd.web.site import HttpSite, SiteOptions

if TYPE_CHECKING:
    from collections.abc import Mapping

    from twisted.internet.interfaces import IReactorTime

    from hraftd.common.releases import PeerVersion
    from hraftd.gateway.application import Callee, HostedApplication
    from hraftd.kv.store import KeyValueStore
    from hraftd.security.credentials import NodeSecurity
    from hraftd.server.raft_server import RaftServer
    from hraftd.web.access.audit import AuditLog
    from hraftd.web.context import PeerStats


#: The options of a site, unless a test overrides them.
DEFAULT_OPTIONS: dict[str, Any] = {
    "allowed_origins": (),
    "trusted_proxies": (),
    "max_connections": None,
    "measures_process": True,
    "urls": None,
}


@frozen
class FakePeerStats:
    """Fixed figures, by peer. A peer without a version is not connected."""

    versions: Mapping[str, PeerVersion] = field(factory=dict)
    traffic: Mapping[str, PeerTraffic] = field(factory=dict)
    unanswered: Mapping[str, int] = field(factory=dict)

    def connected_version(self, server_id: str) -> PeerVersion:
        return self.versions.get(server_id, UNKNOWN)

    def traffic_of(self, server_id: str) -> PeerTraffic:
        return self.traffic.get(server_id, PeerTraffic())

    def unanswered_bytes(self) -> Mapping[str, int]:
        return self.unanswered


class _NoWarnings:
    def warnings(self) -> list[str]:
        return []


def build_gateway(
    server: RaftServer, store: KeyValueStore, clock: IReactorTime, **overrides: Any
) -> Gateway:
    """Return a gateway to ``server``, whose state machine is ``store``."""
    return Gateway(server, store, clock, **overrides)


def build_site(
    gateway: Gateway,
    server: RaftServer,
    clock: IReactorTime,
    *,
    peers: PeerStats | None = None,
    hosted: HostedApplication | None = None,
    callee: Callee | None = None,
    security: NodeSecurity | None = None,
    audit: AuditLog | None = None,
    **options: Any,
) -> HttpSite:
    """
    Return a site that serves the native API and etcd's API through ``gateway``.

    :param options: fields of :class:`~hraftd.web.site.SiteOptions`.
    """
    application = ApplicationSlot(None)
    application.attach(hosted, callee)
    return HttpSite(
        gateway,
        server,
        clock,
        load_etcd_api,
        options=SiteOptions(**DEFAULT_OPTIONS | options),
        peers=peers or FakePeerStats(),
        application=application,
        security=security,
        audit=audit,
        warnings=_NoWarnings(),
    )
