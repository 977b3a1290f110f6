"""
Dials members at the addresses where they were found, rather than the configured ones.

A leader normally updates the address of a member that has moved, one at a time. But if
so many have moved at once that no majority can connect, there is no leader to do that.
A member that asks to join is then dialled at the address that it names, for the time
being. The members elect a leader, which updates the configuration as usual. The
algorithm notices none of this, since it knows members only by their ids.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, evolve
from zope.interface import implementer

from hraftd.interfaces import IPeers

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.raft.configuration import Server


#: So many looks in a row may find no connection to a member where that was.
MISSED_POLLS = 8


@define
class _Found:
    """Where a member was found."""

    #: Its address in the configuration, and the one where it is.
    known: str
    address: str
    #: How many looks in a row have found no connection.
    missed: int = 0


@implementer(IPeers)
class PeerAddressBook:
    """Connections to the other servers, to each at the address where it was found."""

    def __init__(self, peers: IPeers) -> None:
        self._peers = peers
        # These need no address, and are called often.
        self.is_linked = peers.is_linked
        self.call = peers.call
        self.ask = peers.ask
        self.probe = peers.probe
        self.honours_leases: Callable[[str], bool] = getattr(
            peers, "honours_leases", lambda _: False
        )
        self._latest: tuple[str, Sequence[Server]] | None = None
        #: By id of each member that was found elsewhere.
        self.elsewhere: dict[str, _Found] = {}

    def configure(self, cluster_id: str, servers: Sequence[Server]) -> None:
        self._latest = cluster_id, servers
        if self.elsewhere:
            servers = tuple(map(self.where_found, servers))
        self._peers.configure(cluster_id, servers)

    def where_found(self, server: Server) -> Server:
        """Return a member of the configuration with the address that is dialled."""
        found = self.elsewhere.get(server.id)
        # If the configuration has another address by now, that one counts.
        if found is None or found.known != server.raft:
            return server
        return evolve(server, raft=found.address)

    def found(self, known: Server, address: str) -> None:
        """
        Dial a member at another address, until the configuration has a new one.

        :param known: the member as the configuration has it.
        """
        self.elsewhere[known.id] = _Found(known.raft, address)
        self._configure_again()

    def _configure_again(self) -> None:
        if self._latest is not None:
            self.configure(*self._latest)

    def poll(self) -> None:
        """
        Dial a member at its old address again if it has left the one where it was.

        This is to be called now and then.
        """
        for server_id, found in list(self.elsewhere.items()):
            found.missed = 0 if self.is_linked(server_id) else found.missed + 1
            if found.missed > MISSED_POLLS:
                del self.elsewhere[server_id]
                self._configure_again()
