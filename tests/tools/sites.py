"""
Builds the gateway and the HTTP site of a server.

Tests call these functions instead of the constructors, so that a change to a
constructor affects only this file.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hraftd.etcd_api.loading import load_etcd_api
from hraftd.gateway.client_requests import Gateway
from hraftd.web.site import HttpSite

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer


def build_gateway(
    server: RaftServer, store: KeyValueStore, clock: IReactorTime, **overrides: Any
) -> Gateway:
    """Return a gateway to ``server``, whose state machine is ``store``."""
    return Gateway(server, store, clock, **overrides)


def build_site(
    gateway: Gateway, server: RaftServer, clock: IReactorTime, **overrides: Any
) -> HttpSite:
    """Return a site that serves the native API and etcd's API through ``gateway``."""
    return HttpSite(gateway, server, clock, load_etcd_api, **overrides)
