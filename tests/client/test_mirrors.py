"""Mirrors and ``update``, which each client builds on watches and conditions."""

import asyncio
import subprocess
import sys
from io import BytesIO
from queue import Queue
from threading import Event, Thread, current_thread
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.task import deferLater
from twisted.logger import capturedLogs

from hraftd.client import Client, Closed, Refused, aio, blocking
from tests.client import HEAD, A, B, FakeResponse, World, done
from tests.client.examples import RECIPES
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


@pytest.mark.medium
def test_blocking_mirror_reports_each_change_once_and_reflects_a_restored_backup(
    address: str,
) -> None:
    seen: Queue[dict[str, str]] = Queue()
    with blocking.Client(address) as client:
        client.set_all({"m/1": "a", "other": "x"})
        mirror = client.mirror("m/", on_change=lambda now: seen.put(dict(now)))
        with pytest.raises(RuntimeError, match="has not been started"):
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
        raise ValueError("this is reported")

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


def test_asyncio_mirror_keeps_running_when_the_on_change_callback_raises(
    address: str, caplog: Any
) -> None:
    async def main() -> None:
        async with asyncio.timeout(30), aio.Client(address) as client:
            await follow(client, lambda: asyncio.sleep(0.001))

    asyncio.run(main())
    assert [record.name for record in caplog.records] == ["asyncio"] * 2


@pytest_twisted.ensureDeferred
async def test_twisted_mirror_keeps_running_when_the_on_change_callback_raises(
    address: str,
) -> None:
    with capturedLogs() as events:
        async with Client(address) as client:
            await follow(client, lambda: deferLater(reactor, 0.001))
    failures = [event["log_failure"] for event in events if "log_failure" in event]
    assert [failure.type for failure in failures] == [ValueError] * 2


#: Programs that configure no logging, and whose ``on_change`` fails twice.
FAILING_CALLBACKS = {
    "blocking": """
from queue import Queue
from hraftd.client.blocking import Client
calls = Queue()
with Client(ADDRESS) as client:
    with client.mirror(KEY, on_change=lambda _: calls.put(1) or fail()):
        for value in "123":
            client.set(KEY, value)
            calls.get()
""",
    "asyncio": """
import asyncio
from hraftd.client.aio import Client
calls = asyncio.Queue()
asyncio.run(change_three_times(calls.put_nowait))
""",
    "twisted": """
from twisted.internet import defer, task
from hraftd.client import Client
calls = defer.DeferredQueue()
task.react(lambda _: defer.ensureDeferred(change_three_times(calls.put)))
""",
}

