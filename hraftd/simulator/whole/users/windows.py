"""
Sends requests to a node just as it starts, changes its role or loads a snapshot.

Such a window lasts for milliseconds, so requests at random times and to random nodes
would hardly ever hit it.
"""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING

from hraftd.gateway.reads import ReadLevel
from hraftd.simulator.whole.checks.timeline import OWN
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.users.actions import KEYS, Actions
from hraftd.simulator.whole.users.pipelining import send_to

if TYPE_CHECKING:
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.actions import Action
    from hraftd.simulator.whole.users.user import User

#: A request that is sent to a candidate arrives about when it has won.
_ROLES = Moment.CANDIDACY, Moment.ELECTION, Moment.DEPOSITION
_WINDOWS = Moment.START, Moment.SNAPSHOT, *_ROLES

#: The levels that never wait, and those that may.
_IMMEDIATE = ReadLevel.NONE, ReadLevel.LOCAL
_WAITING = ReadLevel.WEAK, ReadLevel.AUTO, ReadLevel.LEASE, ReadLevel.LINEARIZABLE

#: How many windows of each kind one schedule uses.
_LIMIT = 4


class Windows:
    def __init__(self, user: User) -> None:
        self._user, self._who = user, f"{user.name}.windows"
        self._actions = Actions(user, self._who)
        self._numbers = count()
        self._left = dict.fromkeys(_WINDOWS, _LIMIT)
        user.cluster.listeners.append(self._opened)

    def _opened(self, moment: Moment, machine: Machine) -> None:
        user = self._user
        has_data = bool(user.history.timeline.acknowledged)
        if not self._left.get(moment) or user.is_done or not has_data:
            return
        self._left[moment] -= 1
        who = f"{self._who}.{next(self._numbers)}"
        user.start(who, self._write(who, machine))
        self._read(machine)

    async def _write(self, who: str, machine: Machine) -> None:
        """Write at a node, and then read at any other that believes that it leads."""
        user, actions = self._user, self._actions
        await send_to(user, who, machine.host, [actions.write(user.rng.choice(KEYS))])
        for other in user.cluster.members:
            if other is not machine and other.running and other.running.leads:
                self._read(other)

    def _read(self, machine: Machine) -> None:
        """Read on several connections, because a read that waits holds up the next."""
        user, rng = self._user, self._user.rng
        waiting = ([level] for level in rng.sample(_WAITING, 3))
        for levels in (rng.sample(_IMMEDIATE * 2, 3), *waiting):
            who = f"{self._who}.{next(self._numbers)}"
            reads = [self._reading(level) for level in levels]
            user.start(who, send_to(user, who, machine.host, reads))

    def _reading(self, level: ReadLevel) -> Action:
        """Return a read that would show the lack of the latest write."""
        if self._user.rng.random() < 0.5:
            return self._actions.list(level)
        keys = self._user.history.timeline.latest.state.keys
        own = (key for key in keys if key.startswith(OWN))
        latest = max(own, key=lambda key: keys[key].index, default=KEYS[0])
        return self._actions.read(latest, level)
