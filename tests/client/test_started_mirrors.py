"""Long-lived mirrors: repeated starts, program exit and forks."""

import asyncio
import gc
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from queue import Queue
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import gatherResults

from hraftd.client import Closed, NotAllowed, Unavailable, aio, blocking
from tests.client import HEAD, A, FakeResponse, World
from tests.client.concurrency import forks, in_child
from tests.client.examples import run
from tests.client.scripts import OUTAGES, page, serve_one_key
from tests.tools.nodes import NodeProcess
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture
def client(address: str) -> Iterator[blocking.Client]:
    with blocking.Client(address) as client:
        client.set("k", "1")
        yield client


@pytest.mark.medium
def test_mirror_keeps_updating_if_the_program_keeps_no_reference_to_the_client(
    client: blocking.Client, address: str
) -> None:
    mirror = blocking.Client(address).mirror("k").start()
    gc.collect()
    client.set("k", "2")
    until(lambda: mirror["k"] == "2")
    mirror.close()
    mirror.close()
    for use in (mirror.items, mirror.start):
        with pytest.raises(Closed):
            use()


def test_several_threads_can_start_the_same_mirror_concurrently(
    client: blocking.Client,
) -> None:
    seen: Queue[str] = Queue()
    mirror = client.mirror("k", on_change=lambda keys: seen.put(keys["k"]))
    with ThreadPoolExecutor(4) as pool:
        starts = [pool.submit(mirror.start) for _ in range(4)]
    assert all(start.result() is mirror for start in starts)
    for value in "23":
        client.set("k", value)
        assert seen.get(timeout=DEADLINE) == value


def test_starting_a_twisted_mirror_can_be_retried_and_opens_only_one_watch() -> None:
    world = World(A)
    world[A].otherwise = "lost"
    mirror = world.client.mirror("k")
    with pytest.raises(Unavailable):
        world.result_of(mirror.start(), 60)
    failed_requests = len(world.asked)
    world[A].script.extend([HEAD, page("1")])
    first, second = world.result_of(gatherResults([mirror.start(), mirror.start()]))
    assert first is second is mirror
    assert mirror == {"k": "1"}
    assert len(world.asked) == failed_requests + 2
    mirror.close()
    with pytest.raises(Closed):
        world.result_of(mirror.start())


def test_pending_start_fails_when_the_mirror_is_closed() -> None:
    world = World(A)
    world[A].otherwise = "lost"
    mirror = world.client.mirror("k")
    starting = mirror.start()
    mirror.close()
    with pytest.raises(Closed):
        world.result_of(starting)


def test_asyncio_mirror_can_be_reused_on_another_event_loop(
    client: blocking.Client, address: str
) -> None:
    seen: asyncio.Queue[str] = asyncio.Queue()
    mirror = aio.Client(address).mirror(
        "k", on_change=lambda keys: seen.put_nowait(keys["k"])
    )
    assert asyncio.run(mirror.start()) is mirror
    client.set("k", "2")
    until(lambda: mirror["k"] == "2")

    async def main() -> None:
        await asyncio.gather(mirror.start(), mirror.start())
        client.set("k", "3")
        assert await asyncio.wait_for(seen.get(), DEADLINE) == "3"
        await mirror.close()

    asyncio.run(main())
    with pytest.raises(Closed):
        len(mirror)


@pytest.mark.medium
@forks
@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_a_mirror_continues_in_both_processes_after_a_fork(
    client: blocking.Client, address: str, kind: str
) -> None:
    if kind == "blocking":
        mirror: Any = client.mirror("k").start()
    else:
        mirror = asyncio.run(aio.Client(address).mirror("k").start())

    def child() -> list[str]:
        client.set("k", "2")
        with ThreadPoolExecutor(3) as pool:
            first_reads = list(pool.map(mirror.get, "kkk"))
        client.set("k", "3")
        until(lambda: mirror["k"] == "3")
        client.close()
        return first_reads

    assert in_child(child) == repr(["2"] * 3)
    client.set("k", "4")
    until(lambda: mirror["k"] == "4")
    if kind == "asyncio":
        asyncio.run(mirror.close())


@forks
def test_forked_child_calls_on_change_for_changes_made_before_its_mirror_restarts(
    client: blocking.Client,
) -> None:
    parent, changed = os.getpid(), threading.Event()
    mirror = client.mirror(
        "k", on_change=lambda _: os.getpid() == parent or changed.set()
    ).start()

    def child() -> bool:
        client.set("k", "2")
        mirror.start()
        return changed.wait(DEADLINE)

    assert in_child(child) == "True"


@pytest.mark.medium
@forks
def test_unstarted_or_closed_mirror_stays_that_way_after_a_fork(
    client: blocking.Client,
) -> None:
    new, closed = client.mirror("k"), client.mirror("k").start()
    closed.close()
    assert "has not been started" in in_child(new.items)
    assert in_child(closed.items).startswith("Closed(")


@forks
def test_twisted_mirror_raises_a_clear_error_after_a_fork() -> None:
    world = World(A)
    world[A].script.extend([HEAD, page("1")])
    mirror = world.result_of(world.client.mirror("k").start())
    assert "not updated after a fork" in in_child(mirror.items)


@pytest.mark.medium
def test_mirror_in_a_forked_child_serves_the_inherited_keys_during_an_outage() -> None:
    world = World(A)
    world[A].script.extend([HEAD, page("1")])
    world[A].otherwise = "lost"
    parent = world.result_of(world.client.mirror("k").start())
    child = world.client.mirror("k")
    child._inherit(parent)
    world.result_of(child.start(), 2)
    world.pass_time(25)
    assert child == {"k": "1"}
    world[A].script.extend([HEAD, page("2")])
    world.pass_time(5)
    assert child == {"k": "2"}


