"""
Cluster membership, and the changes that can be made to it.

A :class:`Configuration` lists the members and says which of them vote and how many
voters form a majority. Its methods return the configuration after a change.
:mod:`hraftd.raft.leader` decides when a change may start. A configuration is a log
entry, so all servers agree on it.

Implements section 6 of the Raft paper, using the one-server-at-a-time changes of
dissertation chapter 4.
"""

from __future__ import annotations

import re
from enum import Enum
from types import MappingProxyType
from typing import TYPE_CHECKING

from attrs import evolve, field, frozen

if TYPE_CHECKING:
    from collections.abc import Mapping

_SERVER_ID = re.compile(r"[\w.:\[\]-]{1,128}")


class MembershipConflict(Exception):
    """The change is not possible with the current members. The message says why."""


def check_server_id(server_id: str) -> None:
    """
    Check that a server id is valid, since it is used in URLs, logs and paths.

    :raises ValueError: if it is not. The message is suitable for users.
    """
    if not _SERVER_ID.fullmatch(server_id) or not server_id.strip("."):
        raise ValueError(
            f"{server_id[:130]!r} is not a valid node id; use up to 128 letters, "
            "digits and . _ - : [ ]"
        )


class Suffrage(Enum):
    """Whether a member counts towards majorities in elections and commits."""

    VOTER = "voter"
    #: Receives entries and does not count yet. The leader makes it a voter when it has
    #: caught up (dissertation 4.2.1).
    LEARNER = "learner"
    #: Receives entries but never counts: a read replica, or a copy in a distant
    #: location.
    NONVOTER = "nonvoter"


@frozen
class Server:
    """One member: its id, its addresses, and whether it votes."""

    id: str
    #: ``host:port`` of its Raft listener, as its peers must dial it; empty if another
    #: member has taken that address.
    raft: str
    #: ``host:port`` of its HTTP API, as clients must dial it; empty if unknown.
    http: str = ""
    suffrage: Suffrage = Suffrage.VOTER

    @property
    def is_voter(self) -> bool:
        """Whether this member counts towards majorities in elections and commits."""
        return self.suffrage is Suffrage.VOTER


def _yield_to(claimant: Server, member: Server) -> Server:
    """Return ``member`` without the addresses that ``claimant`` has too."""
    return evolve(
        member,
        raft="" if member.raft == claimant.raft else member.raft,
        http="" if member.http == claimant.http else member.http,
    )


def _by_id(servers: tuple[Server, ...]) -> tuple[Server, ...]:
    return tuple(sorted(servers, key=lambda server: server.id))


