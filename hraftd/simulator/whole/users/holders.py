"""
Tasks that take turns to read and write under one lock, through a load balancer.

Each holder writes a higher number than any before it. The judge is the comparison of
what a holder reads with the last number that was acknowledged before it took the lock.
"""

from __future__ import annotations

from contextlib import closing, suppress
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any

from hraftd.client import Client, Get, HraftdError, Set
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import LOCKS
from hraftd.simulator.whole.users.balancer import Balancer

if TYPE_CHECKING:
    from hraftd.simulator.whole.users.user import User

_PREFIX = "guarded/"
_KEYS = [f"{_PREFIX}{name}" for name in "abc"]

#: The longest pause between two rounds of a task, in seconds. A follower that lags only
#: briefly must still be behind when the next holder reads.
_PAUSE = 0.3


async def _get(client: Client) -> list[str]:
    found = [await client.get(key) for key in _KEYS]
    return [each.value for each in found if each is not None]


async def _value(client: Client) -> list[str]:
    return [await client.value(key, "0") for key in _KEYS]


async def _list(client: Client) -> list[str]:
    # A page may have fewer keys than were asked for.
    return [item.value for key in _KEYS for item in (await client.list(key)).items]


async def _items(client: Client) -> list[str]:
    return [item.value async for item in client.items(_PREFIX)]


async def _transact(client: Client) -> list[str]:
    found: Any = (await client.transact([], map(Get, _KEYS))).results
    return [each.value for each in found if each is not None]


class Holders:
    """The tasks of all users that share the lock."""

    def __init__(self) -> None:
        self._numbers = count(1)
        #: The highest number whose write was acknowledged to a holder.
        self._written = 0

    async def use(self, user: User, who: str) -> None:
        reactor: Any = user.reactor
        rng = Random(user.rng.getrandbits(64))
        user.pause = _PAUSE
        with closing(Balancer(user)) as balancer:
            async with Client(balancer.address, reactor=reactor, rng=rng) as client:
                client._session.page_keys = 1
                while await user.continues():
                    with suppress(HraftdError):
                        await self._run_round(user, who, client)

    async def _run_round(self, user: User, who: str, client: Client) -> None:
        # Waiting in the lock's queue would need a stream.
        async with client.lock(f"{LOCKS}guarded", 2, holder=who, wait=0) as lock:
            written = self._written
            read = user.rng.choice((_get, _value, _list, _items, _transact))
            numbers = [int(value) for value in await read(client)]
            oldest = min(numbers) if len(numbers) == len(_KEYS) else 0
            user.cluster.transcript.seen["Judged a read under a lock"] += 1
            if oldest < written:
                details = f"{who} read {numbers} after a holder had written {written}"
                user.verdict.fail(Promise.HOLDERS, details)
            number = next(self._numbers)
            writes = [Set(key, str(number)) for key in _KEYS]
            if (await client.transact([lock.condition], writes)).succeeded:
                self._written = max(self._written, number)
