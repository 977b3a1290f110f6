"""
Tells a voter from another data directory that has the same name.

Raft assumes that a voter keeps what it has acknowledged. But a name outlives its
directory: a replaced machine boots again, or a node starts from a copy. So each name
has a *floor*, a committed entry that it is known to have, and there is one rule: **a
server whose log lacks a voter's floor is not that voter.** No connection to such a
server stays open (:mod:`hraftd.peers.floor_checks`), so neither its votes nor its
acknowledgements count.

1. The leader promotes a learner only after it has acknowledged an entry that no
   earlier connection has carried. That entry becomes its floor. No earlier directory of
   that name has the entry, or can get it while the name has a vote.
2. The leader sends the floors ahead of its entries, and followers save them first. So a
   server that has a promotion in its log also has the floor.
3. Once a name's loss of its vote is committed, any directory may catch up under that
   name. It is first given the commit index as its own floor, and does not vote before
   it has reached that. Halfway there, it could pass for the voter with a server that
   has slept through the change.
4. The leader also raises the voters' floors in each term, after each new connection,
   and every ten seconds. That exposes a copy, unless it is more recent.
5. A copy from when its server was the only voter elects itself. If it then meets
   another leader, it has proof that it is a copy, and never leads or follows again.

The real voter always reaches its floor, since committed entries are never lost. A floor
that is out of date is weaker but still true, so earlier releases may ignore them.

This is not in the paper. ``spec/Floors.tla`` checks the argument.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.raft.errors import ProtocolViolation
from hraftd.raft.messages import NO_POSITION, NoOp, Position
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hraftd.interfaces import IStorage
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.identity.cluster import ClusterIdentity

#: The shortest time between two routine raises of the floors, in seconds. Each costs
#: every member a sync.
RAISE_SECONDS = 10.0

#: Seconds for which a failed check is remembered. Links try again every second.
REFUSAL_SECONDS = 5.0

#: How many floors of former members are kept. A voter that is far behind may still be
#: sent their promotions.
MAX_FORMER = 64

#: The own floor of a copy that has elected itself, and so can never catch up.
_DIVERGED = Position(2**62, 0)


def describe_outdated(name: str, where: str) -> str:
    """Return the message for a server whose log lacks a voter's floor."""
    return (
        f"{where} runs from an old data directory, which lacks entries that {name} has "
        f"acknowledged, so it does not count as {name}"
    )


