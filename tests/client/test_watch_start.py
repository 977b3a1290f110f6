"""A watch from now delivers every later change and no earlier one, or it raises."""

import asyncio

import pytest

from hraftd import AsyncClient, Client, Unavailable
from tests.client import HEAD, A, World, busy, chunk
from tests.client.real_world import RealWorld
from tests.client.scripts import event, serve_one_key

REFUSAL = "would miss the changes"


@pytest.mark.medium
@pytest.mark.parametrize("has_block", [False, True])
def test_blocking_watch_starts_before_it_is_returned(address, has_block) -> None:
    with Client(address) as client:
        client.set("start/a", "earlier")
        changes = client.watch("start/")
        client.set("start/a", "later")
        if has_block:
            changes.__enter__()
        assert changes.poll(30).value == "later"


async def read_without_a_block(client) -> None:
    await anext(client.watch("start/"))


async def enter_late(client) -> None:
    changes = client.watch("start/")
    await client.set("start/a", "missed")
    await changes.__aenter__()


async def follow_the_advice(client) -> list[str]:
    index = await client.set("start/a", "earlier")
    resumed = client.watch("start/", after=index)
    async with client.watch("start/") as changes:
        await client.set("start/a", "later")
        return [(await anext(changes)).value, (await anext(resumed)).value]


@pytest.mark.parametrize("use", [read_without_a_block, enter_late])
def test_twisted_watch_refuses_to_start_late(use) -> None:
    world = RealWorld()
    with pytest.raises(RuntimeError, match=REFUSAL):
        world.result_of(use(world.client))
    assert world.result_of(follow_the_advice(world.client)) == ["later", "later"]


@pytest.mark.medium
def test_asyncio_watch_refuses_to_start_late(address) -> None:
    client = AsyncClient(address)
    before_the_loop = client.watch()

    async def main() -> None:
        async with client:
            for use in read_without_a_block, enter_late:
                with pytest.raises(RuntimeError, match=REFUSAL):
                    await use(client)
            with pytest.raises(RuntimeError, match=REFUSAL):
                await before_the_loop.__aenter__()
            assert await follow_the_advice(client) == ["later", "later"]
            await asyncio.gather(*(start(client) for _ in range(100)))

    async def start(client) -> None:
        async with client.watch("start/") as changes:
            assert changes.index

    asyncio.run(main())


def test_watch_leaves_out_earlier_writes_that_its_node_had_yet_to_apply() -> None:
    world = World(A)
    world[A].otherwise = serve_one_key
    watch = world.result_of(world.client.watch().__aenter__())
    assert world.asked[-1].target == "/key?limit=1&level=linearizable"
    assert watch.index == 5
    changes = event("set", "k", "earlier", 5) + event("set", "k", "later", 6)
    world[A].open[0].say(chunk(changes.encode()))
    assert world.result_of(anext(watch)).value == "later"


def test_watch_whose_first_stream_is_lost_at_once_resumes_from_its_start() -> None:
    world = World(A)
    world[A].otherwise = serve_one_key
    watch = world.result_of(world.client.watch().__aenter__())
    world[A].open[0].say("lost")
    anext(watch)
    world.until(lambda: world.asked[-1].target == "/watch?after=5")


def test_watch_does_not_start_without_a_majority() -> None:
    world = World(A, timeout=3)
    world[A].otherwise = lambda asked: HEAD if "/watch" in asked.target else busy()
    with pytest.raises(Unavailable, match="cannot watch"):
        world.result_of(world.client.watch().__aenter__(), 3.1)
    world.pass_time()
    assert not world[A].connections[0].is_open
