"""
Temporary addresses for members whose network address has changed.

Only a leader can record a member's new address in the configuration, and the member's
vote may be needed to elect that leader or to commit the change. So a server that cannot
reach a member connects to it temporarily wherever it is found. The algorithm is unaware
of this, since it knows members only by their ids.

A server learns of new addresses from join requests and from the Hello handshake, in
which each peer reports its own address and those that other peers have reported for
themselves. So members that can all reach one node find each other, even if that node is
too far behind to become the leader. A report is only a hint: an address is used once
the right member of the right cluster has responded there.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from attrs import define, evolve
from twisted.internet.defer import Deferred
from zope.interface import implementer

from hraftd.interfaces import IPeers
from hraftd.raft.configuration import Server

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence


#: A temporary address is dropped after more than this many consecutive polls find no
#: connection to it.
MISSED_POLLS = 8

#: How many peers' reports are kept. It also keeps a Hello within its size limit.
MAX_REPORTS = 32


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
        self._latest: tuple[str, Sequence[Server]] | None = None
        #: The temporary addresses, by member id.
        self.elsewhere: dict[str, _TemporaryAddress] = {}
        #: The addresses in each peer's latest Hello, by member id; oldest report first.
        self._reports: dict[str, Mapping[str, str]] = {}
        #: The ids and reported addresses that are being probed.
        self._trying: set[tuple[str, str]] = set()
        self._is_banned: Callable[[Server], bool] = lambda _: False

    def ban(self, is_banned: Callable[[Server], bool]) -> None:
        """Register a test for servers that must not pass for a moved member."""
        self._is_banned = is_banned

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
        if found is None or server.raft not in (found.known, ""):
            return server
        return evolve(server, raft=found.address)

    def found(self, known: Server, address: str) -> None:
        """
        Use a temporary address for a member until its configured address changes.

        :param known: the member as it appears in the configuration.
        """
        if not self._is_banned(evolve(known, raft=address)):
            self.elsewhere[known.id] = _TemporaryAddress(known.raft, address)
            self._reconfigure()

    def record(self, sender: str, addresses: Mapping[str, str]) -> None:
        """Remember the Raft addresses that a peer has reported, by member id."""
        self._reports.pop(sender, None)
        self._reports[sender] = addresses
        if len(self._reports) > MAX_REPORTS:
            del self._reports[next(iter(self._reports))]

    def to_report(self, me: Server | None) -> dict[str, str]:
        """
        Return the addresses for a Hello: those that servers have given for themselves.

        :param me: this server, if it wants the cluster to use its addresses.
        """
        addresses = {
            sender: report[sender]
            for sender, report in self._reports.items()
            if sender in report
        }
        return addresses if me is None else {**addresses, me.id: me.raft}

    def _reconfigure(self) -> None:
        if self._latest is not None:
            self.configure(*self._latest)

    def poll(self, me: str) -> None:
        """
        Try the reported addresses of unreachable members, and drop dead addresses.

        Call this periodically.

        :param me: the id of this server.
        """
        for server_id, found in list(self.elsewhere.items()):
            found.missed = 0 if self.is_linked(server_id) else found.missed + 1
            # This server may have learnt of a ban only after it found the member.
            is_banned = self._is_banned(Server(server_id, found.address))
            if found.missed > MISSED_POLLS or is_banned:
                del self.elsewhere[server_id]
                self._reconfigure()
        if self._reports and self._latest is not None:
            for member in self._latest[1]:
                if member.id != me and not self.is_linked(member.id):
                    self._search(member)

    def _search(self, member: Server) -> None:
        dialled = self.with_dialled_address(member).raft
        reported = (report.get(member.id) for report in self._reports.values())
        for address in dict.fromkeys(filter(None, reported)):
            if address != dialled and (member.id, address) not in self._trying:
                Deferred.fromCoroutine(self._try(member, address))

    async def _try(self, member: Server, address: str) -> None:
        self._trying.add((member.id, address))
        # Reports are often out of date, and a probe may fail with any error.
        with suppress(Exception):
            await self.probe(evolve(member, raft=address))
            if not self.is_linked(member.id):
                self.found(member, address)
        self._trying.remove((member.id, address))
