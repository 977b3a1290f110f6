"""
Builds a node's parts, and connects them.

:func:`build_node` is the whole picture: read it from top to bottom, and each part is
given the parts above it. :mod:`hraftd.node.node` starts and stops the result.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from attrs import evolve
from msgspec import Struct
from twisted.internet.defer import Deferred, succeed

from hraftd.clock import steady_seconds
from hraftd.common.markers import MarkerFile
from hraftd.interfaces import StorageError
from hraftd.node.etcd_api.loading import load_etcd_api
from hraftd.node.etcd_api.old_data.lease_sweeper import LeaseSweeper
from hraftd.node.etcd_api.old_data.minimum_revision import MinimumRevision
from hraftd.node.etcd_startup.data_directory import prepare_data_directory
from hraftd.node.etcd_startup.removal import RemovalCheck
from hraftd.node.etcd_startup.undone_restore import watch_for_undone_restore
from hraftd.node.gateway.application import ApplicationSlot
from hraftd.node.gateway.backups.stale_uploads import StaleUploads
from hraftd.node.gateway.expiry import Expiry
from hraftd.node.gateway.gateway import Gateway
from hraftd.node.gateway.writes.version_gate import VersionGate
from hraftd.node.gateway.writes.version_upgrade import VersionUpgrade
from hraftd.node.graceful_stop import GracefulStop
from hraftd.node.joining.contact import address_of
from hraftd.node.joining.leaderless import LeaderlessDiagnosis
from hraftd.node.joining.other_clusters import OtherClusterCheck
from hraftd.node.listening import CannotStart
from hraftd.node.member_queries import MemberQueries
from hraftd.node.native_ports import NativePorts
from hraftd.node.replica_monitor import ReplicaMonitor
from hraftd.node.resources.budgets import fit_to_memory
from hraftd.node.resources.disk_space import disk_space_monitor
from hraftd.node.resources.fd_limits import connection_limits
from hraftd.node.resources.quota_limit import QuotaLimit
from hraftd.node.resources.quota_monitor import QuotaMonitor
from hraftd.node.secure_setup import (
    open_security,
    protect_etcd_users,
    reminders,
)
from hraftd.node.warnings import NodeWarnings
from hraftd.node.web.context import SiteOptions
from hraftd.node.web.site import HttpSite
from hraftd.peers.hello import Versions
from hraftd.peers.inbound import PeerFactory
from hraftd.server.identity.comparison import decode_recovery
from hraftd.storage.memory_storage import MemoryStorage

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from contextlib import AsyncExitStack

    from twisted.application.service import Service

    from hraftd.node.joining.joiner import Joiner
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.node.listening import Listener, Ports
    from hraftd.node.logs.log_writer import LogWriter
    from hraftd.node.settings import Settings
    from hraftd.node.status import NodeStatus
    from hraftd.node.system import System
    from hraftd.node.web.access.audit import AuditLog
    from hraftd.peers.links import PeerLinks
    from hraftd.security.credentials import NodeSecurity
    from hraftd.server.raft_server import RaftServer
    from hraftd.storage.sqlite_storage import SqliteStorage


class NodeEvents(Struct, frozen=True, kw_only=True):
    """What a node's parts report to its owner."""

    #: Called with the reason if the node cannot continue.
    on_failure: Callable[[str], object]
    #: Called once if the node was removed through etcd's API.
    on_removed: Callable[[], object]
    #: Called with the writer of a log file as soon as that file is open.
    on_log_opened: Callable[[LogWriter], object]


class NodeParts(Struct, frozen=True, kw_only=True):
    """What is needed of a built node to start, use and stop it."""

    #: The given settings, with any peer URL that was on record.
    settings: Settings
    security: NodeSecurity | None
    storage: MemoryStorage | SqliteStorage
    server: RaftServer
    gateway: Gateway
    site: HttpSite
    peers: PeerFactory
    client_ports: Sequence[Listener]
    audit_writer: LogWriter | None
    #: In the order in which they start. They stop one at a time, in reverse order.
    services: Sequence[Service]


