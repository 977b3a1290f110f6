"""Programs that use locks while nodes and processes fail."""

import asyncio
import signal
import sys
from threading import Event, Timer
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.client import LockLost, OutcomeUnknown, Unavailable, aio
from hraftd.client.blocking import Client
from hraftd.client.locking import lock_queue
from tests.client.concurrency import in_thread, run
from tests.faults.cluster import FaultyCluster
from tests.faults.wires import Refused
from tests.tools.nodes import ProcessCluster, leader_among
from tests.tools.processes import Program, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.tools.nodes import NodeProcess

no_signals = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows has no such signals"
)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    """Run a single-node cluster."""
    processes = ProcessCluster(tmp_path)
    try:
        yield processes.start("node0", options=["--inmem"])
    finally:
        processes.end()


@pytest.mark.medium
@pytest.mark.skipif(sys.platform != "linux", reason="needs this clock")
def test_holder_notices_lock_loss_after_the_machine_was_suspended(address: str) -> None:
    """The client's clock keeps counting during a suspend."""
    program = f"""
import logging, time

clock_gettime, asleep = time.clock_gettime, 0
time.clock_gettime = lambda clock: (
    clock_gettime(clock) + (asleep if clock == time.CLOCK_BOOTTIME else 0)
)
from hraftd.client import LockLost
from hraftd.client.blocking import Client

logging.basicConfig(format="%(name)s: %(message)s")
with Client("{address}") as client:
    try:
        with client.lock("sleepy", 60) as lock:
            lock.check()
            asleep = 3600
            print(lock.is_held)
            print(lock.lost())
    except LockLost:
        print("lost")
"""
    why = "it was not renewed in time, and may have expired"
    printed, logged = run(program)
    assert printed == f"False\nthe lock 'sleepy' is not held: {why}\nlost\n"
    assert logged == f"hraftd.client: the lock 'sleepy' was lost: {why}\n"


@pytest.mark.medium
@no_signals
@pytest.mark.timeout(method="thread")  # The test needs the alarm for itself.
def test_interrupted_release_still_frees_the_lock(node: NodeProcess) -> None:
    """The next program does not have to wait for the TTL to expire."""

    def interrupt(*_: object) -> None:
        raise InterruptedError

    async def release_in_time() -> None:
        async with aio.Client(node.http) as client:
            lock = await client.lock("job", 600).__aenter__()
            with node.suspended(), pytest.raises(TimeoutError):
                async with asyncio.timeout(0.3):
                    await lock.__aexit__(None, None, None)

    with Client(node.http) as client:
        lock = client.lock("job", 600).__enter__()
        before = signal.signal(signal.SIGALRM, interrupt)
        signal.setitimer(signal.ITIMER_REAL, 0.3)
        with node.suspended(), pytest.raises(InterruptedError):
            lock.__exit__(None, None, None)
        signal.signal(signal.SIGALRM, before)
        with client.lock("job", 600, wait=20):
            pass
        asyncio.run(release_in_time())
        with client.lock("job", 600, wait=20):
            pass


@no_signals
@pytest.mark.slow
@pytest.mark.parametrize(
    "waits",
    [
        "async with client.lock('taken', 60): pass",
        "async with client.watch() as changes: await anext(changes)",
        "await anext(client.watch(after=0))",
        "await anext(client.election('taken', '', 60).observe().__aiter__())",
        "await (await client.lock('mine', 60).__aenter__()).lost()",
    ],
)
def test_twisted_program_exits_quietly_on_ctrl_c_during_any_wait(
    address: str, tmp_path: Path, waits: str
) -> None:
    program = f"""
import sys
from twisted.internet import defer, task
from twisted.python import log
from hraftd.client import Client

log.startLogging(sys.stderr)

async def main(reactor):
    async with Client("{address}") as client:
        reactor.callLater(0.5, print, "waits", flush=True)
        {waits}
        await defer.Deferred()

task.react(lambda reactor: defer.ensureDeferred(main(reactor)))
"""
    waiting = Program(tmp_path, line=[sys.executable, "-c", program])
    with Client(address) as client, client.lock("taken", 60):
        waiting.launch()
        until(lambda: "waits" in waiting.log or not waiting.is_running)
        waiting.send(signal.SIGINT)
        waiting.ended()
    for complaint in ("Traceback", "already executing", "Unhandled", "never awaited"):
        assert complaint not in waiting.log, waiting.log


@pytest.mark.slow
def test_waiter_acquires_the_lock_even_if_the_node_it_uses_is_partitioned(
    tmp_path: Path,
) -> None:
    """A watch also resumes on another node."""
    cluster = FaultyCluster(tmp_path, seed=1)
    try:
        nodes = cluster.cluster(3)
        leader = leader_among(nodes)
        others = [node for node in nodes if node is not leader]
        with Client([node.http for node in others]) as client:
            # The holder of this lock is already dead.
            client.set("job", "x dead", ttl=5)
        with Client([leader.http, *(node.http for node in others)]) as client:
            changes = client.watch("news").__enter__()
            standby, held = in_thread(client.lock("job", 6).__enter__)
            until(lambda: client.list("job/waiting/").items, "the standby waits")
            ways = [way for way in cluster.pairs() if leader.id in way]
            cluster.wires.set(ways, Refused())
            standby.join(30)
            held[0].check()
            held[0].__exit__(None, None, None)
            client.set("news", "1")
            watching, seen = in_thread(lambda: next(changes))
            watching.join(60)
            assert seen[0].value == "1"
    finally:
        cluster.end()


