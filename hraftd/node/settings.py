"""The configuration of a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

from hraftd.common.etcd_version import DEFAULT_ETCD_VERSION
from hraftd.common.spelling import ETCD, NATIVE, Spelling
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.limits import Limits
from hraftd.raft.ready import Timing
from hraftd.server.leadership.leases import LeasePolicy
from hraftd.server.membership.voter_management import VotePolicy
from hraftd.server.snapshots.lifecycle import SnapshotPolicy

if TYPE_CHECKING:
    from pathlib import Path

    from hraftd.node.gateway.reads import ReadLevel
    from hraftd.node.web.connections.proxies import Network
    from hraftd.raft.configuration import Server
    from hraftd.security.own_certificates import CertificateFiles


#: When silent members lose their vote, and their place in the cluster.
VOTES = VotePolicy(dead_after=60.0, forget_after=86_400.0)


@frozen
class Port:
    """One of the URLs at which a node with etcd's flags listens."""

    endpoint: str
    has_tls: bool
    #: The flag that lists it, for messages.
    flag: str


@frozen
class EtcdSettings:
    """What only etcd's flags can express; see :mod:`.etcd_startup.etcd_ports`."""

    clients: tuple[Port, ...]
    peers: tuple[Port, ...]
    metrics: tuple[Port, ...]
    client_files: CertificateFiles | None
    peer_files: CertificateFiles | None
    #: The schemes of the advertised URLs, which are taken to be those of all members.
    client_scheme: str
    peer_scheme: str
    #: Whether the peer URL was given. If not, a member keeps the one on record.
    has_peer_url: bool
    #: What the nodes of a new cluster must have in common; ``None`` for a later member.
    token: str | None
    #: Where systemd waits to hear that the node is ready.
    notify_socket: str | None
    #: The other members of a new cluster; empty for a later member.
    founders: tuple[Server, ...] = ()
    #: Each name and peer address in ``--initial-cluster``.
    listed: tuple[tuple[str, str], ...] = ()


@frozen
class Settings:
    """A node's validated options, with defaults filled in."""

    #: The node's id, its advertised addresses, and whether it should be a voter.
    me: Server
    #: Endpoint strings of the two ports.
    raft_endpoint: str
    http_endpoint: str
    #: The directory of the database; ``None`` keeps everything in memory.
    data_dir: Path | None
    #: HTTP addresses of members of the cluster to join; empty to start a new one.
    join: tuple[str, ...] = ()
    on_follower: OnFollower = OnFollower.ERROR
    #: ``None`` for ``lease`` with a fallback to ``local``.
    read_level: ReadLevel | None = None
    snapshots: SnapshotPolicy = field(factory=SnapshotPolicy)
    limits: Limits = field(factory=Limits)
    #: The origins of other web sites whose pages may read and write.
    allowed_origins: tuple[str, ...] = ()
    trusted_proxies: tuple[Network, ...] = ()
    #: The directory with the certificates and users of a secure cluster.
    secure: Path | None = None
    #: Whether a secure node also serves clients without TLS or authentication.
    insecure_too: bool = False
    #: Whether a node that was secure may start without ``secure``.
    insecure: bool = False
    #: When silent members lose their vote, and their place in the cluster.
    votes: VotePolicy = VOTES
    #: How many nodes without data bootstrap a cluster together; 0 to disable.
    expect: int = 0
    #: What lease reads may assume about clocks.
    leases: LeasePolicy = field(factory=LeasePolicy)
    #: The path of the audit log; ``None`` to disable it.
    audit_log: Path | None = None
    #: The election timeout, and the other timeouts and limits of the algorithm.
    timing: Timing = field(factory=Timing)
    #: The name of the class that a member of :mod:`hraftd.replicated` replicates.
    application: str | None = None
    #: The limit on the data in bytes, which may be infinite; ``None`` for the default.
    quota: float | None = None
    #: Replaces the two endpoints, and makes ``join`` a list of Raft addresses.
    etcd: EtcdSettings | None = None
    #: The version that etcd's API reports.
    etcd_version: str = DEFAULT_ETCD_VERSION

    @property
    def spelling(self) -> Spelling:
        """How messages name these settings."""
        return NATIVE if self.etcd is None else ETCD

    @property
    def advertised(self) -> Server | None:
        """
        The addresses that the node announces to its peers.

        This is ``None`` without ``--join``, so that the addresses on record stay.
        """
        return self.me if self.join or self.etcd else None
