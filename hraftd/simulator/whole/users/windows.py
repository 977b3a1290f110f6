"""
Aims requests at a node that starts, changes its role, or is in the middle of long work.

Such a window lasts for milliseconds, so requests at random times and to random nodes
would hardly ever hit it. A long command, a long read or a snapshot is also held up
after a random step, until requests, a watch and a backup have arrived. The usual models
judge the responses, and a refusal needs one of the manual's reasons.
"""

from __future__ import annotations

import json
from itertools import count
from typing import TYPE_CHECKING

from attrs import evolve

from hraftd.node.gateway.reads import ReadLevel
from hraftd.simulator.whole.checks.availability import Call
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.restores import check_backup
from hraftd.simulator.whole.checks.timeline import ETCD, OWN
from hraftd.simulator.whole.checks.watches import Change, Watched
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.actions import KEYS, Actions
from hraftd.simulator.whole.users.conformance.http_watch import server_sent_events
from hraftd.simulator.whole.users.conformance.rounds import http_request
from hraftd.simulator.whole.users.connection import Connection
from hraftd.simulator.whole.users.etcd import Exchanges, Memory
from hraftd.simulator.whole.users.pipelining import ErrorResponse, send_to

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.actions import Action
    from hraftd.simulator.whole.users.connection import Response
    from hraftd.simulator.whole.users.user import User

#: A request that is sent to a candidate arrives about when it has won.
_ROLES = Moment.CANDIDACY, Moment.ELECTION, Moment.DEPOSITION
_WINDOWS = Moment.START, Moment.SNAPSHOT, *_ROLES

#: The levels that never wait, and those that may.
_IMMEDIATE = ReadLevel.NONE, ReadLevel.LOCAL
_WAITING = ReadLevel.WEAK, ReadLevel.AUTO, ReadLevel.LEASE, ReadLevel.LINEARIZABLE

#: How many windows of each kind one schedule uses.
_LIMIT = 4

_LONG_WORK = {
    Moment.LONG_COMMAND: Situation.REQUESTS_DURING_LONG_COMMAND,
    Moment.LONG_READ: Situation.REQUESTS_DURING_LONG_READ,
    Moment.SNAPSHOT_CHUNK: Situation.REQUESTS_DURING_SNAPSHOT,
}

#: Seconds for which long work is held up.
_HOLD = 0.1
#: The probability of that after a step.
_CHANCE = 0.2


class Windows:
    def __init__(self, user: User) -> None:
        self._user = user
        self._who = f"{user.name}.windows"
        self._actions = Actions(user, self._who)
        self._etcd = Exchanges(user, self._actions)
        self._memory = Memory(user)
        self._numbers = count()
        self._left = dict.fromkeys(_WINDOWS, _LIMIT) | dict.fromkeys(_LONG_WORK, 2)
        user.cluster.listeners.append(self._opened)

    def _opened(self, moment: Moment, machine: Machine) -> None:
        user = self._user
        has_data = bool(user.history.timeline.acknowledged)
        if not self._left.get(moment) or user.is_done or not has_data:
            return
        if moment in _LONG_WORK:
            self._hold_up(moment, machine)
            return
        self._left[moment] -= 1
        who = f"{self._who}.{next(self._numbers)}"
        user.start(who, self._write(who, machine))
        self._read(machine)

    async def _write(self, who: str, machine: Machine) -> None:
        """Write at a node, and then read at any other that believes that it leads."""
        user = self._user
        actions = self._actions
        await send_to(user, who, machine.host, [actions.write(user.rng.choice(KEYS))])
        for other in user.cluster.members:
            if other is not machine and other.running and other.running.leads:
                self._read(other)

    def _read(self, machine: Machine) -> None:
        """Read on several connections, because a read that waits holds up the next."""
        user = self._user
        rng = self._user.rng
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

    # Long work.

    def _hold_up(self, moment: Moment, machine: Machine) -> None:
        user = self._user
        assert machine.running is not None
        work = machine.running.long_work[moment]
        # The requests cause long work of their own, which would use up the limit.
        if user.now < work.until + 10 * _HOLD or user.rng.random() > _CHANCE:
            return
        self._left[moment] -= 1
        work.until = user.now + _HOLD
        user.count(_LONG_WORK[moment])
        for use in (self._use_keys, self._read_past, self._watch, self._back_up):
            who = f"{self._who}.{next(self._numbers)}"
            user.start(who, self._connected(who, machine, use))

    async def _connected(
        self,
        who: str,
        machine: Machine,
        use: Callable[[Call, Connection], Awaitable[None]],
    ) -> None:
        user = self._user
        await user.sleep(user.rng.uniform(0, _HOLD / 2))
        if (connection := await Connection.open(user, machine.host)) is not None:
            if machine.timeline is user.history.timeline:
                call = Call(who, "overlap long work", user.now, host=connection.host)
                await use(call, connection)
            connection.close()

    async def _use_keys(self, call: Call, connection: Connection) -> None:
        kinds = self._actions.choose, self._etcd.choose, self._etcd.choose
        requests = [self._user.rng.choice(kinds)() for _ in range(6)]
        await send_to(self._user, call.who, connection.host, requests)

    def _recent_index(self) -> int:
        return self._user.rng.choice(self._user.history.timeline.steps[-4:]).index

    async def _read_past(self, call: Call, connection: Connection) -> None:
        revision = self._recent_index() or 1
        self._judge(call, await self._memory.read(connection, ETCD, revision))

    async def _watch(self, call: Call, connection: Connection) -> None:
        """Watch until after one more write, which would reveal a missed change."""
        user = self._user
        stream = bytearray()
        ended = list["Response | None"]()
        watched = Watched(call.who, user.history.timeline, OWN, self._recent_index())
        connection.on_chunk = stream.extend
        request = http_request("GET", f"/watch?prefix={OWN}&after={watched.after}")
        connection.send(request).addCallback(ended.append)
        await user.sleep(_HOLD)
        await send_to(user, call.who, connection.host, [self._actions.write(KEYS[0])])
        await user.sleep(_HOLD)
        if watched.timeline is not user.history.timeline:
            return
        for response in filter(None, ended):
            if response.status == 410:
                self._memory.check_forgotten(watched.after, connection.host)
            else:
                self._judge(call, response)
        for fields in server_sent_events(stream):
            if (kind := fields.get("event")) in ("set", "delete", "expire"):
                data = json.loads(fields["data"])
                change = data["index"], data["key"], data["value"], kind == "expire"
                watched.changes.append(Change(*change))
        if mistake := watched.mistake():
            user.verdict.fail(Promise.WATCHES, mistake)

    async def _back_up(self, call: Call, connection: Connection) -> None:
        user = self._user
        start = self._user.history.start()
        response = await connection.send(
            http_request("GET", "/backup?level=linearizable")
        )
        if response is None or start.timeline is not user.history.timeline:
            return
        if response.status == 200:
            check_backup(response.body, start, user.verdict)
        # A node refuses while it is sending or installing another snapshot.
        elif response.content.get("code") != "not_ready":
            self._judge(call, response)

    def _judge(self, call: Call, response: Response | None) -> None:
        """Check that a valid request is refused only with a 503 during a fault."""
        if response is not None and response.status != 200:
            call = evolve(call, error=ErrorResponse(response.status, response.content))
            self._user.judge(call)
            if response.status != 503:
                self._user.verdict.fail(Promise.OWN_RESPONSE, str(call))
