"""
The ports of a node that was started with etcd's flags.

Such a node may listen at several URLs for clients, for peers and for probes, each with
or without TLS. Its peers know only its peer URL, so that port also answers the few HTTP
requests that nodes send to each other (:mod:`hraftd.node.web.restricted`).
"""

from __future__ import annotations

import re
import socket
import ssl
from functools import partial
from typing import TYPE_CHECKING, Any

from attrs import frozen
from twisted.internet.error import ConnectError
from twisted.logger import Logger
from twisted.web.iweb import IAgent
from zope.interface import implementer

from hraftd.client.transport.connections import new_agent
from hraftd.common.periodic import Periodic
from hraftd.node.etcd_startup.peer_addresses import verify_address
from hraftd.node.etcd_startup.self_signed import ensure_certificate, expiry_warnings
from hraftd.node.gateway.readiness import Readiness
from hraftd.node.listening import CannotStart, Listener
from hraftd.node.secure_setup import wrap_in_tls
from hraftd.node.web.context import Urls
from hraftd.node.web.restricted import (
    FOR_PEERS,
    FOR_PROBES,
    TOKEN_HEADER,
    RestrictedSite,
)
from hraftd.security.certificates import hosts_missing_from
from hraftd.security.diagnosis import explain, try_handshake
from hraftd.security.errors import SecurityError
from hraftd.security.own_certificates import CertificateFiles, OwnCertificates
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure

    from hraftd.common.overload.load_shedder import LoadShedder
    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.joining.contact import ContactPort
    from hraftd.node.settings import EtcdSettings, Port
    from hraftd.node.web.site import HttpSite
    from hraftd.peers.inbound import PeerFactory
    from hraftd.security.certificates import Certificate
    from hraftd.server.raft_server import RaftServer

_log = Logger()

_READY_POLL_SECONDS = 0.05


class EtcdPorts:
    """Implements :class:`~hraftd.node.listening.Ports`, and holds the certificates."""

    contact: ContactPort = "raft"

    def __init__(self, settings: EtcdSettings, reactor: Any) -> None:
        """Read the certificates, or raise :exc:`CannotStart`."""
        self._settings = settings
        self._reactor = reactor
        self._automatic = _prepare_self_signed(settings.client_files, "--auto-tls")
        # Peers do not verify such certificates, so their expiry does not matter.
        _prepare_self_signed(settings.peer_files, "--peer-auto-tls")
        self._for_clients = _load(settings.client_files, "", _try_as_server)
        self._for_peers = _load(settings.peer_files, "peer-", _try_as_peer)
        self._for_links = self._for_peers if settings.peer_scheme == "https" else None
        self.access = None if self._for_links is None else self._for_links.access
        files = settings.client_files
        by_name = files is not None and files.names_users
        self.urls = Urls(
            settings.client_scheme,
            settings.peer_scheme,
            by_name,
            self._automatic,
        )

    def weaknesses(self) -> list[str]:
        """Return a warning if the clients' automatic certificate is about to expire."""
        if self._automatic is None or (files := self._settings.client_files) is None:
            return []
        return expiry_warnings(self._automatic, files.certificate)

    def link_context(self) -> ssl.SSLContext | None:
        return None if self._for_links is None else self._for_links.client_context()

    def new_agent(self, server: RaftServer) -> IAgent:
        """Return an agent for the peer ports of other nodes."""
        agent = new_agent(self._reactor, None, self.access)
        return _PeerAgent(agent, server, self._settings.token)

    def site_for_peers(self, site: HttpSite) -> RestrictedSite:
        return RestrictedSite(site, FOR_PEERS, self._settings.token)

    def client_listeners(self, site: HttpSite) -> list[Listener]:
        return [
            self._listen(port, site, self._for_clients, site.load_shedder)
            for port in self._settings.clients
        ]

    def other_listeners(self, peers: PeerFactory, site: HttpSite) -> list[Listener]:
        """Return the listeners for peers and for probes."""
        files = self._settings.peer_files
        verify = None
        if files is not None and files.verifies_addresses:
            verify = partial(verify_address, self._reactor)
        for_peers = [
            self._listen(
                port, peers, self._for_peers, verify=verify, after_stop=peers.disconnect
            )
            for port in self._settings.peers
        ]
        for_probes = [
            self._listen(port, RestrictedSite(site, FOR_PROBES), self._for_clients)
            for port in self._settings.metrics
        ]
        return for_peers + for_probes

    def _listen(
        self,
        port: Port,
        factory: Any,
        tls: OwnCertificates | None,
        load_shedder: LoadShedder | None = None,
        verify: object = None,
        **hooks: Any,
    ) -> Listener:
        if port.has_tls:
            assert tls is not None
            factory = wrap_in_tls(
                factory,
                tls.server_context,
                self._reactor,
                load_shedder,
                describe=explain,
                verify=verify,
            )
        option = f"--{port.flag}"
        return Listener(self._reactor, port.endpoint, factory, option=option, **hooks)

    def announcement(self, server: RaftServer, gateway: Gateway) -> Periodic:
        """Return a service that announces readiness to systemd and in the log."""
        readiness = Readiness(server, gateway, self._reactor)

        def announce(_: None) -> None:
            _log.info("ready to serve client requests")
            if self._settings.notify_socket:
                _notify_systemd(self._settings.notify_socket)
            service.stopService()

        def poll() -> object:
            me = server.configuration.get(server.server_id)
            if me is None or not me.http:
                # As in etcd, a member is not ready until its client URL is on record.
                return None
            ready = readiness.until_ready()
            return ready.addCallbacks(announce, lambda failure: failure.trap(Refusal))

        service = Periodic(self._reactor, _READY_POLL_SECONDS, poll)
        return service


