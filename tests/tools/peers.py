"""
Builds both ends of the connections between peers.

Tests call these functions instead of the constructors, so that a change to a
constructor affects only this file.
"""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from hraftd.peers.inbound import PeerFactory
from hraftd.peers.links import PeerLinks

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.server.raft_server import RaftServer


def build_links(server_id: str, reactor: Any, **overrides: Any) -> PeerLinks:
    """Return the outgoing links of a server, not yet started."""
    return PeerLinks(server_id, reactor, **overrides)


def attach_links(links: PeerLinks, accounts: Any = None, **listeners: Any) -> None:
    """Attach links to a node that has only the given parts."""
    accounts = accounts or SimpleNamespace(exist=False)
    silent = {"on_connect": lambda _: None, "on_unsupported": lambda *_: None}
    links.attach(accounts, **silent | listeners)


def build_peer_factory(
    raft_server: RaftServer, clock: IReactorTime, **overrides: Any
) -> PeerFactory:
    """Return a factory that passes the requests of peers to ``raft_server``."""
    return PeerFactory(raft_server, clock, **overrides)
