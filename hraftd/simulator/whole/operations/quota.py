"""
Fills the quota, and checks that the cluster serves everything but growth.

As in :mod:`.drills`, a condition that never holds keeps the operator from finishing.
The writes that fill the quota are in the history, so a refused one must have no effect.
"""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, gatherResults

from hraftd.client.errors import HraftdError, Unavailable
from hraftd.client.transactions import Delete, Exists, Set
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.quota import QUOTA_EXCEEDED
from hraftd.simulator.whole.checks.timeline import ETCD, OWN
from hraftd.simulator.whole.operations.inspection import get
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.actions import Actions
from hraftd.simulator.whole.users.connection import Connection, encode
from hraftd.simulator.whole.users.etcd import Exchanges, post
from hraftd.simulator.whole.users.keys import perform
from hraftd.simulator.whole.users.pipelining import send_to

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterable

    from hraftd.simulator.whole.operations.backups import Backups
    from hraftd.simulator.whole.operations.disasters import Disasters
    from hraftd.simulator.whole.users.user import User

_KEY = "drill"
_LOCK = "drill/lock"
_LEASE = 77
_JOB = "drill/job/"
_SEEN = "drill/seen/"

#: Each value takes half of the margin, so concurrent writers could overrun it.
_PADDING = "." * 10_000
_WRITERS = 6

#: Seconds before a retry.
_PAUSE = 0.3
#: A TTL that outlasts the faults, in seconds.
_TTL = 30


async def _concurrently(tasks: Iterable[Coroutine[Any, Any, None]]) -> None:
    running = [Deferred.fromCoroutine(task) for task in tasks]
    await gatherResults(running, consumeErrors=True)


class QuotaDrill:
    def __init__(self, user: User, backups: Backups, disasters: Disasters) -> None:
        self._user = user
        self._backups = backups
        #: What may happen to a full cluster. Elections come from the schedule's faults.
        self._interludes = [backups.restore, disasters.recover]
        if not user.cluster.quota.is_unequal:
            self._interludes.append(disasters.replace_cluster)
        self._actions = Actions(user, "ops.fill", endings=(_PADDING,))
        self._names = (f"fill/{number}" for number in count())

    async def run(self) -> bool:
        """Fill the quota, use the cluster, and recover by deleting keys."""
        user = self._user
        client = self._user.client
        await self._until_done(lambda: client.set(_KEY, _PADDING), may_grow=True)
        await self._until_done(lambda: client.set(_JOB, _PADDING), may_grow=True)
        await self._until_done(partial(self._call_lease, "grant", TTL=_TTL))
        await self._fill()
        await self._crowd_out_locks()
        user.count(Situation.FULL_QUOTA)
        await _concurrently(
            self._until_done(call)
            for call in (
                lambda: client.set(_KEY, "!" * len(_PADDING)),
                lambda: client.get(_KEY),
                # Only one of these moves the job, and so neither needs room.
                partial(self._move_job, "a"),
                partial(self._move_job, "b"),
                partial(self._call_lease, "keepalive"),
                # One of these two waits for the other.
                self._hold_lock,
                self._hold_lock,
            )
        )
        while not await self._backups.take():
            await user.sleep(_PAUSE)
        if user.rng.random() < 0.6:
            await user.rng.choice(self._interludes)()
        await self._fill()
        await self._until_done(partial(self._call_lease, "revoke"))
        while True:
            for prefix in (OWN, ETCD):
                await perform(user, "ops.fill", self._actions.delete_prefix(prefix))
            with suppress(HraftdError):
                await client.delete_prefix(_SEEN)
            if await self._reports() == (False, False):
                break
            await user.sleep(_PAUSE)
        await self._until_done(lambda: client.delete_prefix(_KEY, literal=True))
        while not await self._insert(OWN):
            await user.sleep(_PAUSE)
        return True

    async def _until_done(
        self, call: Callable[[], Awaitable[object]], *, may_grow: bool = False
    ) -> None:
        """Repeat a call until it succeeds. The quota may refuse only growth."""
        while True:
            try:
                await call()
            except HraftdError as error:
                if error.code == QUOTA_EXCEEDED and not may_grow:
                    details = f"a call that needs no room fails with {error!r}"
                    self._user.verdict.fail(Promise.QUOTA, details)
                await self._user.sleep(_PAUSE)
            else:
                return

    async def _fill(self) -> None:
        """Insert keys until both APIs refuse them, and a node says why."""

        async def write(prefix: str) -> None:
            while await self._insert(prefix):
                pass

        while True:
            await _concurrently(write(OWN) for _ in range(_WRITERS))
            await write(ETCD)
            if await self._reports() == (True, True):
                return
            await self._user.sleep(_PAUSE)

    async def _insert(self, prefix: str) -> bool:
        """Try to add a key through the prefix's API; return whether it is stored."""
        user = self._user
        key = prefix + next(self._names)
        if prefix == ETCD:
            put = Exchanges(user, self._actions).put(key)
            host = user.rng.choice(user.cluster.members).host
            await send_to(user, "ops.fill", host, [put])
        else:
            await perform(user, "ops.fill", self._actions.write(key))
        return key in user.history.timeline.latest.state.keys

    async def _reports(self) -> tuple[bool, bool] | None:
        """Return whether a ready node's status and etcd's alarms show a full quota."""
        user = self._user
        paths = "/readyz", "/status", "POST /v3/maintenance/alarm"
        replies = await get(user, user.rng.choice(user.cluster.members), *paths)
        if {reply.status for reply in replies} != {200}:
            return None
        _, status, alarms = (reply.content for reply in replies)
        return (
            "the quota is full" in " ".join(status["weaknesses"]),
            any(each["alarm"] == "NOSPACE" for each in alarms.get("alarms", ())),
        )

    async def _crowd_out_locks(self) -> None:
        """Store long-lived keys that look like locks, until they are refused."""
        client = self._user.client
        for size in (2000, 200):
            with suppress(HraftdError):
                while True:
                    key = _SEEN + next(self._names)
                    await client.set(key, "." * size, ttl="24h", if_absent=True)

    async def _move_job(self, worker: str) -> None:
        # The new name is no longer than the old one.
        moved = Set(_JOB[:-1] + worker, _PADDING)
        await self._user.client.transact([Exists(_JOB)], [Delete(_JOB), moved])

    async def _hold_lock(self) -> None:
        async with self._user.client.lock(_LOCK, 6, wait=_TTL):
            await self._user.sleep(_PAUSE)

    async def _call_lease(self, method: str, **fields: int) -> None:
        """Send a request for the drill's lease; raise an error to have it repeated."""
        reply = None
        request = post(f"lease/{method}", ID=_LEASE, **fields)
        if connection := await Connection.open(self._user):
            with closing(connection):
                reply = await connection.send(encode(request, self._user.rng))
        if reply is not None and b"space exceeded" in reply.body:
            raise HraftdError(method, reply.body, code=QUOTA_EXCEEDED)
        if reply is None or reply.status in (429, 503, 504):
            raise Unavailable(method)