class Floors:
    """The floors that one server knows, and the leader's part in raising them."""

    _log = Logger()

    def __init__(
        self,
        core: ConsensusModule,
        identity: ClusterIdentity,
        storage: IStorage,
        wake: Callable[[], object],
    ) -> None:
        """
        Begin with the floors that the consensus module was given from the storage.

        :param wake: schedules a turn.
        """
        self.core, self._identity, self._wake = core, identity, wake
        self._save: (
            Callable[[str | None, Mapping[str, Position]], Deferred[None]] | None
        )
        self._save = getattr(storage, "save_floors", None)
        #: The floors by name, and their cluster. The table is replaced, never changed.
        self._table, self._cluster_id = core.floors, identity.cluster_id
        self._is_enforced = self._is_unsaved = self._has_save_failed = False
        self._saves_running = 0
        #: On a leader, the least that a member's next floor must be.
        self._targets: dict[str, Position] = {}
        self._raised_at = core.now
        #: The voters whose addresses lead to old directories, and when that was seen.
        self._outdated_at: dict[str, int] = {}
        #: The floor that a peer has found this server to lack, and when. It is not
        #: saved, since that peer may be left over from before a restore.
        self._demanded, self._demanded_at = NO_POSITION, 0

    def enforce(self) -> None:
        """Start raising floors, since the links to the peers will check them."""
        self._is_enforced = True
        self.core.promote_only_when(self._has_fresh_floor)

    # Checking a peer.

    @property
    def revision(self) -> object:
        """A value that changes whenever open connections must be checked again."""
        core = self.core
        index = core.log.configuration_index
        is_committed = core.commit_index >= index
        return self._table, core.led_term, self._is_established, index, is_committed

    @property
    def _is_established(self) -> bool:
        """Whether this server leads, and has committed an entry of its term."""
        term_start = self.core.term_start
        return term_start is not None and self.core.commit_index >= term_start

    def _may_vote(self, name: str) -> bool:
        """Whether a name has a vote, or its loss of the vote may yet be undone."""
        core = self.core
        # A leader sends other members no entries before it is established.
        since = core.commit_index if self._is_established else core.log.last_index
        return any(it.is_voter(name) for it in core.log.configurations_since(since))

    def required_of(self, name: str) -> Position:
        """Return the entry that a peer's log must reach, if it is to stay connected."""
        if not self._may_vote(name):
            return NO_POSITION
        return self._table.get(name, NO_POSITION)

    def for_follower(self, name: str) -> Mapping[str, Position]:
        """Return the floors that this leader sends to a peer ahead of its entries."""
        if not self._is_established or self._may_vote(name):
            return self._table
        floor = Position(self.core.current_term, self.core.commit_index)
        self._targets[name] = max(self._target(name), floor)
        return {**self._table, name: floor}

    def connecting(self, name: str) -> None:
        """Require all that a voter has acknowledged of whoever answers for it next."""
        if self._is_established:
            floors = self._acknowledged()
            self._merge({name: floors.get(name, NO_POSITION)})

    def connected(self, name: str) -> None:
        """Record that a link has opened, perhaps to another directory than before."""
        core = self.core
        self._outdated_at.pop(name, None)
        if core.led_term is None:
            return
        if core.ticks_since_contact(name) is None:
            # No entry has been sent to this name since the term began, or it was added.
            unsent = Position(core.led_term, core.log.configuration_index)
            self._targets[name] = max(self._target(name), unsent)
            return
        # A peer that keeps reconnecting, and stores nothing, must not fill the log.
        is_waiting = self._targets.get(name, NO_POSITION) > self._matched(name)
        self._targets[name] = Position(core.led_term, core.log.last_index + 1)
        if core.configuration.is_voter(name) and not is_waiting:
            self._append_target(name)

    def record_outdated(self, name: str) -> None:
        """Record that the server at a voter's address has failed the check."""
        self._outdated_at[name] = self.core.now

    @property
    def outdated(self) -> list[str]:
        """The voters whose addresses currently lead to old data directories."""
        return [it for it in self._outdated_at if self.core.configuration.is_voter(it)]

    # Being checked.

    def receive(self, floors: Mapping[str, Position], leader_term: int) -> bool:
        """
        Accept the floors of a peer's check; return whether the log has its own.

        :param leader_term: the term that the peer leads, or 0.
        :raises ProtocolViolation: if this server has led a history of its own.
        """
        core = self.core
        floor = floors.get(core.server_id, NO_POSITION)
        has_floor = core.log.contains(floor)
        if not leader_term:
            if floor > core.log.end:
                self._demanded, self._demanded_at = floor, core.now
                self._publish()
        elif not self._has_always_led_alone:
            self._merge(floors)
        elif leader_term >= core.current_term or not has_floor:
            # Its entries may even have the same terms and indexes as the cluster's.
            self._merge({core.server_id: _DIVERGED})
        if leader_term and core.led_term is not None and not core.has_reached_floor:
            core.step_down()
            self._wake()
        if self._has_diverged:
            raise ProtocolViolation(self.advice())
        return has_floor

    @property
    def _has_always_led_alone(self) -> bool:
        """Whether no other server has ever had a vote, or has this server's now."""
        core = self.core
        voters = core.configuration.voter_ids | self._table.keys()
        return voters == {core.server_id} and core.voted_for == core.server_id

    @property
    def _has_diverged(self) -> bool:
        return self._table.get(self.core.server_id) == _DIVERGED

    def advice(self) -> str | None:
        """Return what to do if this server or another voter has an old directory."""
        core, name = self.core, self.core.server_id
        if self._has_diverged:
            return (
                f"this node's data directory is from when {name} was the only voter, "
                f"and the cluster has gone on without it. Start {name} from its latest "
                f"data directory. If that is lost, run `hraftd remove {name}` on "
                "another member, and let this node join with an empty directory"
            )
        if core.configuration.is_voter(name) and not core.has_reached_floor:
            where = f"the node that calls itself {name}"
        elif self.outdated:
            name = self.outdated[0]
            where = f"the node at the address of {name}"
        else:
            return None
        advice = (
            f"{describe_outdated(name, where)}. Start {name} from its latest data "
            "directory. If that is lost, start the other voters: their leader repairs "
            f"a node at the address of {name}, and `hraftd remove {name}` lets one at "
            "another address join. If they are too few for a majority, see: hraftd "
            "recover --help"
        )
        if core.has_client_urls:
            advice += (
                ". If you meant to go back to a snapshot, stop all members, and "
                "restore it with a new --initial-cluster-token"
            )
        return advice

    # Raising floors, as the leader.

    def _target(self, name: str) -> Position:
        core = self.core
        term_start = Position(core.current_term, core.term_start or 0)
        return max(self._targets.get(name, NO_POSITION), term_start)

    def _matched(self, name: str) -> Position:
        """Return the last committed entry of this term that a member has, if any."""
        core = self.core
        index = min(core.match_index(name) or 0, core.commit_index)
        if core.term_start is None or index < core.term_start:
            return NO_POSITION
        return Position(core.current_term, index)

    def _acknowledged(self) -> dict[str, Position]:
        """Return the highest floors that the voters can be given now."""
        core = self.core
        return {
            voter.id: self._matched(voter.id)
            for voter in core.configuration.voters
            # An empty node may still take the place of a voter that has not started.
            if voter.http or not core.has_client_urls
        }

    def _append_target(self, name: str) -> None:
        """Append the entry that a member has to acknowledge, unless a client has."""
        core = self.core
        if core.log.end < self._target(name) and core.transferring_to is None:
            core.propose(NoOp())
            self._wake()

    def _has_fresh_floor(self, name: str) -> bool:
        """Give a learner a floor that no other directory reaches, if possible."""
        floor = self._matched(name)
        if floor < self._target(name):
            self._append_target(name)
            return False
        self._merge(self._acknowledged() | {name: floor})
        return True

    def _raise_if_due(self) -> None:
        core, floors = self.core, self._acknowledged()
        for name in floors:
            if core.match_index(name) == core.log.last_index:
                self._append_target(name)
        has_met_target = any(
            self._table.get(name, NO_POSITION) < self._target(name) <= floor
            for name, floor in floors.items()
        )
        if has_met_target or self._seconds_since(self._raised_at) >= RAISE_SECONDS:
            self._raised_at = core.now
            self._merge(floors)

    # The table.

    def poll(self) -> None:
        """Raise the floors if that is due, save them, and forget what is obsolete."""
        core = self.core
        if not self._is_enforced:
            return
        if self._is_established and len(core.configuration.servers) > 1:
            self._raise_if_due()
        self._targets = {
            name: target
            for name, target in self._targets.items()
            if core.match_index(name) is not None
        }
        self._outdated_at = {
            name: tick
            for name, tick in self._outdated_at.items()
            if self._seconds_since(tick) < REFUSAL_SECONDS
        }
        if self._seconds_since(self._demanded_at) >= REFUSAL_SECONDS:
            self._demanded = NO_POSITION
            self._publish()
        if not self._saves_running:
            self.save()

    def _seconds_since(self, tick: int) -> float:
        return (self.core.now - tick) * TICK

    def _merge(self, floors: Mapping[str, Position]) -> None:
        """Raise the floors to the given ones, and drop the oldest that are unused."""
        if self._cluster_id != self._identity.cluster_id:
            self._table, self._cluster_id = {}, self._identity.cluster_id
        table = dict(self._table)
        for name, floor in floors.items():
            if floor > table.get(name, NO_POSITION):
                table[name] = floor
        members = self.core.configuration.by_id.keys() | {self.core.server_id}
        former = sorted(table.keys() - members, key=lambda name: (table[name], name))
        for name in former[:-MAX_FORMER]:
            del table[name]
        if table != self._table:
            self._table, self._is_unsaved = table, True
            self._publish()

    def _publish(self) -> None:
        me = self.core.server_id
        own = max(self._table.get(me, NO_POSITION), self._demanded)
        self.core.set_floors({**self._table, me: own})

    def save(self) -> None:
        """
        Have the storage write the floors if they have changed, before any later save.

        After a failure, the server keeps running until it has entries to save. A
        follower whose disk is full has none.
        """
        if self._is_unsaved and self._save is not None:
            self._is_unsaved = False
            self._saves_running += 1
            saving = self._save(self._cluster_id, self._table)
            saving.addCallbacks(self._saved, self._not_saved)

    def _saved(self, _: None) -> None:
        self._saves_running -= 1
        self._has_save_failed = False

    def _not_saved(self, failure: Failure) -> None:
        self._saves_running -= 1
        if not self._has_save_failed:
            self._log.warn("{error}; will keep trying", error=failure.getErrorMessage())
        self._is_unsaved = self._has_save_failed = True
