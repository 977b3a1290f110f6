"""
Runs the membership changes that clients request, and reports their outcomes.

The algorithm (:mod:`hraftd.raft.leader`) defines what a change is and when it may
start. This module first checks that the servers involved are reachable, and responds to
the client when the change is committed, or when it is clear that it will not be.

Membership changes are described in chapter 4 of the Raft dissertation.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from operator import is_
from typing import TYPE_CHECKING

from attrs import define, evolve, field, frozen
from twisted.internet.defer import CancelledError, Deferred, succeed

from hraftd.errors import (
    LeadershipLost,
    NoSuchServer,
    OutdatedServer,
    Stopped,
    UnreachableServer,
)
from hraftd.interfaces import Applicant
from hraftd.raft.configuration import MembershipConflict, Suffrage
from hraftd.raft.errors import ChangeInProgress
from hraftd.server.monitoring.fault_tolerance import silent_voters
from hraftd.server.waiters import Waiters

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.raft.configuration import Configuration, Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.membership.address_book import PeerAddressBook


@frozen(eq=False)
class Change:
    """A membership change that a client is waiting for."""

    server_id: str
    #: The requested addresses and suffrage, or ``None`` to remove the server.
    wanted: Server | None
    #: The index of the latest configuration when the request arrived. Older
    #: configurations may still be applied, but say nothing about this change.
    since: int = 0

    def is_done(self, configuration: Configuration) -> bool:
        """
        Whether this configuration completes the change.

        A request to add a voter is not complete while the server is still a learner.
        """
        member = configuration.get(self.server_id)
        wanted = self.wanted
        if member is None or wanted is None:
            return member is wanted
        is_nonvoter = wanted.suffrage is Suffrage.NONVOTER
        return _has_addresses_of(member, wanted) and is_nonvoter != member.is_voter

    def is_superseded(self, configuration: Configuration) -> bool:
        """
        Whether another change has removed or altered the server in the meantime.

        Call this only for a change that is not yet complete. Such a change is waiting
        for a learner to catch up and be promoted, so it is superseded if that learner
        is missing from the configuration or no longer matches the request.
        """
        member = configuration.get(self.server_id)
        wanted = self.wanted
        return wanted is not None and (
            member is None
            or not _has_addresses_of(member, wanted)
            or member.suffrage is not Suffrage.LEARNER
            or wanted.suffrage is Suffrage.NONVOTER
        )


def _has_addresses_of(member: Server, wanted: Server) -> bool:
    return member.raft == wanted.raft and wanted.http in ("", member.http)


def _still_running(member: Server) -> MembershipConflict:
    return MembershipConflict(
        f"{member.id} is already a member and is still running at {member.raft}; "
        "stop it before moving it, or choose another id"
    )


@define(eq=False)
class MembershipChanges:
    """Tracks the pending membership changes that clients have requested."""

    _core: ConsensusModule
    _peers: PeerAddressBook
    #: Returns the index of the last entry that is applied.
    _applied: Callable[[], int]
    #: Schedules a turn.
    _wake: Callable[[], object]
    #: Hands over the leadership before this server loses its vote; ``None`` for a
    #: leader that makes such a change itself.
    _before_leaving: Callable[[], Awaitable[None]] | None
    #: See :meth:`hraftd.server.raft_server.RaftServer.screen_joins`.
    screen: Callable[[Server, Applicant | None], Server] = field(
        default=lambda it, _: it, init=False
    )
    _changes: Waiters[int, Change] = field(factory=Waiters, init=False)
    _stopped: bool = field(default=False, init=False)

    async def add(self, server: Server, applicant: Applicant | None = None) -> int:
        """
        See :meth:`hraftd.server.raft_server.RaftServer.add_server`.

        :param applicant: see :class:`hraftd.interfaces.AddServer`.
        """
        core = self._core
        if applicant is Applicant.NEW:
            self._check_not_posing_as_voter(server)
        if core.leader_id != core.server_id:
            await self._probe_moved(server, applicant)
        leader = core.check_leader()
        requested, server = server, self.screen(server, applicant)
        before = core.configuration
        claim = core.exclusive_part(server)
        known = before.get(server.id)
        rivals = before.rivals_of(claim)
        if applicant is not None and known is not None:
            server = evolve(server, suffrage=known.suffrage)
        after = before.vacated_for(claim).with_server(
            server, may_share_http=core.may_share_http
        )
        if after is not before:
            leader.check_change()
            self._check_majority(server.id, after)
            if rivals and not await self._may_displace(claim, rivals):
                # This raises the error that names the address and its owner.
                before.with_server(claim)
            if server.id != core.server_id:
                await self._check_addresses(server, known, applicant)
            elif not after.is_voter(server.id):
                await self._hand_over()
            if self._stopped:
                raise Stopped("this server is not running")
            if core.configuration.get(server.id) != known:
                raise ChangeInProgress(
                    f"the membership of {server.id} was changed by another request; "
                    "try again"
                )
            if known is None:
                # The verdict may have changed during the probes.
                server = self.screen(requested, applicant)
            core.add_server(server, core.configuration.rivals_of(claim) == rivals)
            self._wake()
        return await self._until_committed(server.id, server)

    def _check_not_posing_as_voter(self, server: Server) -> None:
        """Refuse to give a voter's place to a server that lacks the voter's data."""
        known = self._core.configuration.get(server.id)
        if known is not None and known.is_voter and known.raft != server.raft:
            # A follower's configuration may be out of date.
            self._core.check_leader()
            raise MembershipConflict(
                f"{server.id} is already a voter, but the node at {server.raft} does "
                "not have its data; remove the old member first, or choose another id"
            )

    async def _probe_moved(self, server: Server, applicant: Applicant | None) -> None:
        """
        Contact a member that asks to join while this server is not the leader.

        Only a leader can record a new address in the configuration, but this member's
        vote may be needed to elect one. So if the member responds at the new address,
        this server uses that address temporarily.

        The probe also tells the member where the others are. That is useful even if
        this server is connected to it, or is too far behind to know it as a member. And
        after a recovery, a member accepts no leader until the source has reached it.
        """
        known = self._core.configuration.get(server.id)
        peers = self._peers
        is_missing = (
            known is not None
            and not peers.is_linked(server.id)
            and peers.with_dialled_address(known).raft != server.raft
        )
        is_applicant = applicant is Applicant.MEMBER
        if self._core.leader_id is None:
            should_probe = is_missing or is_applicant
        else:
            should_probe = is_missing and is_applicant
        if should_probe:
            with suppress(UnreachableServer):
                await self._probe(server)
                # A member that has meanwhile responded at its address has not moved.
                if known is not None and is_missing and not peers.is_linked(server.id):
                    peers.found(known, server.raft)

    async def _may_displace(self, server: Server, rivals: tuple[Server, ...]) -> bool:
        """Whether a server is at its addresses, and their former owners are not."""
        me = self._core.server_id
        if server.id == me:
            advertised: Server | None = server
        else:
            try:
                advertised = await self._probe(server)
            except UnreachableServer:
                return False
        for rival in rivals:
            # A leader that has moved records its own new addresses first.
            if rival.id == me:
                return False
            if rival.raft == server.raft and await self._objects(rival, server):
                return False
            # Only a server itself can say which HTTP address is its own.
            if server.http and rival.http == server.http:
                if advertised is None or advertised.http != server.http:
                    return False
                rival_now = self._peers.with_dialled_address(rival)
                if await self._objects(rival_now, server):
                    return False
        return True

    async def _objects(self, rival: Server, claimant: Server) -> bool:
        """Whether a member is running, and may be using an address of ``claimant``."""
        try:
            advertised = await self._probe(rival)
        except UnreachableServer:
            return False
        return (
            advertised is None
            or rival.raft == claimant.raft
            or advertised.http == claimant.http
        )

    async def _check_addresses(
        self, server: Server, known: Server | None, applicant: Applicant | None
    ) -> None:
        """Check that a server is at its new addresses, and not still somewhere else."""
        if known is not None and known.raft != server.raft:
            dialled = self._peers.with_dialled_address(known)
            for old in dict.fromkeys((known, dialled)):
                if old.raft not in ("", server.raft):
                    await self._check_has_left(old, server.raft)
        if known is None or known.raft != server.raft or applicant is not None:
            advertised = await self._probe(server)
            if applicant and advertised and not _has_addresses_of(advertised, server):
                # The request is from another process, or from an earlier run.
                raise _still_running(advertised)

    async def _check_has_left(self, member: Server, new_address: str) -> None:
        """
        Check that a member no longer responds at its old address.

        It may respond if it advertises the new address there, since both addresses then
        lead to the same process, as a host's name and its IP address do.
        """
        try:
            advertised = await self._probe(member)
        except UnreachableServer:
            return
        if advertised is None or advertised.raft != new_address:
            raise _still_running(member)

    async def _probe(self, server: Server) -> Server | None:
        try:
            return await self._peers.probe(server)
        except CancelledError:
            # The client has given up. That says nothing about the server.
            raise
        except OutdatedServer as error:
            # Unlike an unreachable server, an outdated server should not retry.
            raise MembershipConflict(str(error)) from error
        except Exception as error:
            if self._stopped:
                raise Stopped("this server is not running") from error
            raise UnreachableServer(str(error)) from error

    def _check_majority(self, server_id: str, after: Configuration) -> None:
        """
        Check that a majority of voters would still be responding after a change.

        Otherwise the cluster could not commit anything, not even the change itself.

        :param after: the configuration after the change.
        """
        core = self._core
        overdue = silent_voters(core)
        # A closed connection reveals a crash before a response is overdue.
        silent = [
            voter.id
            for voter in core.configuration.voters
            if voter.id != core.server_id
            and (voter.id in overdue or not self._peers.is_linked(voter.id))
        ]
        if not after.is_majority(after.voter_ids.difference(silent)):
            hint = "" if after.get(server_id) else "; use force to remove it anyway"
            raise MembershipConflict(
                f"the cluster would lose its majority without {server_id}; start or "
                f"remove {', '.join(silent)} first{hint}"
            )

    async def remove(self, server_id: str, force: bool) -> int:
        """See :meth:`hraftd.server.raft_server.RaftServer.remove_server`."""
        core = self._core
        leader = core.check_leader()
        if core.configuration.get(server_id) is not None:
            leader.check_change()
            if not force:
                self._check_majority(server_id, core.configuration.without(server_id))
            if server_id == core.server_id:
                await self._hand_over()
            core.remove_server(server_id)
            self._wake()
        elif not any(
            configuration.get(server_id)
            for configuration in core.log.configurations_since(core.commit_index)
        ):
            raise NoSuchServer(f"the cluster has no member named {server_id}")
        return await self._until_committed(server_id, None)

    async def _hand_over(self) -> None:
        """
        Leave it to a successor to take this server's vote, if one can be found.

        :raises NotLeader: if one has been found.
        :raises ChangeInProgress: if the checks of the change have become outdated.
        """
        if self._before_leaving is None:
            return
        before = self._core.configuration
        await self._before_leaving()
        if self._stopped:
            raise Stopped("this server is not running")
        self._core.check_leader()
        if self._core.configuration is not before:
            raise ChangeInProgress("another membership change came first; try again")

    def _until_committed(self, server_id: str, wanted: Server | None) -> Deferred[int]:
        """Return a Deferred that fires once the change is committed and applied."""
        log = self._core.log
        change = Change(server_id, wanted, log.configuration_index)
        if change.since <= self._applied() and change.is_done(log.configuration):
            return succeed(change.since)
        return self._changes.add(change)

    def committed(self, index: int, configuration: Configuration) -> None:
        """Resolve pending changes that this configuration completes or supersedes."""
        self._changes.answer(
            index,
            lambda change: change.since <= index and change.is_done(configuration),
        )
        for change in list(self._changes.values()):
            if change.since <= index and change.is_superseded(configuration):
                what = "changed" if configuration.get(change.server_id) else "removed"
                overtaken = MembershipConflict(
                    f"{change.server_id} was {what} while it was catching up"
                )
                self._changes.answer(overtaken, partial(is_, change))

    def stop(self, reason: str) -> None:
        """Refuse further membership changes, and fail the pending ones."""
        self._stopped = True
        self.fail(reason)

    def fail(self, reason: str) -> None:
        """Fail all pending changes with :exc:`~hraftd.errors.LeadershipLost`."""
        self._changes.answer(LeadershipLost(reason))