def build_node(
    settings: Settings,
    reactor: Any,
    system: System,
    events: NodeEvents,
    cleanup: AsyncExitStack,
) -> NodeParts:
    """
    Open a node's files and build its parts, without opening a port. This blocks.

    :param cleanup: receives what has to be closed if the node fails to start.
    :raises CannotStart: if the settings or the stored data cannot be used.
    """
    # What the node takes from its machine.
    prepare_data_directory(settings, system)
    audit, audit_writer = _open_audit_log(settings, events, cleanup)
    security = open_security(settings, reactor)
    ports = _choose_ports(settings, security, reactor)
    memory = system.memory_limit()
    max_clients, max_peers = connection_limits(reactor)
    instance = system.new_instance()

    # The Raft server, with its state machine, its links to peers and its storage. The
    # links and the server need each other, so the links read the server and the gate
    # through closures, which they do not call before they start.
    store = system.new_store(fit_to_memory(system.tuning, memory.size))

    def versions() -> Versions:
        return Versions(system.wire_version, gate.required)

    links: PeerLinks = system.new_links(
        settings.me.id,
        reactor,
        clock=reactor,
        rng=system.fast_rng(),
        versions=versions,
        security=security,
        application=settings.application,
        addresses=lambda: server.address_book.to_report(settings.advertised),
        instance=instance,
        spelling=settings.spelling,
        own_tls=ports.link_context,
        tuning=store.tuning,
    )
    storage = _open_storage(settings, reactor, system, store)
    cleanup.push_async_callback(storage.close)
    server: RaftServer = _load_server(
        settings, reactor, system, events, storage, store, links
    )
    recovery = MarkerFile(settings.data_dir, "recovery").read()
    server.lineage.record_recovery(decode_recovery(recovery))
    watch_for_undone_restore(server, store)
    settings = _with_recorded_peer_url(settings, server)
    new_agent = partial(ports.new_agent, server)

    # The gateway, which serves clients' requests in any protocol.
    gate: VersionGate = VersionGate(
        server, store, links.last_version, system.wire_version
    )
    quota_limit = QuotaLimit(settings, memory, server, store)
    replicas = ReplicaMonitor(server, store, settings.data_dir, links.last_version)
    gateway = Gateway(
        server,
        store,
        reactor,
        gate=gate,
        quota_limit=quota_limit,
        application=ApplicationSlot(settings.application),
        on_follower=settings.on_follower,
        read_level=settings.read_level,
        limits=settings.limits,
        time_of_day=system.time_of_day,
        rng=system.rng,
    )
    server.on_change(VersionUpgrade(server, store, gate).poll)
    protect_etcd_users(settings, gateway, events.on_failure)
    minimum_revision = MinimumRevision(server, gateway, reactor, settings.data_dir)
    quota = QuotaMonitor(
        quota_limit,
        memory,
        server,
        store,
        reactor,
        gateway.quota,
        ask_members=partial(_ask_members, server, ports, reactor),
    )

    # The two protocols: HTTP for clients, and AMP for peers.
    warnings = NodeWarnings(
        settings,
        security,
        ports,
        server.health,
        gateway,
        replicas,
        quota,
        copies=lambda: peers.copies(),
    )
    site = HttpSite(
        gateway,
        server,
        reactor,
        partial(load_etcd_api, version=settings.etcd_version),
        options=SiteOptions(
            allowed_origins=settings.allowed_origins,
            trusted_proxies=settings.trusted_proxies,
            max_connections=max_clients,
            measures_process=system.measures_process,
            urls=ports.urls,
            data_dir=settings.data_dir,
        ),
        peers=links,
        members=MemberQueries(reactor, ports.access),
        security=security,
        audit=audit,
        warnings=warnings,
    )
    cleanup.push_async_callback(site.disconnect)
    peers: PeerFactory = PeerFactory(
        server,
        reactor,
        versions=versions,
        max_connections=max_peers,
        security=security,
        application=settings.application,
        on_hello=links.skip_backoff,
        traffic_of=links.traffic_of,
        accounts=gateway.accounts,
        advertised=settings.advertised,
        instance=instance,
        other_instance_of=links.other_instance_of,
        http=ports.site_for_peers(site),
    )
    links.attach(
        gateway.accounts, on_connect=server.connected, on_unsupported=peers.exclude
    )

    # The ports, and the stop that drains them.
    peer_ports = ports.other_listeners(peers, site)
    client_ports = ports.client_listeners(site)
    graceful_stop = GracefulStop(
        reactor,
        server,
        gateway,
        site,
        client_ports,
        has_disk=settings.data_dir is not None,
    )

    # Joining a cluster, and noticing when the node is no longer in it.
    def leave() -> None:
        # Until the process exits, this node would refuse every call that reached it.
        Deferred.fromCoroutine(graceful_stop.drain_clients())
        events.on_removed()

    removal = RemovalCheck(server, gateway.roster, settings.me, leave)
    joiner = _new_joiner(settings, reactor, system, server, ports, removal)
    diagnosis = LeaderlessDiagnosis(
        server,
        reactor,
        new_agent,
        settings.me,
        ports.contact,
        joiner=joiner,
        roster=gateway.roster if settings.etcd else None,
    )
    if settings.etcd is not None and joiner is not None:
        listed = settings.etcd.listed
        gateway.roster.allow_moves(settings.me, listed, server.configuration)
        server.on_change(partial(removal.poll, joiner))

    services = [
        minimum_revision,
        disk_space_monitor(server, storage, reactor),
        security,
        reminders(reactor, warnings.about_security),
        server,
        quota,
        diagnosis,
        OtherClusterCheck(server, settings.join, reactor, new_agent, ports.contact),
        Expiry(server, store, reactor),
        LeaseSweeper(gateway, reactor),
        StaleUploads(gateway, reactor),
        links,
        *peer_ports,
        *client_ports,
        graceful_stop,
        ports.announcement(server, gateway),
        joiner,
    ]
    return NodeParts(
        settings=settings,
        security=security,
        storage=storage,
        server=server,
        gateway=gateway,
        site=site,
        peers=peers,
        client_ports=client_ports,
        audit_writer=audit_writer,
        services=[service for service in services if service is not None],
    )


