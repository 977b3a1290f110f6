"""A task that competes for locks and semaphores through the real client."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, gatherResults

from hraftd.client import Get
from hraftd.client.errors import HraftdError, LockLost, NotAcquired
from hraftd.simulator.whole.checks.availability import Call
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import LOCKS, Cause

if TYPE_CHECKING:
    from hraftd.client.locks import Lock
    from hraftd.simulator.whole.checks.history import Start
    from hraftd.simulator.whole.checks.states import State
    from hraftd.simulator.whole.cluster import Cluster
    from hraftd.simulator.whole.users.user import User

#: The part of a wait that has not run out, even on a fast clock.
_SURELY_WAITING = 0.9

#: The name of the semaphore.
_POOL = "pool"
#: Its limit.
_LIMIT = 2
#: How many slots a user asks for at once.
_CLAIMS = 3


def is_lock(key: str) -> bool:
    """Return whether a key is one that the users' locks and semaphores write."""
    return key.startswith((LOCKS, _POOL))


class Locks:
    """The lock tasks of all users."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        #: For each lock or slot, its last holder and what was known at its request.
        self._holders: dict[str, tuple[Lock, Start]] = {}
        #: The semaphore's holders, as far as they know.
        self._claims: dict[Lock, Start] = {}
        #: The conditions with which the holders so far have guarded their writes.
        self._conditions: set[object] = set()
        cluster.listeners.append(lambda *_: self._check_holders())

    def _check_holders(self) -> None:
        """Check that no program counts on its lock for longer than the key lives."""
        history = self._cluster.history
        step = history.timeline.latest
        self._check_kept_by_restore()
        for name, (lock, start) in self._holders.items():
            left = 0.0
            if (deadline := step.state.deadlines.get(name)) is not None:
                expiry = step.time + (deadline - step.state.clock) / 1000
                left = max(expiry - self._cluster.world.now, 0.0)
            assumed = lock._held.seconds_left()
            if assumed > left and not history.is_replaced_since(start):
                details = (
                    f"the holder of {name} counts on it for {assumed:.3f} "
                    f"s more, but it may expire in {left:.3f} s"
                )
                self._cluster.verdict.fail(Promise.LOCKS, details)

    def _check_kept_by_restore(self) -> None:
        """Check that a restore leaves exactly the locks from before it."""
        steps = self._cluster.history.timeline.steps[-2:]
        if len(steps) < 2 or steps[1].cause is not Cause.RESTORE:
            return
        before, after = (self._locks_in(it.state) for it in steps)
        if before:
            self._cluster.transcript.seen["Restored under held locks"] += 1
        if after != before:
            details = f"a restore has turned the locks {before} into {after}"
            self._cluster.verdict.fail(Promise.LOCKS, details)

    def _locks_in(self, state: State) -> dict[str, str]:
        # A lock from before an upgrade is data, unless it has been renewed since.
        was_upgraded = any(it.began_older for it in self._cluster.machines)
        keys = state.marks if was_upgraded else state.keys
        return {key: state.keys[key].value for key in keys if is_lock(key)}

    async def use(self, user: User, who: str) -> None:
        rng = user.rng
        lock: Lock | None = None
        asks_again = False
        while asks_again or await user.continues():
            if not asks_again and rng.random() < 0.2:
                claims = (self._claim_slot(user, f"{who}{n}") for n in range(_CLAIMS))
                await gatherResults(map(Deferred.fromCoroutine, claims))
            # The requests of an object's earlier use may still be on their way.
            if lock is None or (not asks_again and rng.random() < 0.5):
                name = LOCKS + rng.choice(("shared", "shared", who))
                ttl = rng.choice((2, 6))
                wait = rng.choice((0, 0, 2, 8))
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

    async def _claim_slot(self, user: User, who: str) -> None:
        await user.sleep(user.rng.choice((0, 0.3)))
        ttl = user.rng.choice((2, 6))
        wait = user.rng.choice((0, 2, 8))
        slot = user.client.semaphore(_POOL, _LIMIT, ttl, holder=who, wait=wait)
        start = user.history.start()
        try:
            with user.calling(who, "lock", may_wait=True, slot_claim=start):
                await slot.__aenter__()
        except NotAcquired:
            self._check_was_taken(user, who, f"{_POOL}/slots/", start, _LIMIT)
        except HraftdError:
            return
        else:
            user.say(who, f"holds slot {slot.slot} with token {slot.token}")
            user.cluster.transcript.seen["Judged a semaphore's holder"] += 1
            if user.now - start.time < wait * _SURELY_WAITING:
                self._check_order(user, who, slot, start, _LIMIT)
            self._claims[slot] = start
            self._check_limit(user)
            await self._hold(user, who, slot, start)
            del self._claims[slot]

    def _check_limit(self, user: User) -> None:
        holders = sum(
            slot.is_held and not user.history.is_replaced_since(start)
            for slot, start in self._claims.items()
        )
        if holders > _LIMIT:
            details = f"a semaphore with a limit of {_LIMIT} has {holders} holders"
            user.verdict.fail(Promise.LOCKS, details)

    @staticmethod
    def _check_was_taken(
        user: User, who: str, name: str, start: Start, limit: int = 1
    ) -> None:
        steps = start.timeline.since(start.time)
        was_free = all(len(step.state.values(name)) < limit for step in steps)
        if was_free and not user.history.is_replaced_since(start):
            details = f"{who} did not get {name}, although it was free"
            user.verdict.fail(Promise.LOCKS, details)

    @staticmethod
    def _check_order(
        user: User, who: str, lock: Lock, start: Start, limit: int = 1
    ) -> None:
        """Check that a slot was free for each waiter that a request has passed."""
        states = [step.state for step in start.timeline.since(start.time)]
        queues = [set(it.values(f"{lock.name}/waiting/")) for it in states]
        passed = queues[0].intersection(*queues)
        most_free = limit - min(len(it.values(f"{lock.name}/slots/")) for it in states)
        has_jumped = passed and len(passed) >= most_free
        if has_jumped and not user.history.is_replaced_since(start):
            details = f"{who} got {lock.name} ahead of {min(passed)}"
            user.verdict.fail(Promise.LOCK_ORDER, details)

    async def _hold(self, user: User, who: str, lock: Lock, start: Start) -> None:
        history = user.history
        key = lock.condition.key
        history.record_new_index(f"the lock of {who}", lock.token, start)
        if lock.condition in self._conditions:
            details = f"a late write of an earlier holder would pass for one by {who}"
            user.verdict.fail(Promise.LOCKS, details)
        self._conditions.add(lock.condition)
        if lock.is_held and not history.is_replaced_since(start):
            other, other_start = self._holders.get(key, (lock, start))
            if other is not lock and not history.is_replaced_since(other_start):
                self._check_successor(user, who, lock, other)
            self._holders[key] = lock, start
        acquired = user.now
        await user.sleep(user.rng.choice((0.01, 0.5, 3.0)))
        with suppress(HraftdError):
            ran = await user.client.transact([lock.condition], [Get(key)])
            if (
                lock.is_held
                and not ran.succeeded
                and not history.is_replaced_since(start)
            ):
                details = f"{who} believes that it holds {lock.name}, but it is gone"
                user.verdict.fail(Promise.LOCKS, details)
        error = None
        try:
            await lock.__aexit__(None, None, None)
        except LockLost as lost:
            error = lost
        if not history.is_replaced_since(start):
            user.judge(Call(who, "keep a lock", acquired, error, may_wait=True))

    @staticmethod
    def _check_successor(user: User, who: str, lock: Lock, other: Lock) -> None:
        if other.is_held:
            details = f"{who} acquired {lock.name} while another program held it"
            user.verdict.fail(Promise.LOCKS, details)
        if lock.token <= other.token:
            details = f"{who} got the token {lock.token} after {other.token}"
            user.verdict.fail(Promise.INDEXES, details)