@pytest.mark.medium
@pytest.mark.parametrize("outage", OUTAGES)
def test_optional_mirror_starts_empty_and_fills_after_the_outage(
    outage: str, caplog: pytest.LogCaptureFixture
) -> None:
    world, seen = World(A, timeout=2), []
    world[A].otherwise = OUTAGES[outage]
    mirror = world.client.mirror(
        "k", on_change=lambda keys: seen.append(dict(keys)), required=False
    )
    world.result_of(mirror.start(), 2.1)
    assert "the mirror of 'k' is empty" in caplog.text
    world.pass_time(25)
    assert (mirror, mirror.is_current, seen) == ({}, False, [])
    world[A].otherwise = serve_one_key
    world.until(lambda: mirror.is_current, 10)
    assert seen == [mirror] == [{"k": "1"}]


def test_optional_mirror_starts_full_if_the_cluster_is_available() -> None:
    world, seen = World(A), []
    world[A].otherwise = serve_one_key
    mirror = world.client.mirror("k", on_change=seen.append, required=False)
    world.result_of(mirror.start())
    assert (mirror, mirror.is_current, seen) == ({"k": "1"}, True, [])


def test_optional_mirror_starts_in_time_if_an_outage_interrupts_its_listing() -> None:
    """The changes between the two pages never arrive."""
    world = World(A, timeout=2)
    first = FakeResponse(200, page("1").content | {"more": True})
    second = FakeResponse(200, {"index": 7, "keys": [], "more": False})
    world[A].script.extend([HEAD, first, second])
    mirror = world.client.mirror("k", required=False)
    assert world.result_of(mirror.start(), 2.1) == {}


def test_optional_mirror_does_not_hide_a_refusal() -> None:
    world = World(A)
    world[A].otherwise = FakeResponse(403, {"error": "no", "code": "not_allowed"})
    with pytest.raises(NotAllowed):
        world.result_of(world.client.mirror("k", required=False).start())


@pytest.mark.medium
def test_empty_mirror_outlasts_a_proxy_without_nodes() -> None:
    world = World(A, wait_for_nodes=False)
    del world.network.sites[A]
    mirror = world.result_of(world.client.mirror("k", required=False).start(), 1)
    world.pass_time(5)
    world.network.sites[A] = world[A]
    world[A].otherwise = FakeResponse(404, b"no such backend")
    world.pass_time(20)
    assert mirror == {}
    world[A].otherwise = serve_one_key
    world.until(lambda: mirror == {"k": "1"}, 10)


@pytest.mark.slow
def test_optional_mirrors_without_a_reactor_fill_when_a_node_starts(
    tmp_path: Path,
) -> None:
    node = NodeProcess(tmp_path, "node0", options=["--inmem"])
    seen: Queue[dict[str, str]] = Queue()
    options = {"on_change": lambda keys: seen.put(dict(keys)), "required": False}

    async def main(client: blocking.Client) -> None:
        async with (
            aio.Client(node.http, wait_for_nodes=False) as other,
            other.mirror("k", **options) as second,
        ):
            first = client.mirror("k", **options).start()
            assert first == second == {}
            assert not first.is_current
            assert not second.is_current
            until(node.start().leads, "it leads")
            client.set("k", "1")
            for _ in (first, second):
                assert await asyncio.to_thread(seen.get, timeout=DEADLINE) == {"k": "1"}

    try:
        with blocking.Client(node.http, wait_for_nodes=False) as client:
            asyncio.run(main(client))
    finally:
        node.kill()


#: Programs that exit while a mirror is running.
NEVER_CLOSED = {
    "blocking": """
from hraftd.client.blocking import Client
mirror = Client(ADDRESS).mirror("k", on_change=len).start()
""",
    "asyncio": """
import asyncio
from hraftd.client.aio import Client
mirror = asyncio.run(Client(ADDRESS).mirror("k", on_change=len).start())
""",
    "asyncio with a loop that stays open": """
import asyncio
from hraftd.client.aio import Client
start = Client(ADDRESS).mirror("k", on_change=len).start()
mirror = asyncio.new_event_loop().run_until_complete(start)
""",
    "twisted": """
from twisted.internet import reactor
from hraftd.client import Client
mirror = Client(ADDRESS).mirror("k", on_change=len)
mirror.start().addCallback(lambda _: reactor.stop())
reactor.run()
""",
}


@pytest.mark.slow
@pytest.mark.usefixtures("client")
@pytest.mark.parametrize("kind", NEVER_CLOSED)
def test_a_program_exits_quietly_with_a_running_mirror(address: str, kind: str) -> None:
    program = f"ADDRESS = {address!r}{NEVER_CLOSED[kind]}print(mirror['k'])"
    assert run(program) == "1\n"


def test_blocking_mirror_waits_for_a_write(client: blocking.Client) -> None:
    with client.mirror("k") as mirror:
        index = client.set("k", "2")
        mirror.wait_for(index)
        assert mirror["k"] == "2"
        with pytest.raises(Unavailable, match="timed out"):
            mirror.wait_for(index + 1000, timeout=0.01)


def test_asyncio_mirror_waits_for_a_write(address: str) -> None:
    async def main() -> None:
        async with aio.Client(address) as client, client.mirror("k") as mirror:
            index = await client.set("k", "3")
            await mirror.wait_for(index)
            assert mirror["k"] == "3"
            with pytest.raises(Unavailable, match="timed out"):
                await mirror.wait_for(index + 1000, timeout=0.01)

    asyncio.run(main())