def _open_audit_log(
    settings: Settings, events: NodeEvents, cleanup: AsyncExitStack
) -> tuple[AuditLog, LogWriter] | tuple[None, None]:
    if settings.audit_log is None:
        return None, None
    # Imported here because only nodes with an audit log need it.
    from hraftd.node.logs.audit_file import open_audit_log

    audit, writer = open_audit_log(settings.audit_log)
    cleanup.callback(writer.close)
    events.on_log_opened(writer)
    return audit, writer


def _choose_ports(
    settings: Settings, security: NodeSecurity | None, reactor: Any
) -> Ports:
    if settings.etcd is None:
        return NativePorts(settings, security, reactor)
    # Imported here because it loads the client and the code for certificates.
    from hraftd.node.etcd_startup.etcd_ports import EtcdPorts

    return EtcdPorts(settings.etcd, reactor)


def _open_storage(
    settings: Settings, reactor: Any, system: System, store: KeyValueStore
) -> MemoryStorage | SqliteStorage:
    if settings.data_dir is None:
        return MemoryStorage()
    return system.new_storage(
        settings.data_dir, settings.me.id, reactor, tuning=store.tuning
    )


def _load_server(
    settings: Settings,
    reactor: Any,
    system: System,
    events: NodeEvents,
    storage: MemoryStorage | SqliteStorage,
    store: KeyValueStore,
    links: PeerLinks,
) -> RaftServer:
    try:
        return system.new_server(
            settings.me.id,
            storage,
            store,
            links,
            reactor,
            # See hraftd.common.reactor_patches.
            soon=getattr(reactor, "soon", None),
            rng=system.fast_rng(),
            timing=settings.timing,
            snapshots=settings.snapshots,
            on_failure=lambda failure: events.on_failure(failure.getErrorMessage()),
            votes=settings.votes,
            leases=evolve(settings.leases, seconds=steady_seconds(reactor)),
            tuning=store.tuning,
            spelling=settings.spelling,
            hands_over_to_leave=True,
            has_client_urls=settings.etcd is not None,
        )
    except StorageError as error:
        raise CannotStart(str(error)) from error


def _with_recorded_peer_url(settings: Settings, server: RaftServer) -> Settings:
    """Keep a member's peer URL if etcd's ``--initial-*`` flags are no longer given."""
    known = server.configuration.get(settings.me.id)
    if known is None or settings.etcd is None or settings.etcd.has_peer_url:
        return settings
    return evolve(settings, me=evolve(settings.me, raft=known.raft))


def _new_joiner(
    settings: Settings,
    reactor: Any,
    system: System,
    server: RaftServer,
    ports: Ports,
    removal: RemovalCheck,
) -> Joiner | None:
    """Return the service that joins a cluster, if the node has been told where."""
    if settings.advertised is None:
        return None
    # Imported here because it loads the whole client, which only joining needs.
    from hraftd.node.joining.joiner import Joiner

    etcd = settings.etcd
    return Joiner(
        server,
        settings.join,
        settings.me,
        reactor,
        agent=ports.new_agent(server),
        expect=settings.expect,
        rng=system.fast_rng(),
        application=settings.application,
        # A peer's certificate may be valid only for the name in its URL.
        look_up=succeed if etcd else None,
        port=ports.contact,
        founders=etcd.founders if etcd else (),
        on_removed=removal.confirm if etcd else None,
    )


async def _ask_members(
    server: RaftServer, ports: Ports, reactor: Any
) -> list[NodeStatus]:
    """Return the statuses of the members that respond."""
    # Imported here because it loads the whole client.
    from hraftd.node.survey import Survey

    addresses = [address_of(it, ports.contact) for it in server.configuration.servers]
    survey = Survey(reactor, ports.new_agent(server))
    statuses = await survey.statuses_of([*filter(None, addresses)])
    return [it for it in statuses.values() if it.cluster == server.cluster_id]
