"""
Reads and stores the :mod:`.roster`, and enforces it at a join.

The roster and the configuration change in separate entries, and a restore or a delete
can replace the roster's key. So nodes keep using the last valid roster that they have
seen, and whichever node leads brings the stored one up to date.

A node that asks to join has no user. So while authentication is enabled, members send
their data only to the addresses that root has put into the roster or the configuration.
Root can do nothing without a leader, so members that move together also trust their own
``--initial-cluster``. An operator who can set that can also compute root's token.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
from attrs import evolve
from twisted.internet.defer import Deferred, succeed

from hraftd.errors import NoSuchServer, UnreachableServer
from hraftd.node.gateway.etcd.roster import Roster, numeric_id
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.commands import Set, Transaction
from hraftd.node.kv.conditions import Absent, ChangedAt
from hraftd.node.kv.etcd.layout import MEMBERS
from hraftd.node.kv.results import TransactionResult
from hraftd.raft.configuration import MembershipConflict, Server, Suffrage
from hraftd.raft.errors import ChangeInProgress
from hraftd.server.monitoring.fault_tolerance import silent_voters
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from twisted.internet.interfaces import IReactorTime

    from hraftd.interfaces import Applicant
    from hraftd.node.gateway.etcd.accounts_monitor import AccountsMonitor
    from hraftd.node.gateway.etcd.roster import Record
    from hraftd.node.gateway.writes.outcomes import Written
    from hraftd.node.kv.etcd.layout import Stored
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.raft.configuration import Configuration
    from hraftd.server.raft_server import RaftServer

#: A removal that has not happened this many seconds after it was recorded has failed.
REMOVAL_SECONDS = 60.0

#: Ends the refusal of a removed node, which may then exit. Other releases compare this
#: text, so it must not change.
REMOVAL_IS_COMMITTED = ". The removal is committed"

_STILL_APPLYING = "the leader is still applying its log; try again"

#: Part of every command that enables authentication: that field, without a map header.
_ENABLING = msgspec.msgpack.encode({"is_enabled": True})[1:]


class RosterKeeper:
    """One node's access to the roster."""

    def __init__(
        self,
        server: RaftServer,
        store: KeyValueStore,
        clock: IReactorTime,
        write: Callable[[Transaction, OnFollower], Deferred[Written]],
        accounts: AccountsMonitor,
    ) -> None:
        self._server = server
        self._store = store
        self._clock = clock
        self._write = write
        self._accounts = accounts
        #: The key as it was last read, and when it was seen to change.
        self._stored: Stored | None = None
        self._changed_at = clock.seconds()
        #: The roster in that key, if it is valid; and the latest records that were.
        self._valid: Roster | None = None
        self._records: tuple[Record, ...] = ()
        #: This node's numeric id, or 0 while that may still change.
        self._own_id = 0
        self._settling: Deferred[None] = succeed(None)
        #: A name, its address on record and its new one, for each allowed move.
        self._moves: set[tuple[str, str, str]] = set()
        server.on_change(self._poll)
        server.screen_joins(self._screen)
        server.address_book.ban(self._is_banned)

    def read(self) -> Roster:
        """Return the roster as this node has applied it."""
        store = self._store
        origin = self._server.cluster_id or "", store.restore_offset
        if (stored := store.stored(MEMBERS)) != self._stored:
            self._stored = stored
            self._changed_at = self._clock.seconds()
            self._valid = _decode(stored, origin)
            if self._valid is not None:
                self._records = self._valid.records
        return Roster(1, origin, self._records)

    @property
    def written_at(self) -> int | None:
        """The index of the key's last change as of :meth:`read`, if it exists."""
        return self._stored[0] if self._stored else None

    async def replace(self, roster: Roster, policy: OnFollower) -> int | None:
        """
        Store a roster, unless the key has changed since :meth:`read`.

        :return: the index of the write, or ``None`` if the key has changed.
        """
        stored = self._stored
        unchanged = ChangedAt(MEMBERS, (stored[0],)) if stored else Absent(MEMBERS)
        write = Set(((MEMBERS, msgspec.json.encode(roster).decode()),))
        applied = await self._write(Transaction((unchanged,), (write,)), policy)
        result = applied.result
        is_stored = isinstance(result, TransactionResult) and result.succeeded
        return applied.index if is_stored else None

    def id_of(self, name: str) -> int:
        """Return the numeric id of the server with a name."""
        server = self._server.configuration.get(name) or Server(name, "")
        record = self.read().find(server)
        return numeric_id(name) if record is None else record.id

    @property
    def own_id(self) -> int:
        """The numeric id of this node, cached because every response has it."""
        return self._own_id or self.id_of(self._server.server_id)

    def allow_moves(
        self, me: Server, listed: Collection[tuple[str, str]], known: Configuration
    ) -> None:
        """
        Let members move from their ``known`` addresses to the ``listed`` ones.

        Such lists are often outdated, so one counts only if it moves this node too.
        """
        before = {it.id: it.raft for it in known.servers}
        if (me.id, me.raft) in listed and before.get(me.id, me.raft) != me.raft:
            self._moves = {
                (name, old, new)
                for name, new in listed
                if name in before
                # A member has no address on record once another has taken it.
                for old in (before[name], "")
            }

    def _is_banned(self, server: Server) -> bool:
        """Return whether a server must not pass for a member that has moved."""
        # Floors protect only voters, and only once an upgraded node has led.
        return self.read().was_removed(server) or self._lacks_consent(server)

    def _lacks_consent(self, server: Server) -> bool:
        """Return whether a server needs root's consent to be at its address."""
        accounts = self._accounts
        configuration = self._server.configuration
        if not accounts.exist or self.read().expects(server, configuration):
            return False
        known = configuration.get(server.id)
        if known is not None and (known.id, known.raft, server.raft) in self._moves:
            return False
        return self.may_have_auth()

    def may_have_auth(self) -> bool:
        """Return whether authentication is enabled, or the log may yet enable it."""
        if not self._accounts.exist:
            return False
        return self._accounts.is_enabled or self._may_be_pending(_ENABLING)

    def _screen(self, newcomer: Server, applicant: Applicant | None) -> Server:
        """Return a server as it may join this leader, or raise if it may not."""
        self._server.consensus.check_leader()
        if newcomer.suffrage is Suffrage.LEARNER:
            self._check_in_sync(newcomer.id)
        if (known := self._server.configuration.get(newcomer.id)) is not None:
            # It would pass for its replacement, moving back to the old address.
            if known.raft != newcomer.raft and self.read().was_removed(newcomer):
                raise MembershipConflict(
                    f"the {known.id} at {newcomer.raft} was removed through etcd's "
                    f"API, and the {known.id} at {known.raft} has replaced it; stop "
                    "the old node. To reuse its address, run etcdctl member add first"
                )
            if applicant is not None and self._accounts.exist:
                self._check_own_change(known, newcomer)
            return newcomer
        if not self._server.is_established_leader:
            raise ChangeInProgress(_STILL_APPLYING)
        record = self.read().find(newcomer)
        if record is not None and record.is_removed:
            core = self._server.consensus
            advice = _removal_advice(newcomer, record)
            if core.log.configuration_index <= core.commit_index:
                advice += REMOVAL_IS_COMMITTED
            raise MembershipConflict(advice)
        if applicant is not None and self._lacks_consent(newcomer):
            raise MembershipConflict(
                f"{newcomer.id} has not been added, and authentication is enabled; as "
                f"root, run `etcdctl member add {newcomer.id} --peer-urls=URL`, with "
                f"the peer URL of {newcomer.raft}"
            )
        if record is None and self._may_be_pending(MEMBERS.encode()):
            # That entry may add this server as a learner.
            raise ChangeInProgress(_STILL_APPLYING)
        if record is not None and record.is_learner and not record.name:
            return evolve(newcomer, suffrage=Suffrage.NONVOTER)
        return newcomer

    def _check_own_change(self, known: Server, wanted: Server) -> None:
        """Check a request in a member's name, which anyone could have sent."""
        if known.id == self._server.server_id:
            # No probe would verify the client URL, to which clients send passwords.
            raise MembershipConflict(f"{known.id} leads, and records its own addresses")
        if known.raft != wanted.raft and not self._server.is_established_leader:
            raise ChangeInProgress(_STILL_APPLYING)
        if self._lacks_consent(wanted):
            raise MembershipConflict(
                f"{known.id} is a member at {known.raft}, and authentication is "
                "enabled; to move it, run `etcdctl member update "
                f"{self.id_of(known.id):x} --peer-urls=URL` as root, with the peer URL "
                f"of {wanted.raft}"
            )

    def _may_be_pending(self, part: bytes) -> bool:
        """Return whether an entry that is not applied yet may contain some bytes."""
        log = self._server.consensus.log
        if self._server.last_applied < log.memory_index:
            return True
        entries = log.between(self._server.last_applied + 1, log.last_index)
        return any(
            isinstance(it.payload, bytes) and part in it.payload for it in entries
        )

    def _check_in_sync(self, name: str) -> None:
        """Check the condition of :meth:`.ClusterChanges.promote`."""
        core = self._server.consensus
        if core.configuration.is_voter(name):
            return
        if core.configuration.get(name) is None:
            raise NoSuchServer(f"the cluster has no member named {name}")
        leader = core.check_leader()
        lag = leader.ticks_behind(name)
        if (
            leader.progress[name].match_index < core.log.configuration_index
            or not leader.has_contact(name)
            or lag is None
            or lag >= core.timing.election_timeout
        ):
            raise MembershipConflict(f"{name} has not caught up with the leader")
        if not core.may_add_voter():
            # The promotion would wait until that voter is presumed dead.
            silent = ", ".join(silent_voters(core))
            raise UnreachableServer(f"start or remove {silent} before promoting {name}")

    def _poll(self) -> None:
        server = self._server
        roster = self.read()
        is_steady = server.health.is_member and server.health.has_caught_up
        self._own_id = self.id_of(server.server_id) if is_steady else 0
        if not roster.records:
            return
        if server.is_established_leader and self._settling.called:
            is_old = self._clock.seconds() - self._changed_at > REMOVAL_SECONDS
            settled = roster.settled(server.configuration, ends_removals=is_old)
            if settled != self._valid:
                self._settling = Deferred.fromCoroutine(self._settle(settled))

    async def _settle(self, roster: Roster) -> None:
        # The next poll tries again.
        with suppress(Refusal):
            await self.replace(roster, OnFollower.ERROR)


def _decode(stored: Stored | None, origin: tuple[str, int]) -> Roster | None:
    """Return the roster in a key, unless it is malformed or has another origin."""
    try:
        roster = msgspec.json.decode(stored[1] if stored else b"", type=Roster)
    except msgspec.DecodeError, RecursionError:
        return None
    return roster if roster.origin == origin else None


def _removal_advice(server: Server, record: Record) -> str:
    return (
        f"{server.id} was removed through etcd's API, and stays out of the cluster; to "
        f"bring it back, run `etcdctl member add {server.id} "
        f"--peer-urls={record.scheme}://{server.raft}`"
    )
