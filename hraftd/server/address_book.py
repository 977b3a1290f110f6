"""
Temporary addresses for members whose network address has changed.

The leader normally updates the addresses of members that have moved, one at a time. But
if so many move at once that no majority can connect, there is no leader to do that. In
that case, when a member asks to join, this server temporarily connects to it at the
address that it gives. The members can then elect a leader, which updates the
configuration as usual. The algorithm is unaware of all this, since it knows members
only by their ids.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, evolve
from zope.interface import implementer

from hraftd.interfaces import IPeers

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.raft.configuration import Server


#: A temporary address is dropped after more than this many consecutive polls find no
#: connection to it.
MISSED_POLLS = 8


@define
class _TemporaryAddress:
    """The temporary address of a member that has moved."""

    #: The address in the configuration, and the address where the member was found.
    known: str
    address: str
    #: The number of consecutive polls that found no connection.
    missed: int = 0


@implementer(IPeers)
class PeerAddressBook:
    """Wraps an ``IPeers`` to connect to moved members at their temporary addresses."""

    def __init__(self, peers: IPeers) -> None:
        self._peers = peers
        # These take no address and are called often, so they are bound directly.
        self.is_linked = peers.is_linked
        self.call = peers.call
        self.ask = peers.ask
        self.probe = peers.probe
        self.honours_leases: Callable[[str], bool] = getattr(
            peers, "honours_leases", lambda _: False
        )
        self._latest: tuple[str, Sequence[Server]] | None = None
        #: The temporary addresses, by member id.
        self.elsewhere: dict[str, _TemporaryAddress] = {}

    def configure(self, cluster_id: str, servers: Sequence[Server]) -> None:
        """Configure the wrapped peers, substituting any temporary addresses."""
        self._latest = cluster_id, servers
        if self.elsewhere:
            servers = tuple(map(self.with_dialled_address, servers))
        self._peers.configure(cluster_id, servers)

    def with_dialled_address(self, server: Server) -> Server:
        """Return ``server``, substituting its temporary Raft address if it has one."""
        found = self.elsewhere.get(server.id)
        # A new address in the configuration overrides the temporary one.
        if found is None or found.known != server.raft:
            return server
        return evolve(server, raft=found.address)

    def found(self, known: Server, address: str) -> None:
        """
        Use a temporary address for a member until its configured address changes.

        :param known: the member as it appears in the configuration.
        """
        self.elsewhere[known.id] = _TemporaryAddress(known.raft, address)
        self._reconfigure()

    def _reconfigure(self) -> None:
        if self._latest is not None:
            self.configure(*self._latest)

    def poll(self) -> None:
        """
        Revert to the configured address of members that stay unreachable.

        Call this periodically.
        """
        for server_id, found in list(self.elsewhere.items()):
            found.missed = 0 if self.is_linked(server_id) else found.missed + 1
            if found.missed > MISSED_POLLS:
                del self.elsewhere[server_id]
                self._reconfigure()
