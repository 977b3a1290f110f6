"""
When a leader that is alive makes way for another, because it is what holds writes up.

Raft replaces a leader only when its heartbeats stop. A leader with a bad disk or bad
links keeps sending them, so it has to notice by itself:

- *A slow disk* is no reason to move. Entries that a majority of the others has stored
  are committed and applied without it (``max_unsynced_bytes``).
- *A hung disk* is: the leader can take no snapshot, cannot read old entries for a
  follower, and keeps the unsaved ones in memory. It hands over after a stall timeout,
  or sooner if clients are already waiting for it.
- *Links that carry heartbeats but no entries* are too. The leader steps down.

The leader only moves if the other voters are a majority without it, so disks that are
all equally slow change nothing. All of this is liveness: a leader may step down at any
time without harming safety.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field
from twisted.logger import Logger

from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from twisted.python.failure import Failure

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.leader import Leader
    from hraftd.server.status import ServerStats
    from hraftd.server.transfers import Transfers


@define(eq=False)
class Failover:
    """Ends the term of a leader whose own disk or links have failed."""

    _log = Logger()

    _core: ConsensusModule
    _transfers: Transfers
    _counts: ServerStats
    #: The term in which a hand-over has failed.
    _failed_in: int | None = field(default=None, init=False)

    def poll(self) -> bool:
        """
        Hand over or step down if that is due. This is to be called at every tick.

        :return: whether the server has to take a turn for that.
        """
        core = self._core
        if core.led_term is None or self._transfers.current is not None:
            return False
        leader = core.check_leader()
        return self._leave_hung_disk(leader) or self._leave_bad_links(leader)

    def _others(self, leader: Leader) -> set[str]:
        """Return the ids of the other voters that answer."""
        others = self._core.configuration.voter_ids - {self._core.server_id}
        return set(filter(leader.has_contact, others))

    def _leave_hung_disk(self, leader: Leader) -> bool:
        core = self._core
        if core.ticks_saving < 2 * core.timing.election_timeout:
            return False
        able = self._others(leader)
        if not core.is_stalled:
            # This may be one slow sync. Move early only if that helps clients: faster
            # disks have entries that cannot be applied here.
            able = {one for one in able if leader.progress[one].sync_ms is None}
            stored = max((leader.progress[one].match_index for one in able), default=0)
            if stored <= core.handed_out or not self._is_held_up(leader, able):
                return False
        if not core.configuration.is_majority(able):
            return False
        if self._failed_in == core.led_term:
            self._log.warn("{id} could not hand over and steps down", id=core.server_id)
            core.step_down()
            return True
        successor = max(able, key=lambda one: (leader.progress[one].match_index, one))
        self._counts.leaderships_given_up += 1
        self._log.warn(
            "the disk of {id} has not finished a sync for {seconds:.1f} s, so {id} "
            "hands its leadership over to {successor}",
            id=core.server_id,
            seconds=core.ticks_saving * TICK,
            successor=successor,
        )
        self._transfers.begin(successor).addErrback(self._failed, core.current_term)
        return True

    def _is_held_up(self, leader: Leader, able: set[str]) -> bool:
        """Whether writes wait for this disk, rather than being on their way."""
        core = self._core
        if core.handed_out < core.commit_index:
            return not core.has_committed
        return any(leader.progress[one].is_fetching for one in able)

    def _failed(self, _: Failure, term: int) -> None:
        self._failed_in = term

    def _leave_bad_links(self, leader: Leader) -> bool:
        core, configuration = self._core, self._core.configuration
        if not any(progress.is_stuck for progress in leader.progress.values()):
            return False
        others = self._others(leader)
        # If a follower reports a slow disk, its link is not to blame.
        stuck = {
            one
            for one in others
            if leader.progress[one].is_stuck and leader.progress[one].sync_ms is None
        }
        can_commit = configuration.is_majority(others - stuck | {core.server_id})
        if can_commit or not configuration.is_majority(others):
            return False
        self._counts.leaderships_given_up += 1
        self._log.warn(
            "heartbeats from {id} reach {stuck} but entries do not, so {id} steps down",
            id=core.server_id,
            stuck=", ".join(sorted(stuck)),
        )
        core.step_down()
        return True
