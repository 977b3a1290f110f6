"""Logs and counts changes of role, term, leader, membership and fault tolerance."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.logger import Logger, LogLevel

from hraftd.raft.leader import Leader
from hraftd.server.monitoring.fault_tolerance import (
    failures_tolerated,
    lagging_voters,
    silent_voters,
)
from hraftd.server.monitoring.status import describe
from hraftd.server.problems import Advise, RemovalCommitted
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from hraftd.raft.configuration import Configuration
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.monitoring.stats import ServerStats


class StatusLog:
    """Logs and counts the changes in one server's state."""

    _log = Logger()

    def __init__(
        self, core: ConsensusModule, counts: ServerStats, advise: Advise
    ) -> None:
        self._core = core
        self._advise = advise
        self._counts = counts
        #: The term that the server led at the last :meth:`update`, if it did.
        self.led_term = core.led_term
        self._leader: Leader | None = None
        self._was_member = core.configuration.get(core.server_id) is not None
        #: Term, role and leader of the last log line.
        self._logged = core.current_term, core.role.__class__, core.leader_id
        #: The voters, the silent voters and the lagging voters, as last logged. The
        #: initial value keeps a single-node cluster from logging its fault tolerance.
        self._voters: tuple[list[str], ...] = ([core.server_id], [], [])
        #: Called by :meth:`notify`.
        self.listeners: list[Callable[[], object]] = []

    def update(self) -> bool:
        """
        Log and count what has changed since the last call.

        :return: whether the server has lost its leadership or become the leader of a
            new term.
        """
        core = self._core
        counts = self._counts
        now = core.current_term, core.role.__class__, core.leader_id
        if now != self._logged:
            is_new_term = core.current_term != self._logged[0]
            if is_new_term and core.voted_for == core.server_id:
                counts.elections_started += 1
            if core.leader_id is not None:
                counts.leader_changes += 1
            if not is_new_term and self._lost_majority():
                self._log.warn(
                    "{id} is stepping down: it has not heard from a majority for "
                    "{seconds:g} s",
                    id=core.server_id,
                    seconds=core.timing.election_timeout * TICK,
                )
            self._logged = now
            self._log.info(
                "{server_id} {what}", server_id=core.server_id, what=describe(core)
            )
            self.notify()
        if core.led_term == self.led_term:
            return False
        self.led_term = core.led_term
        self._leader = core.role if isinstance(core.role, Leader) else None
        if core.led_term is not None:
            counts.elections_won += 1
        return True

    def _lost_majority(self) -> bool:
        """Whether this server last stepped down because no majority was responding."""
        return self._leader is not None and not self._leader.has_majority()

    def notify(self) -> None:
        """Tell listeners that the role, term, leader or members may have changed."""
        for listener in self.listeners:
            listener()

    def poll(self, hung: Collection[str]) -> None:
        """
        Log how many more failures the cluster tolerates, if that has changed.

        :param hung: the members that are declining requests because their disk is hung.
            They are reported as lagging rather than unresponsive.
        """
        core = self._core
        tolerated = failures_tolerated(core)
        if tolerated is None:
            return
        unheard = silent_voters(core)
        silent = [one for one in unheard if one not in hung]
        behind = sorted({*lagging_voters(core), *unheard}.difference(silent))
        voters = [voter.id for voter in core.configuration.voters]
        if (voters, silent, behind) == self._voters:
            return
        self._voters = voters, silent, behind
        failures = {0: "no failure", 1: "one more failure"}.get(
            tolerated, f"{tolerated} more failures"
        )
        if silent:
            line = "with {who} not responding, the cluster tolerates {failures}"
        elif behind:
            line = "until {who} has caught up, the cluster tolerates {failures}"
        else:
            line = "with voters {who}, the cluster tolerates {failures}"
        self._log.emit(
            LogLevel.warn if (silent or behind) and not tolerated else LogLevel.info,
            line,
            who=", ".join(silent or behind[:1] or voters),
            failures=failures,
        )

    def configured(self, index: int, configuration: Configuration) -> None:
        """
        Log a warning if a committed configuration no longer includes this server.

        :param index: the index of the configuration's log entry.
        """
        core = self._core
        if index < core.log.configuration_index:
            # An old configuration, applied again after a restart.
            return
        is_member = configuration.get(core.server_id) is not None
        if self._was_member and not is_member:
            self._log.warn(
                "{id} was removed from the cluster by entry {index}: it is no longer "
                "a member and can be stopped; {advice}",
                id=core.server_id,
                advice=self._advise(RemovalCommitted()),
                index=index,
            )
        self._was_member = is_member
