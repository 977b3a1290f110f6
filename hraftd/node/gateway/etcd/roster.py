"""
What etcd's API records about members, beyond Raft's configuration.

etcd adds a member by its peer URL before it starts, gives it a number, and never lets a
removed member return. The *roster* holds these facts. It is stored in one ordinary key,
which earlier releases replicate and ignore, and it never affects who votes.

One rule connects it with the configuration: *a server is described by the last record
that has its name, or that has no name and the server's address.*

A restore keeps the roster, and a recovery forgets it.
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import sha256
from typing import TYPE_CHECKING, Annotated, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

if TYPE_CHECKING:
    from hraftd.raft.configuration import Configuration, Server

#: How many removed members are remembered. The oldest are forgotten first.
MAX_REMOVED = 64


@lru_cache(64)
def numeric_id(name: str) -> int:
    """Return a numeric id derived from a name, since etcd's ids are numbers."""
    return int.from_bytes(sha256(name.encode()).digest()[:8], "big") | 1


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member that was added, moved or removed through etcd's API."""

    id: Annotated[int, msgspec.Meta(ge=1)]
    #: The scheme and the ``host:port`` of its peer URL.
    scheme: str
    address: str
    #: Empty until a server has joined at that address.
    name: str = ""
    #: Whether that server joins without a vote.
    is_learner: bool = False
    #: Set before the removal begins, so that no failure leaves the member free to
    #: return. It has no effect while the member is in the configuration.
    is_removed: bool = False

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.address}"

    def describes(self, server: Server) -> bool:
        return self.name == server.id if self.name else self.address == server.raft


class EtcdMember(NamedTuple):
    """A member as etcd's API lists it."""

    record: Record
    #: ``None`` if the member has been added, but has not joined yet.
    server: Server | None


class Roster(msgspec.Struct, frozen=True):
    """The records of one cluster."""

    format: Literal[1]
    #: The cluster's id and index offset, which a recovery and a restore change. They
    #: reveal a roster that describes another cluster, or an earlier state of this one.
    origin: tuple[str, int]
    #: Removed members come first, so that an addition overrides a removal. Each of the
    #: two groups is in the order in which its records were written.
    records: tuple[Record, ...] = ()

    def find(self, server: Server) -> Record | None:
        """Return the record that describes a server, if any."""
        return next((it for it in reversed(self.records) if it.describes(server)), None)

    def was_removed(self, server: Server) -> bool:
        """Whether a member with this server's name and address was removed."""
        there = tuple(it for it in self.records if it.address == server.raft)
        record = replace(self, records=there).find(server)
        return record is not None and record.is_removed and record.name == server.id

    def expects(self, server: Server, configuration: Configuration) -> bool:
        """Whether a server is a member at its address, or was added or moved there."""
        known = configuration.get(server.id)
        record = self.find(server)
        if known is not None and known.raft == server.raft:
            return True
        if record is None or record.is_removed or record.address != server.raft:
            return False
        # An addition is for a new name, and ends once a server has used it.
        return record.name == ("" if known is None else known.id)

    def members(self, configuration: Configuration, scheme: str) -> list[EtcdMember]:
        """Return the servers, whose peer URLs have ``scheme``, then the unstarted."""
        members = []
        for server in configuration.servers:
            known = self.find(server)
            number = numeric_id(server.id) if known is None else known.id
            record = Record(number, scheme, server.raft, server.id)
            members.append(EtcdMember(record, server))
        started = {member.record.id for member in members}
        return members + [
            EtcdMember(it, None)
            for it in self.records
            if not (it.name or it.is_removed or it.id in started)
        ]

    def with_record(self, record: Record) -> Roster:
        """Return a roster with this record, replacing any with its id or its place."""

        def is_replaced(old: Record) -> bool:
            is_reserved = not (old.name or old.is_removed)
            takes_place = old.address == record.address and not record.is_removed
            return old.id == record.id or (is_reserved and takes_place)

        records = [*(it for it in self.records if not is_replaced(it)), record]
        removed = [it for it in records if it.is_removed][-MAX_REMOVED:]
        others = [it for it in records if not it.is_removed]
        return replace(self, records=(*removed, *others))

    def settled(self, configuration: Configuration, *, ends_removals: bool) -> Roster:
        """
        Return a roster that is up to date with a configuration.

        A record gets the name of the server that has joined, so that the id follows it
        to a new address. A record goes if its server has left through hraftd's own API,
        or if a later record describes that server. A removal outlasts a replacement
        with the same name at another address, since the old node may come back.

        :param ends_removals: whether no removal can still be in progress.
        """
        names = {self.find(server): server.id for server in configuration.servers}
        records = []
        for record in self.records:
            is_overridden = any(
                record.describes(server) and record.address == server.raft
                for server in configuration.servers
            )
            if record in names:
                is_removed = record.is_removed and not ends_removals
                name = names[record]
                records.append(replace(record, name=name, is_removed=is_removed))
            elif not is_overridden and (record.is_removed or not record.name):
                records.append(record)
        records.sort(key=lambda it: not it.is_removed)
        return replace(self, records=tuple(records))
