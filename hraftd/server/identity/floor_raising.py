"""A leader's part in :mod:`hraftd.server.identity.floors`: rules 1, 3 and 4."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.raft.messages import NO_POSITION, NoOp, Position
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.identity.floor_table import FloorTable

#: The shortest time between two routine raises of the floors, in seconds. Each costs
#: every member a sync.
RAISE_SECONDS = 10.0


def is_established(core: ConsensusModule) -> bool:
    """Whether a server leads, and has committed an entry of its term."""
    return core.term_start is not None and core.commit_index >= core.term_start


class FloorRaiser:
    """Raises the members' floors while this server leads."""

    def __init__(
        self, core: ConsensusModule, table: FloorTable, wake: Callable[[], object]
    ) -> None:
        self._core = core
        self._table = table
        self._wake = wake
        #: The least that a member's next floor must be.
        self._targets: dict[str, Position] = {}
        self._raised_at = core.now

    def poll(self) -> None:
        """Raise the floors if that is due, and forget the targets of former members."""
        core = self._core
        if is_established(core) and len(core.configuration.servers) > 1:
            self._raise_if_due()
        self._targets = {
            name: target
            for name, target in self._targets.items()
            if core.match_index(name) is not None
        }

    def floor_for_catching_up(self, name: str) -> Position:
        """Return the own floor for a member without a vote; its next is no lower."""
        floor = Position(self._core.current_term, self._core.commit_index)
        self._targets[name] = max(self._target(name), floor)
        return floor

    def connecting(self, name: str) -> None:
        """Require all that a voter has acknowledged of whoever answers for it next."""
        if is_established(self._core):
            floors = self._acknowledged()
            self._table.merge({name: floors.get(name, NO_POSITION)})

    def connected(self, name: str) -> None:
        """Record that a link has opened, perhaps to another directory than before."""
        core = self._core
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

    def _target(self, name: str) -> Position:
        core = self._core
        term_start = Position(core.current_term, core.term_start or 0)
        return max(self._targets.get(name, NO_POSITION), term_start)

    def _matched(self, name: str) -> Position:
        """Return the last committed entry of this term that a member has, if any."""
        core = self._core
        index = min(core.match_index(name) or 0, core.commit_index)
        if core.term_start is None or index < core.term_start:
            return NO_POSITION
        return Position(core.current_term, index)

    def _acknowledged(self) -> dict[str, Position]:
        """Return the highest floors that the voters can be given now."""
        core = self._core
        return {
            voter.id: self._matched(voter.id)
            for voter in core.configuration.voters
            # An empty node may still take the place of a voter that has not started.
            if voter.http or not core.has_unstarted_voters
        }

    def _append_target(self, name: str) -> None:
        """Append the entry that a member has to acknowledge, unless a client has."""
        core = self._core
        if core.log.end < self._target(name) and core.transferring_to is None:
            core.propose(NoOp())
            self._wake()

    def has_fresh_floor(self, name: str) -> bool:
        """Give a learner a floor that no other directory reaches, if possible."""
        floor = self._matched(name)
        if floor < self._target(name):
            self._append_target(name)
            return False
        self._table.merge(self._acknowledged() | {name: floor})
        return True

    def _raise_if_due(self) -> None:
        core = self._core
        floors = self._acknowledged()
        for name in floors:
            if core.match_index(name) == core.log.last_index:
                self._append_target(name)
        has_met_target = any(
            self._table.floor_of(name) < self._target(name) <= floor
            for name, floor in floors.items()
        )
        if has_met_target or (core.now - self._raised_at) * TICK >= RAISE_SECONDS:
            self._raised_at = core.now
            self._table.merge(floors)