PRELUDE = """
import sys
ADDRESS, KEY = sys.argv[1:]
errors = [ValueError("a typo in the configuration")] * 2

def fail():
    if errors:
        raise errors.pop()

async def change_three_times(put):
    async with Client(ADDRESS) as client:
        async with client.mirror(KEY, on_change=lambda _: put(1) or fail()):
            for value in "123":
                await client.set(KEY, value)
                await calls.get()
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", FAILING_CALLBACKS)
def test_exceptions_in_the_on_change_callback_are_printed_by_default(
    address: str, kind: str
) -> None:
    program = [sys.executable, "-c", PRELUDE + FAILING_CALLBACKS[kind], address, kind]
    ran = subprocess.run(program, capture_output=True, text=True, timeout=60)
    assert ran.returncode == 0, ran.stderr
    assert ran.stderr.count("ValueError: a typo in the configuration") == 2


def test_fatal_error_is_logged_and_then_raised_when_the_mirror_is_read() -> None:
    world = World(A)
    page = FakeResponse(200, {"index": 5, "keys": [], "more": False})
    world[A].script.extend([HEAD, page])
    world[A].otherwise = FakeResponse(403, {"error": "not allowed"})
    mirror = world.result_of(world.client.mirror("p/").__aenter__())
    with capturedLogs() as events:
        world[A].open[0].say("lost")
        world.pass_time(1)
    [event] = (event for event in events if "log_failure" in event)
    assert event["log_failure"].check(Refused)
    with pytest.raises(Refused):
        len(mirror)


def test_on_change_callback_can_safely_call_sys_exit_or_read_a_closed_mirror(
    address: str, monkeypatch: Any
) -> None:
    reported: list[type] = []
    monkeypatch.setattr("threading.excepthook", lambda e: reported.append(e.exc_type))
    threads: Queue[Thread] = Queue()
    block_has_ended = Event()

    def on_change(keys: Any) -> None:
        value = keys["q"]
        threads.put(current_thread())
        if value == "exit":
            sys.exit()
        block_has_ended.wait(20)
        len(keys)

    with blocking.Client(address) as client, client.mirror("q", on_change=on_change):
        for value in ("exit", "wait"):
            client.set("q", value)
            thread = threads.get(timeout=20)
    block_has_ended.set()
    thread.join(20)
    assert (reported, thread.is_alive()) == ([SystemExit], False)


def test_cancelled_error_in_the_on_change_callback_does_not_stop_the_mirror(
    address: str,
) -> None:
    async def main() -> None:
        reported = asyncio.Queue()
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: reported.put_nowait(context))

        async def restart_worker(_: Any) -> None:
            worker = asyncio.create_task(asyncio.Event().wait())
            worker.cancel()
            await worker

        async with (
            asyncio.timeout(30),
            aio.Client(address) as client,
            client.mirror("r", on_change=restart_worker),
        ):
            for value in "12":
                await client.set("r", value)
                error = (await reported.get())["exception"]
                assert isinstance(error, asyncio.CancelledError)

    asyncio.run(main())


def test_configuration_recipe_works_with_an_empty_store(address: str) -> None:
    applied = asyncio.Queue()

    async def main() -> None:
        async with asyncio.timeout(30), aio.Client(address) as client:

            async def run() -> None:
                assert await applied.get() == {}
                await RECIPES.change(client, lambda config: config | {"size": 1})
                assert await applied.get() == {"size": 1}
                await client.delete("config/app")
                assert await applied.get() == {}

            await RECIPES.configuration(client, run, applied.put_nowait)

    asyncio.run(main())


@pytest.mark.slow
def test_concurrent_updates_do_not_lose_increments(address: str) -> None:
    """Each update function is called in the thread that passed it."""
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


def test_from_env_reads_the_endpoints_from_the_environment(
    address: str, monkeypatch: Any
) -> None:
    """Every client has this method, and it accepts the client's other arguments."""
    monkeypatch.setenv("HRAFTD_ENDPOINTS", f"{address}, 127.0.0.1:1")
    monkeypatch.setenv("HRAFTD_USER", "")
    with blocking.Client.from_env(timeout="5s", level="linearizable") as client:
        client.set("env", "1")
        assert client.get("env").value == "1"
    monkeypatch.setenv("HRAFTD_ENDPOINTS", "nonsense")
    for kind in (Client, aio.Client, blocking.Client):
        with pytest.raises(ValueError, match="host:port"):
            kind.from_env()


def test_from_env_accepts_hraftd_endpoint_and_logs_misspelled_variables(
    address: str, monkeypatch: Any, caplog: Any
) -> None:
    monkeypatch.setenv("HRAFTD_ENDPOINT", address)
    monkeypatch.setenv("HRAFTD_USERNAME", "app")
    with blocking.Client.from_env(wait_for_nodes=False) as client:
        assert client.leader().id == "node0"
    assert "HRAFTD_USERNAME is ignored; did you mean HRAFTD_USER" in caplog.text


def test_from_env_takes_the_default_read_level_from_the_environment(
    monkeypatch: Any,
) -> None:
    monkeypatch.setenv("HRAFTD_LEVEL", "lease")
    for given, level in (({}, "lease"), ({"level": "none"}, "none")):
        client = Client.from_env(reactor=World(A).clock, **given)
        assert client._session.level_of(None) == level


def test_durations_may_be_numbers_or_strings_with_units() -> None:
    world = World(A)
    world[A].otherwise = done(5)
    world.result_of(world.client.set("a", "1", ttl="30m", timeout="500ms"))
    assert world.asked[0].target == "/key/a?ttl=1800"
    for wrong, error in (("soon", ValueError), ("0s", ValueError), ([], TypeError)):
        with pytest.raises(error):
            world.client.set("a", "1", ttl=wrong)
        with pytest.raises(error):
            world.client.get("a", timeout=wrong)


def test_client_logs_each_node_failure_and_recovery_once(caplog: Any) -> None:
    """Each node is logged once when it fails, and once when it recovers."""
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
        f"request to {A} failed",
        f"{B} is the leader",
        f"request to {B} failed",
        f"{A} is responding again",
        f"{A} is the leader",
    ]


@pytest.mark.medium
def test_blocking_watch_can_be_polled(address: str) -> None:
    with blocking.Client(address) as client:
        with client.watch("polled/") as watch:
            assert [watch.poll(0), watch.poll("10ms")] == [None, None]
            index = client.set("polled/a", "1")
            assert until(lambda: watch.poll(0)).index == index
            index = client.set("polled/a", "2")
            assert next(watch).index == index
            with pytest.raises(ValueError, match="timeout"):
                watch.poll(-1)
        with pytest.raises(Closed):
            watch.poll(5)