@implementer(IAgent)
@frozen
class _PeerAgent:
    """Sends the token with each request, for as long as the node has no cluster."""

    _agent: IAgent
    _server: RaftServer
    _token: str | None

    def request(
        self, method: bytes, uri: bytes, headers: Any = None, bodyProducer: Any = None
    ) -> Any:
        if self._token and self._server.cluster_id is None:
            headers.setRawHeaders(TOKEN_HEADER, [self._token])
        response = self._agent.request(method, uri, headers, bodyProducer)
        return response.addErrback(self._explain)

    @staticmethod
    def _explain(failure: Failure) -> Failure:
        """Replace a TLS error, whose usual advice is about ``--secure``."""
        if isinstance(failure.value, ssl.SSLError):
            advice = "check the --peer-* flags of both nodes"
            raise ConnectError(string=f"{explain(failure.value)}; {advice}")
        return failure


def _notify_systemd(address: str) -> None:
    """Do as ``sd_notify`` does, where ``@`` stands for the abstract namespace."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(b"READY=1", re.sub("^@", "\0", address))
    except OSError as error:
        _log.warn("cannot notify systemd: {error}", error=error)


def _try_as_peer(inbound: ssl.SSLContext, outbound: ssl.SSLContext) -> None:
    """
    Warn if two nodes with these files could not connect to each other.

    This is no reason to refuse the start: the node may be alone, or have peers that
    trust other authorities.
    """
    # A wrong host has a clear error of its own, once a peer connects.
    outbound.check_hostname = False
    try:
        try_handshake(inbound, outbound)
    except ssl.SSLError as error:
        _log.warn(
            "other members with the same settings will reject --peer-cert-file: {why}",
            why=explain(error),
        )


def _try_as_server(inbound: ssl.SSLContext, outbound: ssl.SSLContext) -> None:
    """Warn if a client that trusts the same authorities would reject the server."""
    outbound.check_hostname = False
    if inbound.verify_mode == ssl.CERT_NONE:
        # Nothing says which authority the clients trust.
        outbound.verify_mode = ssl.CERT_NONE
    # Clients have certificates of their own.
    inbound.verify_mode = ssl.CERT_NONE
    try:
        try_handshake(inbound, outbound)
    except ssl.SSLError as error:
        _log.warn("clients may reject --cert-file: {why}", why=explain(error))


def _prepare_self_signed(
    files: CertificateFiles | None, flag: str
) -> Certificate | None:
    if files is None or files.self_signed is None:
        return None
    try:
        certificate = ensure_certificate(files)
        missing = hosts_missing_from(certificate.pem, files.self_signed.hosts)
    except (OSError, SecurityError) as error:
        raise CannotStart(f"{flag}: cannot create a certificate: {error}") from error
    _log.warn(
        "{flag} encrypts connections, but authenticates nobody: {path} is self-signed",
        flag=flag,
        path=files.certificate,
    )
    # Peers do not check the host.
    if missing and flag == "--auto-tls":
        _log.warn(
            "{path} is not valid for {hosts}; for a new one, delete it and restart",
            path=files.certificate,
            hosts=", ".join(missing),
        )
    return certificate


def _load(
    files: CertificateFiles | None,
    prefix: str,
    check: Callable[[ssl.SSLContext, ssl.SSLContext], None],
) -> OwnCertificates | None:
    try:
        return None if files is None else OwnCertificates(files, check)
    except SecurityError as error:
        raise CannotStart(
            f"{error}; check --{prefix}cert-file, --{prefix}key-file and "
            f"--{prefix}trusted-ca-file"
        ) from error
