"""
The asyncio client, against a node on a real port.

Behaviour shared with the blocking client is tested in
:mod:`tests.client.test_blocking`. The examples in the documentation
(:mod:`tests.client.test_documents`) also exercise its requests.
"""

import asyncio
from collections.abc import Awaitable, Callable
from io import BytesIO
from typing import Any

import pytest

from hraftd.client import LockLost, Unavailable
from hraftd.client.aio import Client

Run = Callable[[Callable[[Client], Awaitable[Any]]], Any]


@pytest.fixture
def run(address: str) -> Run:
    """Return a function that runs a coroutine function on a new loop with a client."""

    def run(work: Callable[[Client], Awaitable[Any]]) -> Any:
        async def main() -> Any:
            async with asyncio.timeout(60), Client([address]) as client:
                return await work(client)

        return asyncio.run(main())

    return run


@pytest.mark.medium
def test_requests_are_coroutines_that_can_run_concurrently(run: Run) -> None:
    """Callbacks may be coroutine functions too."""

    async def work(client: Client) -> None:
        with pytest.raises(TypeError):
            await client.get(5)
        writes = (client.set(f"k/{number}", "x") for number in range(50))
        # Concurrent writes may share an index.
        indexes = await asyncio.gather(*writes)
        assert [(await client.get(f"k/{n}")).index for n in range(50)] == indexes
        file = BytesIO()
        await client.backup(file.write)
        await client.delete("k/1")
        file.seek(0)

        async def read(size: int) -> bytes:
            await asyncio.sleep(0)
            return file.read(size)

        await client.restore(read)
        assert len([item async for item in client.items("k/")]) == 50

    run(work)


def test_client_can_be_reused_on_a_second_event_loop(address: str) -> None:
    client = Client(address)
    asyncio.run(client.set("a", "loops"))
    assert asyncio.run(client.get("a")).value == "loops"
    asyncio.run(client.close())


def test_watch_misses_no_change_after_a_wait_for_the_next_one_is_cancelled(
    run: Run,
) -> None:
    """An election's leaders are observed through an async iterator too."""

    async def work(client: Client) -> None:
        async with client.watch("w/") as changes:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(changes.__anext__(), 0.05)
            await client.set("w/1", "a")
            await client.set("w/2", "b")
            async for change in changes:
                if change.key == "w/2":
                    break
            rest = asyncio.ensure_future(anext(changes, "no more"))
            await asyncio.sleep(0)
            await changes.close()
            assert await rest == "no more"
        leaders = client.election("e", "", 15).observe()
        assert (await anext(leaders)).candidate is None
        async with client.election("e", "one", 15):
            assert await client.election("e", "", 15).leader() == "one"
            assert (await anext(leaders)).candidate == "one"
        await leaders.aclose()

    run(work)


@pytest.mark.medium
def test_guard_raises_lock_lost_only_after_the_guarded_coroutine_ends(run: Run) -> None:
    steps = []

    async def long() -> None:
        try:
            steps.append("begun")
            await asyncio.Event().wait()
        finally:
            steps.append("ended")

    async def work(client: Client) -> None:
        async with client.lock("lock", 6) as lock:
            assert await lock.guard(asyncio.sleep(0, 7)) == 7
        assert await client.get("lock") is None
        await lock.__aenter__()
        guarded = asyncio.ensure_future(lock.guard(long()))
        while not steps:
            await asyncio.sleep(0)
        await client.delete("lock")
        with pytest.raises(LockLost):
            await guarded
        with pytest.raises(LockLost):
            await lock.__aexit__(None, None, None)
        assert steps == ["begun", "ended"]
        with pytest.raises(LockLost):
            await lock.guard(long())
        assert steps == ["begun", "ended"]

    run(work)


@pytest.mark.medium
def test_cancelling_an_acquisition_at_any_moment_leaves_the_lock_free(run: Run) -> None:

    async def work(client: Client) -> None:
        for delay in range(10):
            lock = client.lock("lock", 60)
            taking = asyncio.ensure_future(lock.__aenter__())
            await asyncio.sleep(delay / 1000)
            if not taking.cancel():
                await lock.__aexit__(None, None, None)
            async with client.lock("lock", 60, wait=10):
                pass

    run(work)


@pytest.mark.medium
def test_asyncio_timeout_and_client_timeout_both_stop_retries(run: Run) -> None:

    async def work(_: Client) -> None:
        async with Client("127.0.0.1:1", timeout=0.2) as client:
            with pytest.raises(Unavailable):
                await client.get("a")
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    await client.get("a", timeout=600)

    run(work)
