"""While a client holds a lock, its reads are linearizable unless they name a level."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from hraftd.client import LockLost, aio, blocking
from hraftd.client.transport.connections import Connections
from tests.client.real_world import RealWorld, leave, take

FRESH = "linearizable"


@pytest.fixture
def levels(monkeypatch: Any) -> list[str | None]:
    """Return a list that collects the level of each read of keys."""
    seen: list[str | None] = []
    exchange = Connections.exchange

    def recording(self: Any, address: str, request: Any, *rest: Any) -> Any:
        if request.method == "GET" and request.path.startswith("/key"):
            seen.append(request.query.get("level"))
        return exchange(self, address, request, *rest)

    monkeypatch.setattr(Connections, "exchange", recording)
    return seen


def test_reads_are_linearizable_until_the_last_lock_is_released(levels) -> None:
    world = RealWorld()
    client = world.client
    world.result_of(client.get("a"))
    lock = take(world, client.lock("job", 60))
    election = client.election("boss", "me", 60)
    world.result_of(election.acquire())
    for read in client.get, client.value, client.list, world.other.get:
        world.result_of(read("a"))
    leave(world, lock)
    world.result_of(client.get("a"))
    world.result_of(election.release())
    world.result_of(client.get("a"))
    assert levels == [None, FRESH, FRESH, FRESH, None, FRESH, None]


def test_named_level_takes_precedence(levels) -> None:
    for options, level in ({}, "none"), ({"level": "local"}, None):
        world = RealWorld(**options)
        take(world, world.client.lock("job", 60))
        world.result_of(world.client.get("a", level=level))
    assert levels == ["none", "local"]


def test_lost_lock_counts_until_it_is_released_but_a_refused_one_never(levels) -> None:
    world = RealWorld()
    lock = take(world, world.client.lock("job", 3))
    assert not world.result_of(world.other.lock("job", 3).acquire(blocking=False))
    world.get("a")
    world.result_of(world.other.delete("job"))
    world.result_of(lock.lost())
    world.result_of(world.client.get("a"))
    with pytest.raises(LockLost):
        leave(world, lock)
    world.result_of(world.client.get("a"))
    assert levels == [None, FRESH, None]


def test_each_page_of_a_listing_has_the_level_of_its_own_time(levels) -> None:
    world = RealWorld()
    world.client._session.page_keys = 1
    world.result_of(world.client.set_all({"a/1": "", "a/2": ""}))

    async def main() -> None:
        items = world.client.items("a/")
        await anext(items)
        async with world.client.lock("job", 60):
            assert [item.key async for item in items] == ["a/2"]

    world.result_of(main())
    assert levels == [None, FRESH]


@pytest.mark.medium
def test_exclusive_functions_of_the_other_clients(address: str, levels) -> None:
    with blocking.Client(address) as client:
        client.exclusive("job", 60)(lambda: (client.get("a"), [*client.items("a")]))()
        client.get("a")

    async def main() -> None:
        async with aio.Client(address) as client:
            await client.exclusive("job", 60)(client.get)("a")
            await client.get("a")

    asyncio.run(main())
    assert levels == [FRESH, FRESH, None, FRESH, None]


def test_mirror_can_wait_for_the_token_of_a_lock_outside_its_prefix() -> None:
    world = RealWorld()

    async def main() -> str:
        async with world.client.mirror("a/") as mirror:
            await world.other.set("a/1", "new")
            async with world.client.lock("job", 60) as lock:
                await mirror.wait_for(lock.token)
                return mirror["a/1"]

    assert world.result_of(main()) == "new"


def test_successive_waits_for_a_token_do_not_become_slower() -> None:
    world = RealWorld()
    seconds = world.client._session.seconds

    async def main() -> list[float]:
        waits = []
        async with world.client.mirror("a/") as mirror:
            for _ in range(4):
                async with world.client.lock("job", 60) as lock:
                    began = seconds()
                    await mirror.wait_for(lock.token)
                    waits.append(seconds() - began)
        return waits

    first, *later = world.result_of(main())
    assert max(later) < 2 * first
