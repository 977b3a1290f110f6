"""
A program that uses what the manual of 1.3.0 added: semaphores, a watch's ``poll``,
concurrent calls of ``update``, and a member's ``start`` and ``stop``.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import asyncio
import logging
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from tempfile import TemporaryDirectory

from hraftd import AsyncClient, Client, Level, NotAcquired, Refused, Semaphore, Set
from hraftd.replicated import AsyncMember, Member, command

ADDRESS, SECURE, USER = sys.argv[1:]

#: A client of 1.3.0 holds a slot of it, with ``limit=2`` and ``previous_limit=1``.
GPUS = "locks/gpus"

LEVEL: Level = "linearizable"


@dataclass
class Counter:
    count: int = 0

    @command
    def increment(self) -> int:
        self.count += 1
        return self.count


def fails_with(error, claim):
    try:
        with claim:
            return False
    except error:
        return True


def share_a_semaphore(client):
    [held] = client.items(f"{GPUS}/slots/", level=LEVEL)
    gpu: Semaphore = client.semaphore(GPUS, limit=2, ttl=15, wait=0)
    with gpu:
        assert {held.key, f"{GPUS}/slots/{gpu.slot}"} == {
            f"{GPUS}/slots/{number}" for number in range(2)
        }
        assert gpu.token > held.index
        assert client.transact([gpu.condition], [Set("drawn", "1")]).succeeded
        assert fails_with(NotAcquired, client.semaphore(GPUS, limit=2, ttl=15, wait=0))
    assert fails_with(Refused, client.semaphore(GPUS, limit=3, ttl=15, wait=0))
    assert fails_with(Refused, client.lock(GPUS, ttl=15, wait=0))
    with client.semaphore(GPUS, limit=3, previous_limit=2, ttl=15, wait=0) as gpu:
        assert gpu.slot in range(3)


def poll_a_present_key(client):
    with client.watch("workers/") as changes:
        assert changes.poll(0) is None
        with client.present("workers/a", "here", ttl=15):
            assert changes.poll(30).kind == "set"
        assert changes.poll("30s").kind == "delete"


def update_concurrently(client):
    def increment(_):
        return int(client.update("count", lambda old: str(int(old or 0) + 1)).value)

    with ThreadPoolExecutor(8) as threads:
        assert sorted(threads.map(increment, range(16))) == [*range(1, 17)]


def free_addresses():
    with socket.socket() as one, socket.socket() as two:
        for each in one, two:
            each.bind(("127.0.0.1", 0))
        http, raft = (f"127.0.0.1:{each.getsockname()[1]}" for each in (one, two))
    return {"haddr": http, "raddr": raft}


def start_and_stop(options):
    member = Member(Counter, **options)
    assert member.start() is member
    try:
        assert member.call(Counter.increment) == 1
    finally:
        member.stop()


async def use_asyncio(options):
    member = AsyncMember(Counter, **options)
    await member.start()
    try:
        async with (
            AsyncClient(ADDRESS, secure=SECURE, timeout=30) as client,
            client.semaphore(GPUS, limit=2, ttl=15) as gpu,
        ):
            assert await gpu.guard(member.call(Counter.increment)) == 2
    finally:
        await member.stop()


# A member on a busy machine may log warnings.
logging.getLogger("hraftd").setLevel(logging.ERROR)

with Client(ADDRESS, secure=SECURE, timeout=30) as client:
    share_a_semaphore(client)
    poll_a_present_key(client)
    update_concurrently(client)

with TemporaryDirectory() as data:
    options = {"id": "a", "data": data, "timeout": 30, **free_addresses()}
    start_and_stop(options)
    asyncio.run(use_asyncio(options))
