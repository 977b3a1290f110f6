"""A task that competes for locks through the real client."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from hraftd.client import Get
from hraftd.client.errors import HraftdError, LockLost, NotAcquired
from hraftd.simulator.whole.checks.availability import Call
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import LOCKS

if TYPE_CHECKING:
    from hraftd.client.locks import Lock
    from hraftd.simulator.whole.checks.history import Start
    from hraftd.simulator.whole.cluster import Cluster
    from hraftd.simulator.whole.users.user import User

#: The part of a wait that has not run out, even on a fast clock.
_SURELY_WAITING = 0.9


class Locks:
    """The lock tasks of all users."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        #: For each lock, its last holder and what was known when that one asked for it.
        self._holders: dict[str, tuple[Lock, Start]] = {}
        #: The conditions with which the holders so far have guarded their writes.
        self._conditions: set[object] = set()
        cluster.listeners.append(lambda *_: self._check_holders())

    def _check_holders(self) -> None:
        """Check that no program counts on its lock for longer than the key lives."""
        history = self._cluster.history
        step = history.timeline.latest
        for name, (lock, start) in self._holders.items():
            left = 0.0
            if (deadline := step.state.deadlines.get(name)) is not None:
                expiry = step.time + (deadline - step.state.clock) / 1000
                left = max(expiry - self._cluster.world.now, 0.0)
            if lock._seconds_left() > left and not history.is_undone_since(start):
                details = (
                    f"the holder of {name} counts on it for {lock._seconds_left():.3f} "
                    f"s more, but it may expire in {left:.3f} s"
                )
                self._cluster.verdict.fail(Promise.LOCKS, details)

    async def use(self, user: User, who: str) -> None:
        rng = user.rng
        lock: Lock | None = None
        asks_again = False
        while asks_again or await user.continues():
            # The requests of an object's earlier use may still be on their way.
            if lock is None or (not asks_again and rng.random() < 0.5):
                name = LOCKS + rng.choice(("shared", "shared", who))
                ttl, wait = rng.choice((2, 6)), rng.choice((0, 0, 2, 8))
                lock = user.client.lock(name, ttl, holder=who, wait=wait)
            start = user.history.start()
            is_repeat, asks_again = asks_again, False
            try:
                with user.calling(who, "lock", may_wait=True):
                    await lock.__aenter__()
            except NotAcquired:
                self._check_was_taken(user, who, name, start)
            except HraftdError:
                continue
            else:
                user.say(who, f"holds {name} with token {lock.token}")
                if user.now - start.time < wait * _SURELY_WAITING:
                    self._check_order(user, who, lock, start)
                await self._hold(user, who, lock, start)
                # A request right after a release races with the first waiter's.
                asks_again = wait > 0 and not (is_repeat or user.is_done)

    @staticmethod
    def _check_was_taken(user: User, who: str, name: str, start: Start) -> None:
        steps = start.timeline.since(start.time)
        was_free = not any(step.state.values(name) for step in steps)
        if was_free and not user.history.is_undone_since(start):
            details = f"{who} did not get {name}, although it was free"
            user.verdict.fail(Promise.LOCKS, details)

    @staticmethod
    def _check_order(user: User, who: str, lock: Lock, start: Start) -> None:
        """Check that nobody was queued from before a request until it succeeded."""
        queues = [
            set(step.state.values(f"{lock.name}/waiting/"))
            for step in start.timeline.since(start.time)
        ]
        passed = queues[0].intersection(*queues)
        if passed and not user.history.is_undone_since(start):
            details = f"{who} got {lock.name} ahead of {min(passed)}"
            user.verdict.fail(Promise.LOCK_ORDER, details)

    async def _hold(self, user: User, who: str, lock: Lock, start: Start) -> None:
        history = user.history
        history.record_new_index(f"the lock of {who}", lock.token, start)
        if lock.condition in self._conditions:
            details = f"a late write of an earlier holder would pass for one by {who}"
            user.verdict.fail(Promise.LOCKS, details)
        self._conditions.add(lock.condition)
        if lock.is_held and not history.is_undone_since(start):
            other, other_start = self._holders.get(lock.name, (lock, start))
            if other is not lock and not history.is_undone_since(other_start):
                self._check_successor(user, who, lock, other)
            self._holders[lock.name] = lock, start
        acquired = user.now
        await user.sleep(user.rng.choice((0.01, 0.5, 3.0)))
        with suppress(HraftdError):
            ran = await user.client.transact([lock.condition], [Get(lock.name)])
            if (
                lock.is_held
                and not ran.succeeded
                and not history.is_undone_since(start)
            ):
                details = f"{who} believes that it holds {lock.name}, but it is gone"
                user.verdict.fail(Promise.LOCKS, details)
        error = None
        try:
            await lock.__aexit__(None, None, None)
        except LockLost as lost:
            error = lost
        if not history.is_undone_since(start):
            user.judge(Call(who, "keep a lock", acquired, error, may_wait=True))

    @staticmethod
    def _check_successor(user: User, who: str, lock: Lock, other: Lock) -> None:
        if other.is_held:
            details = f"{who} acquired {lock.name} while another program held it"
            user.verdict.fail(Promise.LOCKS, details)
        if lock.token <= other.token:
            details = f"{who} got the token {lock.token} after {other.token}"
            user.verdict.fail(Promise.INDEXES, details)
