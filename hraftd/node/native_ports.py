"""The ports of a node with hraftd's own options: ``--haddr`` and ``--raddr``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import frozen

from hraftd.node.listening import Listener
from hraftd.node.secure_setup import wrap_in_tls

if TYPE_CHECKING:
    from twisted.web.iweb import IAgent

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.joining.contact import ContactPort
    from hraftd.node.settings import Settings
    from hraftd.node.web.site import HttpSite
    from hraftd.peers.inbound import PeerFactory
    from hraftd.security.access import Latest
    from hraftd.security.credentials import NodeSecurity
    from hraftd.server.raft_server import RaftServer


@frozen
class NativePorts:
    """Implements :class:`~hraftd.node.listening.Ports`, with or without security."""

    _settings: Settings
    _security: NodeSecurity | None
    _reactor: Any
    contact: ContactPort = "http"
    urls: None = None

    @property
    def access(self) -> Latest | None:
        return None if self._security is None else self._security.access

    def new_agent(self, server: RaftServer) -> IAgent:
        # Imported here because they load the whole client.
        from hraftd.client.transport.connections import new_agent
        from hraftd.node.secure_agent import SecureAgent

        if self._security is None:
            return new_agent(self._reactor)
        return SecureAgent(self._reactor, self._security)

    def client_listeners(self, site: HttpSite) -> list[Listener]:
        security = self._security
        factory: Any = site
        if security is not None:
            factory = wrap_in_tls(
                site,
                lambda: security.current.certificates.http,
                self._reactor,
                site.load_shedder,
                accepts_plain=security.insecure_too,
            )
        endpoint = self._settings.http_endpoint
        option = self._option("haddr")
        return [Listener(self._reactor, endpoint, factory, option=option)]

    def other_listeners(self, peers: PeerFactory, site: HttpSite) -> list[Listener]:
        listener = Listener(
            self._reactor,
            self._settings.raft_endpoint,
            peers,
            option=self._option("raddr"),
            after_stop=peers.disconnect,
        )
        return [listener]

    def _option(self, name: str) -> str:
        """Spell an option for the command line, or as an embedded member's argument."""
        return f"--{name}" if self._settings.application is None else f"{name}="

    # Only etcd's flags can ask for the rest.

    def weaknesses(self) -> list[str]:
        return []

    def link_context(self) -> None:
        return None

    def site_for_peers(self, site: HttpSite) -> None:
        return None

    def announcement(self, server: RaftServer, gateway: Gateway) -> None:
        return None
