"""Mirrors and updates: what each client makes of watches and conditions."""

from __future__ import annotations

import asyncio
from io import BytesIO
from queue import Queue
from threading import Thread
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.task import deferLater

from hraftd.client import Client, Closed, aio, blocking
from tests.client import A, B, World, done

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


def test_a_mirror_with_threads(address: str) -> None:
    """It tells each change of a value once, and is replaced as a whole by a restore."""
    seen: Queue[dict[str, str]] = Queue()
    with blocking.Client(address) as client:
        client.set_all({"m/1": "a", "other": "x"})
        mirror = client.mirror("m/", on_change=lambda now: seen.put(dict(now)))
        with pytest.raises(RuntimeError, match="inside its with block"):
            len(mirror)
        with mirror as keys:
            assert keys == {"m/1": "a"}
            client.set("m/1", "a")
            client.set("m/2", "b")
            assert seen.get(timeout=20) == {"m/1": "a", "m/2": "b"}
            file = BytesIO()
            client.backup(file.write)
            client.delete("m/1")
            assert seen.get(timeout=20) == dict(keys.items()) == {"m/2": "b"}
            file.seek(0)
            client.restore(file.read)
            assert seen.get(timeout=20) == {"m/1": "a", "m/2": "b"}
        with pytest.raises(Closed):
            keys["m/1"]


async def follow(client: Any, pause: Callable[[], Awaitable[Any]]) -> None:
    """Mirror keys while one is updated; ``on_change`` is a coroutine that fails."""
    seen: list[str | None] = []

    async def tell(keys: Any) -> None:
        await pause()
        seen.append(keys.get("n/visits"))
        raise ValueError("this is logged")

    await client.delete("n/visits")
    async with client.mirror("n/", on_change=tell) as keys:
        for count in ("1", "2"):
            found = await client.update("n/visits", lambda old: str(int(old or 0) + 1))
            assert found.value == count
            while not seen or seen[-1] != count:
                await pause()
        assert keys["n/visits"] == "2"
    with pytest.raises(Closed):
        len(keys)


def test_a_mirror_with_asyncio(address: str, caplog: Any) -> None:
    async def main() -> None:
        async with asyncio.timeout(30), aio.Client(address) as client:
            await follow(client, lambda: asyncio.sleep(0.001))

    asyncio.run(main())
    assert "this is logged" in caplog.text


@pytest_twisted.ensureDeferred
async def test_a_mirror_with_twisted(address: str) -> None:
    """A function that fails does not end it."""
    async with Client(address) as client:
        await follow(client, lambda: deferLater(reactor, 0.001))


@pytest.mark.slow
def test_no_update_is_lost(address: str) -> None:
    """Threads count together, each with a function that is called in that thread."""
    with blocking.Client(address) as client:
        client.delete("count")

        def count() -> None:
            for _ in range(20):
                client.update("count", lambda old: str(int(old or 0) + 1), ttl="1h")

        threads = [Thread(target=count) for _ in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)
        assert client.get("count").value == "160"
        with pytest.raises(ZeroDivisionError):
            client.update("count", lambda _: str(1 // 0))
        with pytest.raises(TypeError, match="not NoneType"):
            client.update("count", lambda _: None)
        assert client.get("count").value == "160"


def test_the_environment_names_the_cluster(address: str, monkeypatch: Any) -> None:
    """Each client has the method, and takes its other arguments there."""
    monkeypatch.setenv("HRAFTD_ENDPOINTS", f"{address}, 127.0.0.1:1")
    monkeypatch.setenv("HRAFTD_USER", "")
    with blocking.Client.from_env(timeout="5s", level="linearizable") as client:
        client.set("env", "1")
        assert client.get("env").value == "1"
    monkeypatch.setenv("HRAFTD_ENDPOINTS", "nonsense")
    for kind in (Client, aio.Client, blocking.Client):
        with pytest.raises(ValueError, match="host:port"):
            kind.from_env()


def test_durations() -> None:
    """They are numbers, or texts as for the commands."""
    world = World(A)
    world[A].otherwise = done(5)
    world.result_of(world.client.set("a", "1", ttl="30m", timeout="500ms"))
    assert world.asked[0].target == "/key/a?ttl=1800"
    for wrong, error in (("soon", ValueError), ("0s", ValueError), ([], TypeError)):
        with pytest.raises(error):
            world.client.set("a", "1", ttl=wrong)
        with pytest.raises(error):
            world.client.get("a", timeout=wrong)


def test_failovers_are_logged(caplog: Any) -> None:
    """Once for each node, when it fails and when it is back."""
    caplog.set_level("INFO", "hraftd.client")
    world = World(A, B)
    world[A].otherwise = "lost"
    world[B].otherwise = done(5)
    for _ in range(3):
        world.result_of(world.client.set("a", "1"))
    world[A].otherwise, world[B].otherwise = done(6), "lost"
    world.result_of(world.client.set("a", "1"))
    texts = [record.getMessage().partition(",")[0] for record in caplog.records]
    assert texts == [
        f"{A} does not answer",
        f"{B} leads",
        f"{B} does not answer",
        f"{A} answers again",
        f"{A} leads",
    ]
