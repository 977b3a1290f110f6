"""
Changes of members and of the leader, on behalf of clients.

The algorithm (:mod:`hraftd.raft.leader`) knows what a change is and when one may start.
This module checks what has to be true of the servers first, and answers the client when
the change is committed, or when it is clear that it will not be.

A leader changes the address of a member that has moved, one at a time. But if so many
have moved at once that no majority reaches each other, there is no leader who could.
Then a member that asks to join is dialled at the address that it names, for now
(:class:`FoundPeers`). So they elect a leader, and that changes the configuration as
always. The algorithm does not notice any of this: to it a member is an id.

A server with a log belongs to the cluster of that log for ever. A server without one
joins the cluster that it expects when a peer of that cluster connects. It saves that
before it answers the peer (:class:`ClusterIdentity`).

Dissertation 4 (membership), 3.10 (leadership transfer).
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from operator import is_
from typing import TYPE_CHECKING

from attrs import define, evolve, field, frozen
from twisted.internet.defer import CancelledError, Deferred, succeed
from zope.interface import implementer

from hraftd.errors import (
    LeadershipLost,
    NoSuchServer,
    OutdatedServer,
    Stopped,
    TransferFailed,
    UnreachableServer,
    WrongCluster,
)
from hraftd.interfaces import IPeers
from hraftd.raft.configuration import MembershipConflict, Suffrage
from hraftd.raft.errors import CannotTransfer, ChangeInProgress, TransferInProgress
from hraftd.server.status import silent_voters
from hraftd.server.waiters import Waiters

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.raft.configuration import Configuration, Server
    from hraftd.raft.consensus import ConsensusModule


@frozen(eq=False)
class Change:
    """A change of the members that a client waits for."""

    server_id: str
    #: What that server is to be; ``None`` if it is to be removed.
    wanted: Server | None
    #: The index of the latest configuration when the client asked. Older ones, which
    #: may still be applied, say nothing about the change.
    since: int = 0

    def is_done(self, configuration: Configuration) -> bool:
        """
        Whether the server is what it is to be.

        A server that is to vote must be a voter: a learner is not there yet.
        """
        member, wanted = configuration.get(self.server_id), self.wanted
        if member is None or wanted is None:
            return member is wanted
        is_nonvoter = wanted.suffrage is Suffrage.NONVOTER
        return _is_at(member, wanted) and is_nonvoter != member.is_voter

    def is_overtaken(self, configuration: Configuration) -> bool:
        """
        Whether another change has removed or altered the server, if this is not done.

        It is then no longer a learner that catches up to become the voter wanted.
        """
        member, wanted = configuration.get(self.server_id), self.wanted
        return wanted is not None and (
            member is None
            or not _is_at(member, wanted)
            or member.suffrage is not Suffrage.LEARNER
            or wanted.suffrage is Suffrage.NONVOTER
        )


def _is_at(member: Server, wanted: Server) -> bool:
    return member.raft == wanted.raft and wanted.http in ("", member.http)


@define(eq=False)
class MembershipChanges:
    """The membership changes that clients of one server wait for."""

    _core: ConsensusModule
    _peers: FoundPeers
    #: Returns the index of the last entry that is applied.
    _applied: Callable[[], int]
    #: Has the server take a turn.
    _wake: Callable[[], object]
    _changes: Waiters[int, Change] = field(factory=Waiters, init=False)
    _stopped: bool = field(default=False, init=False)

    async def add(self, server: Server) -> int:
        core = self._core
        known = core.configuration.get(server.id)
        if core.leader_id is None and known is not None:
            await self._look_for(known, server)
        leader = core.check_leader()
        after = core.configuration.with_server(server)
        if after is not core.configuration:
            leader.check_change()
            self._check_majority(server.id, after)
            if server.id != core.server_id and (
                known is None or known.raft != server.raft
            ):
                if known is not None:
                    await self._check_gone(known)
                await self._probe(server)
            if self._stopped:
                raise Stopped("this server is not running")
            if core.configuration.get(server.id) != known:
                raise ChangeInProgress(
                    f"{server.id} has become another member meanwhile; try again"
                )
            core.add_server(server)
            self._wake()
        return await self._until_committed(server.id, server)

    async def _look_for(self, known: Server, server: Server) -> None:
        """
        Connect to a member that asks to be moved while nobody leads.

        It may be needed to elect the leader that moves it.
        """
        if self._peers.is_linked(server.id) or (
            self._peers.where_found(known).raft == server.raft
        ):
            return
        with suppress(UnreachableServer):
            await self._probe(server)
            self._peers.found(known, server.raft)

    async def _probe(self, server: Server) -> None:
        try:
            await self._peers.probe(server)
        except CancelledError:
            # The client has given up. That says nothing about the server.
            raise
        except OutdatedServer as error:
            # Unlike an unreachable server, this one should not try again.
            raise MembershipConflict(str(error)) from error
        except Exception as error:
            if self._stopped:
                raise Stopped("this server is not running") from error
            raise UnreachableServer(str(error)) from error

    async def _check_gone(self, member: Server) -> None:
        """Check that a member which is to move no longer answers at its old address."""
        try:
            await self._probe(member)
        except UnreachableServer:
            return
        raise MembershipConflict(
            f"{member.id} is a member already and answers at {member.raft}; stop it "
            "there before it moves, or choose another id"
        )

    def _check_majority(self, server_id: str, after: Configuration) -> None:
        """
        Check that the cluster goes on without the vote of a member.

        Otherwise nothing could be committed any more, this change included.

        :param after: the configuration without that vote.
        """
        silent = silent_voters(self._core)
        if not after.is_majority(after.voter_ids.difference(silent)):
            insist = "" if after.get(server_id) else "; force removes it all the same"
            raise MembershipConflict(
                f"without the vote of {server_id} the cluster would stop, as "
                f"{', '.join(silent)} must be started or removed first{insist}"
            )

    async def remove(self, server_id: str, force: bool) -> int:
        core = self._core
        leader = core.check_leader()
        if core.configuration.get(server_id) is not None:
            leader.check_change()
            if not force:
                self._check_majority(server_id, core.configuration.without(server_id))
            core.remove_server(server_id)
            self._wake()
        elif not any(
            configuration.get(server_id)
            for configuration in core.log.configurations_since(core.commit_index)
        ):
            raise NoSuchServer(f"no member of this cluster is called {server_id}")
        return await self._until_committed(server_id, None)

    def _until_committed(self, server_id: str, wanted: Server | None) -> Deferred[int]:
        """Return a Deferred that fires when a configuration as wanted is applied."""
        log = self._core.log
        change = Change(server_id, wanted, log.configuration_index)
        if change.since <= self._applied() and change.is_done(log.configuration):
            return succeed(change.since)
        return self._changes.add(change)

    def committed(self, index: int, configuration: Configuration) -> None:
        """Answer the clients that a committed configuration concerns."""
        self._changes.answer(
            index,
            lambda change: change.since <= index and change.is_done(configuration),
        )
        for change in list(self._changes.values()):
            if change.since <= index and change.is_overtaken(configuration):
                what = "changed" if configuration.get(change.server_id) else "removed"
                overtaken = MembershipConflict(
                    f"{change.server_id} was {what} while it was catching up"
                )
                self._changes.answer(overtaken, partial(is_, change))

    def stop(self, reason: str) -> None:
        """Refuse further changes, and fail those that clients wait for."""
        self._stopped = True
        self.fail(reason)

    def fail(self, reason: str) -> None:
        self._changes.answer(LeadershipLost(reason))


@frozen(eq=False)
class _Transfer:
    to: str
    #: The tick at which clients stop waiting for a leader.
    due: int
    answer: Deferred[int]


@define(eq=False)
class Transfers:
    """The leadership transfer of one server."""

    _core: ConsensusModule
    #: From its start until a next leader is known; ``None`` if there is none.
    current: _Transfer | None = None

    def begin(self, server_id: str | None) -> Deferred[int]:
        """
        See :meth:`hraftd.server.raft_server.RaftServer.transfer_leadership`.

        Raises the errors that say that nothing has changed. The result comes within two
        election timeouts.
        """
        core = self._core
        leader = core.check_leader()
        if server_id == core.server_id:
            return succeed(core.current_term)
        if server_id is None:
            server_id = leader.successor
        if server_id is None:
            raise CannotTransfer("no other voter answers; nobody can take over")
        if core.configuration.get(server_id) is None:
            raise NoSuchServer(f"no member of this cluster is called {server_id}")
        if server_id in leader.progress and not leader.has_contact(server_id):
            raise TransferFailed(f"{server_id} does not answer and cannot take over")
        if self.current is not None:
            # The algorithm has ended that one; the next turn will tell its outcome.
            raise TransferInProgress(
                f"leadership is being handed over to {self.current.to}; try again"
            )
        core.transfer_leadership(server_id)
        answer: Deferred[int] = Deferred()
        due = core.now + 2 * core.timing.election_timeout
        self.current = _Transfer(server_id, due, answer)
        return answer

    def look(self) -> None:
        """Answer the client if the transfer has ended."""
        transfer, core = self.current, self._core
        if transfer is None or core.transferring_to is not None:
            return
        if core.leader_id is None and core.now < transfer.due:
            return
        self.current = None
        if core.leader_id == transfer.to:
            transfer.answer.callback(core.current_term)
        elif core.leader_id is None:
            # That server may still be elected.
            transfer.answer.errback(
                LeadershipLost(f"{transfer.to} was told to lead; no leader is known")
            )
        else:
            transfer.answer.errback(
                TransferFailed(
                    f"{transfer.to} did not take over; {core.leader_id} leads"
                )
            )

    def fail(self, error: Exception) -> None:
        transfer, self.current = self.current, None
        if transfer is not None:
            transfer.answer.errback(error)


# Members that have been found at other addresses than the cluster knows.

#: So many looks in a row may find no connection to a member where that was.
MISSED_LOOKS = 8


@define
class _Found:
    """Where a member was found."""

    #: Its address in the configuration, and the one where it is.
    known: str
    address: str
    #: How many looks in a row have found no connection.
    missed: int = 0


@implementer(IPeers)
class FoundPeers:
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

    def look(self) -> None:
        """
        Dial a member at its old address again if it has left the one where it was.

        This is to be called now and then.
        """
        for server_id, found in list(self.elsewhere.items()):
            found.missed = 0 if self.is_linked(server_id) else found.missed + 1
            if found.missed > MISSED_LOOKS:
                del self.elsewhere[server_id]
                self._configure_again()


# Which cluster a server belongs to, and therefore which peers it accepts.

#: On disk in place of a cluster id, while a server has not yet joined the cluster that
#: it was told to join.
TO_JOIN = ""

#: On disk in place of a cluster id, before the node that this one has promised to
#: follow into a new cluster. Version 0.1.0 takes it for the id of a cluster: it refuses
#: to start without ``--join``, and to join another cluster with it.
_FOUNDED_BY = "one founded by "


class ClusterIdentity:
    """
    The cluster of one server.

    :ivar cluster_id: the cluster it belongs to; ``None`` before it has joined one.
    :ivar unsaved: what the next save has to store, and sets to ``None``.
    :ivar is_to_join: whether it was told to join a cluster and has not done so yet.
    :ivar expected: the cluster that it may join.
    :ivar promised: whom this server has promised on its disk to follow into a new
        cluster, see :mod:`hraftd.server.bootstrap`; empty if nobody.
    """

    def __init__(self, server_id: str, cluster_id: str | None) -> None:
        self._server_id = server_id
        self.promised = ""
        if cluster_id is not None and cluster_id.startswith(_FOUNDED_BY):
            self.promised = cluster_id.removeprefix(_FOUNDED_BY)
            cluster_id = TO_JOIN
        self.cluster_id = cluster_id or None
        self.is_to_join = cluster_id == TO_JOIN
        self.unsaved: str | None = None
        self.expected: str | None = None

    def be_to_join(self) -> None:
        """Remember that this server is to join a cluster, unless it belongs to one."""
        if self.cluster_id is None and not self.is_to_join:
            self.is_to_join = True
            self.unsaved = TO_JOIN

    def promise(self, founder: str) -> None:
        """
        Promise to follow a node into a new cluster.

        The next save has to store that. :attr:`promised` is for the caller to set then.
        """
        self.unsaved = _FOUNDED_BY + founder

    def belong_to(self, cluster_id: str) -> None:
        """Join a cluster. The next save has to store that."""
        self.is_to_join = False
        self.cluster_id = self.unsaved = cluster_id

    def is_known(self, cluster_id: str) -> bool:
        """Whether this server belongs to that cluster, and a save of it has begun."""
        return cluster_id == self.cluster_id and self.unsaved is None

    def join(self, cluster_id: str, *, has_log: bool) -> None:
        """Join the cluster of a peer that connects, or raise :exc:`WrongCluster`."""
        if has_log or cluster_id not in (self.expected, self.cluster_id):
            raise WrongCluster(
                f"{self._server_id} belongs to cluster {self.cluster_id}, not to "
                f"{cluster_id}"
                if self.cluster_id
                else f"{self._server_id} belongs to no cluster and does not expect "
                f"to join {cluster_id}"
            )
        self.belong_to(cluster_id)
