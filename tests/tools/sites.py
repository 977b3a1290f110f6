"""
Builds the gateway and the HTTP site of a server.

Tests call these functions instead of the constructors, so that a change to a
constructor affects only this file.
"""

import time
from math import inf
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from attrs import field, frozen

from hraftd.common.parsing import ReadLevel
from hraftd.common.releases import CURRENT, UNKNOWN
from hraftd.node.etcd_api.loading import load_etcd_api
from hraftd.node.gateway.application import ApplicationSlot
from hraftd.node.gateway.gateway import Gateway
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.node.member_queries import MemberQueries
from hraftd.node.web.context import SiteOptions
from hraftd.node.web.site import HttpSite
from hraftd.server.monitoring.stats import PeerTraffic
from hraftd.server.raft_server import RaftServer
from tests.tools.seeds import SEED

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hraftd.common.releases import PeerVersion
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.node.web.access.audit import AuditLog
    from hraftd.node.web.context import PeerStats
    from hraftd.security.credentials import NodeSecurity


#: The options of a site, unless a test overrides them.
DEFAULT_OPTIONS: dict[str, Any] = {
    "allowed_origins": (),
    "trusted_proxies": (),
    "max_connections": None,
    "measures_process": True,
    "urls": None,
    "data_dir": None,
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
    server: RaftServer,
    store: KeyValueStore,
    clock: IReactorTime,
    *,
    quota_bytes: Callable[[], float] = lambda: inf,
    **overrides: Any,
) -> Gateway:
    """Return a gateway to ``server``, whose peers all run the newest version."""
    defaults = {
        "gate": VersionGate(server, store, lambda _: CURRENT),
        "quota_limit": SimpleNamespace(limit=quota_bytes, exempt_bytes=lambda: 0),
        "application": ApplicationSlot(None),
        "rng": Random(f"{SEED} {server.server_id}"),
        "time_of_day": time.time,
        # A scripted server has no leader that a plain read could ask.
        "read_level": None if isinstance(server, RaftServer) else ReadLevel.LOCAL,
    }
    return Gateway(server, store, clock, **defaults | overrides)


def build_site(
    gateway: Gateway,
    server: RaftServer,
    clock: IReactorTime,
    *,
    peers: PeerStats | None = None,
    security: NodeSecurity | None = None,
    audit: AuditLog | None = None,
    **options: Any,
) -> HttpSite:
    """
    Return a site that serves the native API and etcd's API through ``gateway``.

    :param options: fields of :class:`~hraftd.node.web.context.SiteOptions`.
    """
    access = None if security is None else lambda: security.access()
    return HttpSite(
        gateway,
        server,
        clock,
        load_etcd_api,
        options=SiteOptions(**DEFAULT_OPTIONS | options),
        peers=peers or FakePeerStats(),
        members=MemberQueries(clock, access),
        security=security,
        audit=audit,
        warnings=_NoWarnings(),
    )
