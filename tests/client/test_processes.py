"""The client against real nodes whose leader is killed."""

import asyncio
import sys
from itertools import count, islice
from threading import Event as Flag
from threading import Thread
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.threads import deferToThread

from hraftd.client import Client, Event, OutcomeUnknown, aio, blocking
from hraftd.client.threaded.background import background
from tests.tools.nodes import leader_among
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.slow


def becomes(condition: Callable[[], object]) -> Deferred[None]:
    """Let the reactor run until the condition holds."""
    return deferToThread(until, condition)


@pytest_twisted.ensureDeferred
async def test_writes_are_not_applied_twice_when_the_leader_is_killed(
    trio: list[NodeProcess], caplog: pytest.LogCaptureFixture
) -> None:
    """
    Many writers each set a key only if it is absent, while the leader is killed and
    restarted twice. A write that was applied twice would fail on its own key. So each
    write must succeed or have an unknown outcome, and each successful write must be
    stored at the index that was returned.
    """
    caplog.set_level("INFO", "hraftd.client")
    endpoints = [node.http for node in trio]
    told: dict[str, int | None] = {}
    stopping = False

    async with Client(endpoints, timeout="20s") as client:

        async def write(writer: int) -> None:
            number = 0
            while not stopping:
                key = f"w{writer}/{number}"
                number += 1
                try:
                    told[key] = await client.set(key, key, if_absent=True)
                except OutcomeUnknown:
                    told[key] = None

        async def wait_for_more(count: int) -> None:
            enough = len(told) + count
            await becomes(lambda: len(told) >= enough)

        writing = gatherResults(
            [Deferred.fromCoroutine(write(writer)) for writer in range(4)],
            consumeErrors=True,
        )
        for _ in range(2):
            await wait_for_more(100)
            leader = await deferToThread(leader_among, trio)
            leader.kill()
            await wait_for_more(100)
            await deferToThread(leader.start)
        # Not necessarily both times: a follower may be forwarding the client's writes.
        assert "failed, trying other nodes" in caplog.text
        await wait_for_more(50)
        stopping = True
        await writing
        found = {
            item.key: item.index
            async for item in client.items("w", level="linearizable")
        }
    assert len(told) > 400
    for key, index in told.items():
        if index is not None:
            assert found[key] == index
    unknown = [key for key, index in told.items() if index is None]
    assert len(unknown) < len(told) / 10


@pytest_twisted.ensureDeferred
async def test_a_watch_misses_nothing_when_its_node_is_killed(
    trio: list[NodeProcess],
) -> None:
    """
    The node that serves the watch is killed, and then the leader. Every change is
    delivered exactly once, in order.
    """
    seen: list[Event] = []

    async with Client([node.http for node in trio], timeout=20.0) as client:
        watch = client.watch("n/")

        async def follow() -> None:
            async for change in watch:
                seen.append(change)

        await watch.__aenter__()
        following = Deferred.fromCoroutine(follow())
        following.addErrback(lambda failure: failure.trap(CancelledError))
        made: list[tuple[int, str]] = []

        async def write(count: int) -> None:
            for _ in range(count):
                key = f"n/{len(made)}"
                made.append((await client.set(key, key), key))

        await write(20)
        # The nearest node serves the watch.
        trio[0].kill()
        await write(20)
        await deferToThread(trio[0].start)
        leader = await deferToThread(leader_among, trio)
        leader.kill()
        await write(20)
        await becomes(lambda: len(seen) >= len(made))
        following.cancel()
    assert [(event.index, event.key) for event in seen] == made


def test_mirrors_survive_failover_and_replacement_of_the_cluster(
    trio: list[NodeProcess], processes: ProcessCluster
) -> None:
    """
    If they follow a new cluster that replaces the old one, the mirrors hold only its
    keys, even though its index is higher than the last one that they saw.
    """
    options = {"endpoints": [node.http for node in trio], "follow_replacement": True}
    twisted = Client(**options, reactor=background().reactor)

    def exercise_mirrors(client: blocking.Client, mirrors: Sequence[Any]) -> None:
        def have(**expected: str) -> None:
            until(lambda: all(dict(one.items()) == expected for one in mirrors))

        client.set("a", "1")
        have(a="1")
        leader_among(trio).kill()
        index = client.set("b", "2")
        have(a="1", b="2")
        for node in trio:
            node.kill()
        # No client can reach the new cluster until its index has passed the old one.
        new = processes.start("new", options=["--hadv", trio[0].http])
        until(lambda: new.set(c="3").content.get("index", 0) > index)
        new.stop()
        new.http_port = trio[0].http_port
        new.start()
        have(c="3")

    async def main() -> None:
        with blocking.Client(**options) as client, client.mirror() as first:
            async with aio.Client(**options) as other, other.mirror() as second:
                third = background().wait(twisted.mirror().__aenter__)
                mirrors = (first, second, third)
                await asyncio.to_thread(exercise_mirrors, client, mirrors)
        background().wait(twisted.close)

    asyncio.run(main())


#: Runs a hraftd command whose nodes keep 12,000 changes instead of 65,536.
SHORT = """
import runpy, sys
from hraftd.common.tuning import DEFAULT_TUNING
object.__setattr__(DEFAULT_TUNING, "history_changes", 12_000)
sys.argv = sys.argv[1:]
runpy.run_path(sys.argv[0], run_name="__main__")
"""


def take_with_threads(address: str, size: int, after: int) -> list[Event]:
    with (
        blocking.Client(address) as client,
        client.watch("l/", after=after, resync=True) as changes,
    ):
        return list(islice(changes, size))


async def take(client: Any, size: int, after: int) -> list[Event]:
    async with client, client.watch("l/", after=after, resync=True) as changes:
        return [await anext(changes) for _ in range(size)]


def take_on_a_loop(address: str, *which: int) -> list[Event]:
    return asyncio.run(take(aio.Client(address), *which))


def take_with_twisted(address: str, *which: int) -> list[Event]:
    client = Client(address, reactor=background().reactor)
    return background().wait(lambda: take(client, *which))


@pytest.mark.parametrize("take", [take_with_threads, take_on_a_loop, take_with_twisted])
def test_a_resyncing_watch_catches_up_with_a_fast_writer(
    processes: ProcessCluster, take: Any
) -> None:
    """A watch that lists 50,000 keys catches up, although the history is short."""
    [node] = processes.cluster(1, prefix=[sys.executable, "-c", SHORT])
    is_over = Flag()
    with blocking.Client(node.http) as client:
        for first in range(0, 50_000, 5_000):
            client.set_all({f"l/{first + i:05}": "listed" for i in range(5_000)})
        index = client.set("l/now", "")

        def change() -> None:
            for number in count():
                client.set_all({f"l/{i:05}": str(number) for i in range(100)})
                if number >= 100 and is_over.is_set():
                    break

        changing = Thread(target=change)
        is_over.set()
        changing.start()
        changing.join()
        changes = take(node.http, 10_000, index)
        assert {change.kind for change in changes} == {"set"}

        is_over.clear()
        changing = Thread(target=change)
        changing.start()
        try:
            changes = take(node.http, 70_000, 1)
        finally:
            is_over.set()
            changing.join()
    resyncs = [change for change in changes if change.kind == "resync"]
    assert changes[0] in resyncs
    assert len(resyncs) == 1
