"""Clocks that are behind during a disaster, and the bump that makes up for them."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

from attrs import define

from hraftd.node.recovery import source_of
from hraftd.simulator.whole.machines import time_of_day

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.node.recovery import StoppedNode
    from hraftd.raft.configuration import Server
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.user import User

#: How often the clocks are behind during a restore into a new cluster, or a recovery.
_CHANCE = 0.5

#: Higher indexes come from the time of day.
_FROM_CLOCK = 3 * 10**12


@define(eq=False)
class Clocks:
    """
    Sets clocks back during disasters, and chooses the operator's index bumps.

    :ivar was_warned: whether a warning has ever said that indexes are ahead of a clock.
        Older data does not show that, so the operator bumps the index from then on.
    """

    _user: User
    was_warned: bool = False

    @contextmanager
    def sometimes_behind(self, machines: list[Machine], index: int) -> Iterator[bool]:
        """
        Sometimes set clocks back to before an index; yield whether they are behind.

        No program can notice a clock that is wrong but still ahead of its data.
        """
        user = self._user
        error = 0.0
        if user.rng.random() < _CHANCE:
            since_1970 = time_of_day(user.cluster.network)
            is_reset = index < _FROM_CLOCK or user.rng.random() < 0.5
            error = -since_1970 if is_reset else -3600.0
            user.cluster.transcript.count("clock behind", "ops", "a clock is behind")
        for machine in machines:
            machine.clock_error = error
        try:
            yield error < 0
        finally:
            for machine in machines:
                machine.clock_error = 0.0

    def prepare_recovery(
        self, machine: Machine, node: StoppedNode, members: list[Server]
    ) -> tuple[float, int]:
        """Return the time of day and the bump with which to recover a node."""
        with self.sometimes_behind([machine], node.client_index) as is_behind:
            now = machine.time_of_day()
        is_warned = bool(node.index_warnings(members, now, bump_index=0))
        self.was_warned |= is_warned
        # With a clock that is behind, only this warning can save the operator.
        bumps = is_warned if is_behind else self.was_warned
        if bumps and node.id == source_of(members):
            return now, self.sufficient_bump(node.client_index)
        return now, 0

    def sufficient_bump(self, index: int) -> int:
        """Return the least bump that takes an index beyond all that were issued."""
        issued = max(each.latest.index for each in self._user.history.timelines)
        return max(issued + 1 - index, 0)
