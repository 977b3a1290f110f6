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

from attrs import define, field, frozen
from twisted.internet.defer import CancelledError, Deferred, succeed

from hraftd.errors import (
    LeadershipLost,
    NoSuchServer,
    OutdatedServer,
    Stopped,
    UnreachableServer,
)
from hraftd.raft.configuration import MembershipConflict, Suffrage
from hraftd.raft.errors import ChangeInProgress
from hraftd.server.status import silent_voters
from hraftd.server.waiters import Waiters

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.raft.configuration import Configuration, Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.address_book import PeerAddressBook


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
        member, wanted = configuration.get(self.server_id), self.wanted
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
        member, wanted = configuration.get(self.server_id), self.wanted
        return wanted is not None and (
            member is None
            or not _has_addresses_of(member, wanted)
            or member.suffrage is not Suffrage.LEARNER
            or wanted.suffrage is Suffrage.NONVOTER
        )


def _has_addresses_of(member: Server, wanted: Server) -> bool:
    return member.raft == wanted.raft and wanted.http in ("", member.http)


@define(eq=False)
class MembershipChanges:
    """Tracks the pending membership changes that clients have requested."""

    _core: ConsensusModule
    _peers: PeerAddressBook
    #: Returns the index of the last entry that is applied.
    _applied: Callable[[], int]
    #: Schedules a turn.
    _wake: Callable[[], object]
    _changes: Waiters[int, Change] = field(factory=Waiters, init=False)
    _stopped: bool = field(default=False, init=False)

    async def add(self, server: Server) -> int:
        """See :meth:`hraftd.server.raft_server.RaftServer.add_server`."""
        core = self._core
        known = core.configuration.get(server.id)
        if core.leader_id is None and known is not None:
            await self._probe_moved(known, server)
        leader = core.check_leader()
        after = core.configuration.with_server(server)
        if after is not core.configuration:
            leader.check_change()
            self._check_majority(server.id, after)
            if server.id != core.server_id and (
                known is None or known.raft != server.raft
            ):
                if known is not None:
                    await self._check_old_address_is_dead(known)
                await self._probe(server)
            if self._stopped:
                raise Stopped("this server is not running")
            if core.configuration.get(server.id) != known:
                raise ChangeInProgress(
                    f"the membership of {server.id} was changed by another request; "
                    "try again"
                )
            core.add_server(server)
            self._wake()
        return await self._until_committed(server.id, server)

    async def _probe_moved(self, known: Server, server: Server) -> None:
        """
        Try the new address of a member that has moved while there is no leader.

        Only a leader can record the new address in the configuration, but this member's
        vote may be needed to elect one. So if the member responds at the new address,
        this server uses that address temporarily.
        """
        if self._peers.is_linked(server.id) or (
            self._peers.with_dialled_address(known).raft == server.raft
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
            # Unlike an unreachable server, an outdated server should not retry.
            raise MembershipConflict(str(error)) from error
        except Exception as error:
            if self._stopped:
                raise Stopped("this server is not running") from error
            raise UnreachableServer(str(error)) from error

    async def _check_old_address_is_dead(self, member: Server) -> None:
        """Check that a member with a new address no longer responds at its old one."""
        try:
            await self._probe(member)
        except UnreachableServer:
            return
        raise MembershipConflict(
            f"{member.id} is already a member and is still running at {member.raft}; "
            "stop it before moving it, or choose another id"
        )

    def _check_majority(self, server_id: str, after: Configuration) -> None:
        """
        Check that a majority of voters would still be responding after a change.

        Otherwise the cluster could not commit anything, not even the change itself.

        :param after: the configuration after the change.
        """
        silent = silent_voters(self._core)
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
            core.remove_server(server_id)
            self._wake()
        elif not any(
            configuration.get(server_id)
            for configuration in core.log.configurations_since(core.commit_index)
        ):
            raise NoSuchServer(f"the cluster has no member named {server_id}")
        return await self._until_committed(server_id, None)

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
