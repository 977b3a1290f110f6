"""Rounds that act out what the manual says of locks, elections and presence."""

from __future__ import annotations

from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred

from hraftd.client import LockLost, NotAcquired, Set
from hraftd.simulator.whole.situations import Situation

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Generator, Iterator

    from hraftd.client.locks import Lock
    from hraftd.simulator.whole.users.conformance.rounds import Round

#: In seconds.
_TTL = 1.5


async def coordinate(round_: Round) -> None:
    scene = _Scene(round_)
    plays = scene.queue, scene.lose, scene.share, scene.elect, scene.be_present
    for play in round_.rng.sample((*plays, scene.exclude), 2):
        await play()
        left = await scene.keys()
        round_.require_if_calm(not left, f"{play.__name__} left {left} behind")


class _Scene:
    def __init__(self, round_: Round) -> None:
        self._round = round_
        self._client = round_.user.client
        self._name = f"{round_.prefix}lock"

    def _own(self, lock: Lock) -> Lock:
        """Release a lock at the end of the round, if it is still held."""
        self._round.resources.callback(
            lambda: lock.release().addErrback(lambda _: None)
        )
        return lock

    def _lock(self, holder: str, **options: Any) -> Lock:
        return self._own(self._client.lock(self._name, _TTL, holder=holder, **options))

    async def keys(self) -> dict[str, str]:
        items = self._client.items(self._round.prefix)
        return {item.key: item.value async for item in items}

    def _expect(self, what: str, found: object, expected: object) -> None:
        details = f"{what} gave {found!r} instead of {expected!r}"
        self._round.require_if_calm(found == expected, details)

    async def queue(self) -> None:
        """Pass a lock along a queue that one waiter leaves, and its holder joins."""
        round_ = self._round
        user = self._round.user
        first, *waiters = locks = [self._lock(name) for name in "abcd"]
        self._expect("a free lock", await first.acquire(blocking=False), True)
        began = user.now
        wait = round_.one_of(0, 0.2)
        self._expect("a held lock", await waiters[0].acquire(timeout=wait), False)
        waited = user.now - began
        round_.require_if_calm(wait - 0.01 <= waited < wait + 0.5, f"waited {waited} s")
        requests = []
        for lock in waiters:
            requests.append(lock.acquire())
            round_.spawn(_awaiting(requests[-1]))
            await user.sleep(0.15)
        quitter = round_.rng.randrange(len(waiters))
        requests[quitter].cancel()
        round_.user.count(Situation.ABANDONED_WAIT)
        del waiters[quitter]
        await user.sleep(round_.one_of(0.05, 0.05, _TTL))
        holder = first
        asks_again = round_.one_of(True, False)
        while True:
            held = [lock.is_held for lock in locks]
            self._expect("is_held", held, [lock is holder for lock in locks])
            await holder.release()
            if not waiters:
                return
            if asks_again:
                round_.spawn(_awaiting(first.acquire()))
                waiters.append(first)
                asks_again = False
            # A waiter that missed the release would notice at its next renewal.
            await round_.eventually(
                "take over", lambda: any(one.is_held for one in waiters), 0.25
            )
            successor = next(one for one in waiters if one.is_held)
            round_.require_if_calm(
                successor.token > holder.token,
                f"{successor.token} follows {holder.token}",
            )
            self._expect("the next holder's place", waiters.index(successor), 0)
            waiters.remove(successor)
            holder = successor

    async def lose(self) -> None:
        """Delete a holder's key. It must notice, and leave the next holder alone."""
        round_ = self._round
        lock = self._lock("a")
        other = self._lock("b")
        await round_.expect_failure(RuntimeError, lock.release())
        await lock.acquire()
        cancelled: list[object] = []
        guarded = round_.spawn(_awaiting(lock.guard(Deferred(cancelled.append))))
        lost = round_.spawn(_awaiting(lock.lost()))
        await self._client.delete(self._name)
        self._expect("a deleted lock", await other.acquire(blocking=False), True)
        fenced = await self._client.transact(
            [lock.condition], [Set(f"{self._name}!", "", 1)]
        )
        self._expect("a former holder's condition", fenced.succeeded, False)
        await round_.eventually("notice a loss", lambda: lost, _TTL / 3 + 0.2)
        round_.user.count(Situation.LOST_LOCK)
        found = [type(each) for each in (*lost, *guarded)], len(cancelled), lock.is_held
        round_.expect("losing a lock", found, ([LockLost, LockLost], 1, False))
        round_.expect_error(LockLost, lock.check)
        await round_.expect_failure(LockLost, lock.guard(_awaiting(Deferred())))
        await round_.expect_failure(LockLost, lock.acquire())
        await round_.expect_failure(LockLost, lock.release())
        self._expect("the next holder", self._name in await self.keys(), True)
        released = round_.spawn(_awaiting(other.lost()))
        await other.release()
        self._expect("lost() after a release", released, [None])

    async def share(self) -> None:
        """Check that tasks which share a lock object take turns."""
        round_ = self._round
        lock = self._lock("a")
        async with lock:
            token = lock.token
            error = await round_.expect_failure(
                NotAcquired, self._lock("b", wait=0).__aenter__()
            )
            self._expect(str(error), "held by a (this client" in str(error), True)
            self._expect("a shared lock", await lock.acquire(timeout=0.05), False)
            second = round_.spawn(_awaiting(lock.acquire(timeout=-1)))
            await round_.user.sleep(0.05)
            self._expect("a second task", second, [])
        await round_.eventually("take turns", lambda: second)
        self._expect("its turn", (second, lock.token > token), ([True], True))
        await lock.release()

    async def elect(self) -> None:
        """Check that an observer sees each leader once, despite its renewals."""
        round_ = self._round
        client = self._client
        seen = []
        observer = client.election(self._name, "", _TTL)

        async def observe() -> None:
            async for elected in observer.observe():
                seen.append(elected.candidate)

        # A longer key must not be taken for the election's.
        await client.set(f"{self._name}2", "0 nobody", ttl=_TTL)
        round_.spawn(observe())
        await round_.eventually("observe", lambda: seen)
        await client.delete(f"{self._name}2")
        for candidate in ("a b", "c"):
            async with client.election(self._name, candidate, _TTL):
                self._expect("leader()", await observer.leader(), candidate)
                await round_.user.sleep(round_.one_of(0.1, _TTL / 2))
            await round_.user.sleep(0.1)
        self._expect("leader()", await observer.leader(), None)
        expected = [None, "a b", None, "c", None]
        await round_.eventually("observe them all", lambda: len(seen) >= len(expected))
        self._expect("observe()", seen, expected)

    async def be_present(self) -> None:
        """Check that a presence key is kept alive, but yields to another value."""
        round_ = self._round
        client = self._client
        key = self._name
        fate = round_.one_of("renewed", "deleted", "replaced")
        async with client.present(key, "here", _TTL):
            found = await client.get(key)
            round_.require_if_calm(found and found.ttl, f"a presence key is {found}")
            if fate == "deleted":
                await client.delete(key)
            elif fate == "replaced":
                await client.set(key, fate, ttl=3)
            await round_.user.sleep(_TTL * (1.2 if fate == "renewed" else 0.5))
            expected = {key: fate if fate == "replaced" else "here"}
            self._expect(f"a {fate} presence key", await self.keys(), expected)
        self._expect("leaving", (await client.delete(key)).deleted, fate == "replaced")

    async def exclude(self) -> None:
        """Check that a decorated function runs under the lock, or not at all."""
        round_ = self._round
        user = self._round.user
        exclusive: Any = self._client.exclusive(self._name, _TTL, wait=0)
        held: list[bool] = []

        def plain() -> str:
            held.append(self._name in user.history.timeline.latest.state.keys)
            return "result"

        async def coroutine() -> str:
            await user.sleep(0.05)
            return plain()

        def generator() -> Generator[Deferred[None], None, str]:
            yield user.sleep(0.05)
            return plain()

        async def items() -> AsyncIterator[str]:
            yield await coroutine()
            plain()

        async def collect(function: Any) -> str | None:
            return "".join([item async for item in function()]) or None

        async def enter(function: Any) -> object:
            try:
                async with function() as value:
                    plain()
                    return value
            except NotAcquired:
                return None

        async def collect_hidden() -> str | None:
            hidden = await exclusive(lambda: items())()
            return hidden and await collect(lambda: hidden)

        calls = (
            *map(exclusive, (plain, coroutine, generator)),
            exclusive(lambda: Deferred.fromCoroutine(coroutine())),
            exclusive(lambda: coroutine()),
            lambda: collect(exclusive(items)),
            lambda: enter(exclusive(asynccontextmanager(items))),
            collect_hidden,
        )
        for call in round_.rng.sample(calls, 4):
            self._expect("an exclusive call", await call(), "result")
            self._expect("its lock", set(held), {True})
            held.clear()
        async with self._lock("a"):
            for call in round_.rng.sample(calls, 3):
                self._expect(
                    "a call with a busy lock", (await call(), held), (None, [])
                )
        round_.expect_error(TypeError, lambda: exclusive(_nothing))
        await round_.expect_failure(TypeError, exclusive(lambda: _nothing())())


@contextmanager
def _nothing() -> Iterator[None]:
    yield


async def _awaiting(pending: Deferred[Any]) -> object:
    try:
        return await pending
    except CancelledError:
        return "cancelled"