@pytest.mark.slow
def test_lock_wait_times_out_when_the_cluster_has_no_majority(
    trio: list[NodeProcess],
) -> None:
    with Client([node.http for node in trio], timeout=2) as client:
        client.set("a", "1", timeout=60)
        for node in trio[1:]:
            node.kill()
        for wait in (0, 3):
            with pytest.raises((Unavailable, OutcomeUnknown)):
                client.lock("job", 15, wait=wait).__enter__()


@pytest.mark.medium
def test_releasing_a_lock_wakes_only_the_next_waiter(
    node: NodeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """
    Waiters get the lock in order, and each handover takes only a few requests, however
    many are waiting.
    """
    many, ttl = 64, 3600
    order: list[int] = []
    # Renewals of queue entries would add to the requests.
    monkeypatch.setattr(lock_queue, "LONGEST_PAUSE", ttl)

    def requests() -> int:
        lines = node.ask("GET", "/metrics").body.decode().splitlines()
        counts = (line for line in lines if "http_requests_total{" in line)
        return sum(int(float(line.rpartition(" ")[2])) for line in counts)

    async def main() -> None:
        async with aio.Client(node.http) as client:

            async def take(number: int) -> None:
                async with client.lock("job", ttl):
                    order.append(number)

            waiting = []
            async with client.lock("job", ttl), client.watch("job/waiting/") as queue:
                # Waiters that arrive at the same time have no defined order.
                for number in range(many):
                    waiting.append(asyncio.create_task(take(number)))
                    await anext(queue)
                before = requests()
            await asyncio.gather(*waiting)
            assert requests() - before < 8 * many
            assert order == list(range(many))
            assert (await client.list("job")).items == ()

    asyncio.run(main())


def test_local_lock_operations_do_not_block_the_event_loop(address: str) -> None:
    """Calls that need no response do not wait for the client's busy thread."""

    async def main() -> None:
        async with aio.Client(address) as client, client.lock("quick", 15) as lock:
            done = Event()
            was_done: list[Any] = []
            client._background.begin(lambda: done.wait(10), was_done.append)
            lock.check()
            assert lock.is_held
            assert lock.token
            client.watch()
            client.lock("other", 15)
            client.election("other", "one", 15)
            client.present("other", "one", 15)
            client.items()
            done.set()
            while not was_done:
                await asyncio.sleep(0)
            assert was_done == [True]

    asyncio.run(main())


@pytest.mark.medium
def test_key_registered_with_present_exists_only_inside_the_with_block(
    node: NodeProcess, tmp_path: Path
) -> None:
    """The key is restored if another client overwrites or deletes it."""
    program = f"""
from hraftd.client.blocking import Client

with Client("{node.http}") as client, client.present("servers/a", "10.0.0.1:80", 2):
    print("there", flush=True)
    input()
"""
    server = Program(tmp_path / "server", line=[sys.executable, "-c", program])
    with Client(node.http) as client:
        server.launch()
        until(lambda: not server.is_running)
        assert "EOFError" in server.log
        assert client.get("servers/a") is None
        with client.present("servers/a", "old", 2):
            with client.present("servers/a", "new", 2):
                assert client.get("servers/a").value == "new"
            until(lambda: client.get("servers/a"), "the old one is back", 5)
            assert client.get("servers/a").value == "old"
            client.delete("servers/a")
            until(lambda: client.get("servers/a"), "it is back", 5)
        assert client.get("servers/a") is None


@pytest.mark.medium
def test_function_decorated_with_exclusive_never_runs_concurrently(
    address: str,
) -> None:
    """Other callers skip it or wait. The same holds for a coroutine function."""
    client = Client(address)
    begun, go_on = Event(), Event()

    @client.exclusive("locks/report", 15, wait=0)
    def report(number: int) -> int:
        begun.set()
        assert go_on.wait(10)
        return number

    first, result = in_thread(lambda: report(1))
    assert begun.wait(10)
    assert report(2) is None
    Timer(0.2, go_on.set).start()
    assert client.exclusive("locks/report", 15)(lambda: 3)() == 3
    first.join(10)
    assert result == [1]
    assert report.__name__ == "report"
    with pytest.raises(ValueError, match="at least 1 s"):
        client.exclusive("locks/report", 0.5)

    async def main() -> None:
        async with aio.Client(address) as other:

            @other.exclusive("locks/report", 15, wait=0)
            async def report(number: int) -> int:
                if number:
                    assert await report(number - 1) is None
                return number

            assert await report(1) == 1

            @other.exclusive("locks/report", 3)
            async def endless() -> None:
                await other.delete("locks/report")
                await asyncio.Event().wait()

            with pytest.raises(LockLost):
                await endless()

    asyncio.run(main())
    with pytest.raises(TypeError, match="coroutine function"):
        client.exclusive("locks/report", 15)(main)
    client.close()
