"""A watch from now delivers every later change and no earlier one, or it raises."""

import asyncio

import pytest
from twisted.internet.defer import Deferred

from hraftd import AsyncClient, Client, Unavailable
from tests.client import HEAD, SILENT, A, World, busy, chunk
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


def test_watch_that_has_started_or_ended_may_be_entered_late() -> None:
    world = RealWorld()
    started = world.result_of(world.client.watch().__aenter__())
    ended = world.client.watch()
    world.result_of(ended.close())
    world.pass_time(0.1)
    for watch in started, ended:
        assert world.result_of(watch.__aenter__()) is watch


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
    watch = world.result_of(world.client.watch("k").__aenter__())
    assert world.asked[-1].target == "/key?prefix=k&limit=1&level=linearizable"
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


def start_slowly(world: World, delay: float):
    """Enter a watch, whose stream opens after a delay."""
    world[A].script.append(SILENT)
    entering = Deferred.fromCoroutine(world.client.watch().__aenter__())
    world.pass_time(delay, 0.01)
    world[A].open[0].say(HEAD)
    return entering


def test_stream_and_first_read_share_the_timeout() -> None:
    world = World(A, timeout=2)
    world.clock.advance(100)
    entering = start_slowly(world, 0.9)
    with pytest.raises(Unavailable, match="cannot watch"):
        world.result_of(entering)
    assert world.clock.seconds() == pytest.approx(102, abs=0.1)


def test_stream_that_opens_at_the_last_moment_still_gets_its_first_read() -> None:
    world = World(A, timeout=0.5)
    world[A].otherwise = serve_one_key
    assert world.result_of(start_slowly(world, 0.49)).index == 5


def test_mirror_that_has_failed_to_start_closes_its_stream_and_can_fail_again() -> None:
    world = World(A, timeout=1)
    world[A].script.append(HEAD)
    world[A].otherwise = busy()
    mirror, errors = world.client.mirror(), []
    for _ in range(2):
        with pytest.raises(Unavailable) as raised:
            world.result_of(mirror.start(), 1.1)
        # A program may keep the error, whose traceback refers to the stream.
        errors.append(raised.value)
        world.pass_time()
        assert not world[A].connections[0].is_open