@frozen
class Configuration:
    """The members of a cluster."""

    #: The members, always in the order of their ids.
    servers: tuple[Server, ...] = field(default=(), converter=_by_id)
    #: The members that count in elections and for commitment.
    voters: tuple[Server, ...] = field(init=False, eq=False, repr=False)
    #: The ids of the voters.
    voter_ids: frozenset[str] = field(init=False, eq=False, repr=False)
    #: The number of voters that is a majority of them: 2 of 3, 3 of 4, 3 of 5.
    majority: int = field(init=False, eq=False, repr=False)
    #: Each member by its id.
    by_id: Mapping[str, Server] = field(init=False, eq=False, repr=False)

    @voters.default
    def _voters(self) -> tuple[Server, ...]:
        return tuple(server for server in self.servers if server.is_voter)

    @voter_ids.default
    def _voter_ids(self) -> frozenset[str]:
        return frozenset(server.id for server in self.voters)

    @majority.default
    def _majority(self) -> int:
        return len(self.voters) // 2 + 1

    @by_id.default
    def _index(self) -> Mapping[str, Server]:
        return MappingProxyType({server.id: server for server in self.servers})

    def get(self, server_id: str) -> Server | None:
        """Return the member with that id, or ``None``."""
        return self.by_id.get(server_id)

    def for_clients(self, server_id: str | None) -> Server | None:
        """
        Return a member as clients should see it, or ``None`` if there is none.

        An HTTP address that several members share is left out, because a client that
        dials it may reach any of them.
        """
        member = self.get(server_id or "")
        if member and sum(other.http == member.http for other in self.servers) > 1:
            return evolve(member, http="")
        return member

    @property
    def learners(self) -> tuple[Server, ...]:
        """All non-voting members: not only learners, but also permanent nonvoters."""
        return tuple(server for server in self.servers if not server.is_voter)

    def is_voter(self, server_id: str) -> bool:
        """Whether the given server is a voting member."""
        return server_id in self.voter_ids

    def is_majority(self, server_ids: frozenset[str] | set[str]) -> bool:
        """
        Whether these servers include a majority of the voters.

        Ids of members without a vote, and unknown ids, do not count.
        """
        return len(self.voter_ids & server_ids) >= self.majority

    def with_server(
        self, newcomer: Server, *, may_share_http: bool = False
    ) -> Configuration:
        """
        Return a new configuration in which a server has been added or updated.

        A new voter begins as a learner, and so does a nonvoter that is being promoted.
        A member whose address changes keeps its vote. If no new HTTP address is given,
        it keeps the old one.

        :param may_share_http: whether another member may have the same HTTP address.
        :return: this configuration if there is nothing to change.
        :raises MembershipConflict: if one of the addresses belongs to another member,
            or if the only voter would lose its vote.
        """
        for member in self.servers:
            if member.id == newcomer.id:
                continue
            if newcomer.raft and member.raft == newcomer.raft:
                raise MembershipConflict(
                    f"the Raft address {newcomer.raft} already belongs to {member.id}"
                )
            if newcomer.http and member.http == newcomer.http and not may_share_http:
                raise MembershipConflict(
                    f"the HTTP address {newcomer.http} already belongs to {member.id}"
                )
        known = self.get(newcomer.id)
        http = newcomer.http or (known.http if known else "")
        suffrage = Suffrage.LEARNER
        if newcomer.suffrage is Suffrage.NONVOTER:
            suffrage = Suffrage.NONVOTER
            self._check_not_last_voter(newcomer.id)
        elif known is not None and known.suffrage is not Suffrage.NONVOTER:
            suffrage = known.suffrage
        member = evolve(newcomer, http=http, suffrage=suffrage)
        return self if member == known else self._with(member)

    def rivals_of(self, claimant: Server) -> tuple[Server, ...]:
        """Return the other members that are listed at one of a server's addresses."""
        return tuple(
            member
            for member in self.servers
            if member.id != claimant.id and _yield_to(claimant, member) != member
        )

    def vacated_for(self, claimant: Server) -> Configuration:
        """
        Return a configuration in which no other member has a server's addresses.

        A member that loses an address keeps its place and its suffrage.
        """
        configuration = self
        for rival in self.rivals_of(claimant):
            configuration = configuration._with(_yield_to(claimant, rival))
        return configuration

    def without(self, server_id: str) -> Configuration:
        """
        Return a new configuration from which the given member has been removed.

        :raises KeyError: if there is no such member.
        :raises MembershipConflict: if it is the only voter.
        """
        leaving = self.by_id[server_id]
        self._check_not_last_voter(server_id)
        return Configuration(
            tuple(server for server in self.servers if server is not leaving)
        )

    def _check_not_last_voter(self, server_id: str) -> None:
        if [server.id for server in self.voters] == [server_id]:
            raise MembershipConflict(
                f"{server_id} is the only voter, and a cluster needs at least one; "
                "add another node first"
            )

    def with_voter(self, server_id: str) -> Configuration:
        """
        Return a new configuration in which the given member is a voter.

        :raises KeyError: if there is no such member.
        """
        return self._with(evolve(self.by_id[server_id], suffrage=Suffrage.VOTER))

    def without_vote(self, server_id: str) -> Configuration:
        """
        Return a new configuration in which the given member is a learner.

        :raises KeyError: if there is no such member.
        :raises MembershipConflict: if it is the only voter.
        """
        self._check_not_last_voter(server_id)
        return self._with(evolve(self.by_id[server_id], suffrage=Suffrage.LEARNER))

    def _with(self, member: Server) -> Configuration:
        others = tuple(server for server in self.servers if server.id != member.id)
        return Configuration((*others, member))
