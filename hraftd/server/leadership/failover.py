"""
Makes a leader give up leadership when its own disk or links are blocking writes.

Raft replaces a leader only when its heartbeats stop. A leader with a bad disk or bad
links keeps sending heartbeats, so it has to detect the problem itself:

- With *a slow disk*, it remains the leader. Entries that enough followers have stored
  to form a majority are committed and applied without waiting for the leader's disk, up
  to a limit (``max_unsynced_bytes``).
- With *a hung disk*, it cannot take a snapshot or read old entries for a follower, and
  unsaved entries pile up in memory. It transfers leadership once the disk has been hung
  for the stall timeout, or sooner if clients are already waiting for the disk.
- With *links that carry heartbeats but no entries*, it steps down.
- With *a full disk*, or *a state that differs from the majority's*, it is unfit to
  lead. Followers report their own unfitness, and it transfers leadership only to a
  fitter voter. So leadership settles even if several disks are full.

For a slow or hung disk and for bad links, the leader gives up leadership only if the
other voters form a majority without it, so nothing happens when all disks are equally
slow. All of this affects only liveness: a leader may step down at any time without
harming safety.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from attrs import define, field
from twisted.logger import Logger

from hraftd.raft.messages import Unfitness
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from twisted.python.failure import Failure

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.leader import Leader
    from hraftd.server.leadership.transfers import Transfers
    from hraftd.server.monitoring.slowness import SlowParts
    from hraftd.server.monitoring.stats import ServerStats

#: For each kind of unfitness, how the log describes it, and the seconds between
#: attempts to hand over. Writes wait meanwhile, and a full disk still accepts some.
#: Nothing else makes a leader reluctant; see ``Health.unfitness``.
_UNFIT = {
    Unfitness.RELUCTANT: ("its disk is full", 10.0),
    Unfitness.OUTVOTED: ("its data differs from the majority's", 1.0),
}


def _preference(leader: Leader, server_id: str) -> tuple[int, int, str]:
    """Rank a successor by its fitness, and then by the length of its log."""
    progress = leader.progress[server_id]
    return -progress.unfitness, progress.match_index, server_id


@define(eq=False)
class Failover:
    """Makes a leader give up leadership when its own disk or links have failed."""

    _log = Logger()

    _core: ConsensusModule
    _transfers: Transfers
    _slow_parts: SlowParts
    _counts: ServerStats
    #: The term in which a hand-over has failed.
    _failed_in: int | None = field(default=None, init=False)
    #: The term of the last attempt to hand over for being unfit, and its tick.
    _attempted: tuple[int, int] = field(default=(0, 0), init=False)

    def poll(self, unfitness: Unfitness) -> bool:
        """
        Transfer leadership or step down if necessary. Call this at every tick.

        :param unfitness: this server's own.
        :return: whether it did either, in which case the driver has work to do.
        """
        core = self._core
        if core.led_term is None or self._transfers.current is not None:
            return False
        leader = core.check_leader()
        return (
            self._check_disk(leader)
            or self._check_links(leader)
            or self._check_fitness(leader, unfitness)
        )

    def _check_fitness(self, leader: Leader, unfitness: Unfitness) -> bool:
        if unfitness is Unfitness.NONE or (successor := leader.successor) is None:
            return False
        core = self._core
        progress = leader.progress[successor]
        reason, pause = _UNFIT[unfitness]
        term, tick = self._attempted
        if term == core.led_term and (core.now - tick) * TICK < pause:
            return False
        # Until a member has accepted entries in this term, its fitness may be unknown.
        is_current = progress.match_index >= leader.term_start
        is_fitter = is_current and progress.unfitness < unfitness
        if not is_fitter or leader.is_behind(successor):
            return False
        self._attempted = core.current_term, core.now
        self._counts.leaderships_given_up += 1
        self._log.info(
            "{id} is transferring leadership to {successor}, because {reason}",
            id=core.server_id,
            successor=successor,
            reason=reason,
        )
        self._transfers.begin(successor).addErrback(lambda _: None)
        return True

    def _responsive_voters(self, leader: Leader) -> set[str]:
        """Return the ids of the other voters that are responding."""
        others = self._core.configuration.voter_ids - {self._core.server_id}
        return set(filter(leader.has_contact, others))

    def _check_disk(self, leader: Leader) -> bool:
        core = self._core
        if core.ticks_saving < 2 * core.timing.election_timeout:
            return False
        healthy = self._responsive_voters(leader)
        if not core.is_stalled:
            # This may be just one slow sync. Hand over early only if that helps
            # clients, that is, if faster disks have entries that cannot be applied
            # here.
            healthy = {
                peer for peer in healthy if leader.progress[peer].sync_ms is None
            }
            stored = max(
                (leader.progress[peer].match_index for peer in healthy), default=0
            )
            if stored <= core.handed_out or not self._is_blocked_by_disk(
                leader, healthy
            ):
                return False
        if not core.configuration.is_majority(healthy):
            return False
        successor = max(healthy, key=partial(_preference, leader))
        is_outvoted = leader.progress[successor].unfitness >= Unfitness.OUTVOTED
        if self._failed_in == core.led_term or is_outvoted:
            self._log.warn(
                "{id} failed to transfer leadership and is stepping down",
                id=core.server_id,
            )
            core.step_down()
            return True
        self._counts.leaderships_given_up += 1
        self._log.warn(
            "a disk sync on {id} has been stalled for {seconds:.1f} s, so {id} is "
            "transferring leadership to {successor}",
            id=core.server_id,
            seconds=core.ticks_saving * TICK,
            successor=successor,
        )
        self._transfers.begin(successor).addErrback(self._failed, core.current_term)
        return True

    def _is_blocked_by_disk(self, leader: Leader, healthy: set[str]) -> bool:
        """Whether this server's own disk is what is holding up client writes."""
        core = self._core
        if core.handed_out < core.commit_index:
            return not core.has_committed
        return any(leader.progress[peer].is_fetching for peer in healthy)

    def _failed(self, _: Failure, term: int) -> None:
        self._failed_in = term

    def _check_links(self, leader: Leader) -> bool:
        core = self._core
        configuration = self._core.configuration
        if not any(progress.is_stuck for progress in leader.progress.values()):
            return False
        others = self._responsive_voters(leader)
        # If a follower reports a slow disk, or declines what it receives for lack of
        # room, its link is not to blame, and another leader would do no better.
        stuck = {
            peer
            for peer in others - self._slow_parts.hung
            if leader.progress[peer].is_stuck and leader.progress[peer].sync_ms is None
        }
        can_commit = configuration.is_majority(others - stuck | {core.server_id})
        if can_commit or not configuration.is_majority(others):
            return False
        self._counts.leaderships_given_up += 1
        self._log.warn(
            "heartbeats from {id} reach {stuck} but log entries do not, so {id} is "
            "stepping down",
            id=core.server_id,
            stuck=", ".join(sorted(stuck)),
        )
        core.step_down()
        return True
