"""Many calls at once share a limited number of connections."""

import asyncio
import gc
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred, gatherResults

from hraftd.client import Closed, Unavailable, aio, blocking
from hraftd.client.failover.rounds import Round
from hraftd.client.messages.request import RequestKind
from hraftd.client.threaded.background import Background
from hraftd.client.transport.connection_limit import (
    MAX_CONNECTING,
    MAX_IN_FLIGHT,
    ConnectionLimit,
    Lane,
    Ticket,
)
from hraftd.client.transport.suspects import Suspect
from tests.client import (
    HEAD_TIMEOUT,
    LOST,
    RENEWED,
    SILENT,
    A,
    B,
    World,
    done,
    found,
    led_by,
)
from tests.client.listeners import DEADLINE, Listener, answer, listener, read_head

if TYPE_CHECKING:
    from socket import socket

__all__ = ["listener"]

CROWD = 10 * MAX_IN_FLIGHT

both_transports = pytest.mark.usefixtures("both_transports")


def writes(world: World, count: int = CROWD) -> Deferred[list[int]]:
    calls = [world.client.set(str(number), "v") for number in range(count)]
    return gatherResults(calls, consumeErrors=True)


def occupy(world: World) -> list[Deferred[Any]]:
    """Fill all connections to A with calls that never end."""
    calls = [world.client.status(A, timeout=1000) for _ in range(MAX_IN_FLIGHT)]
    world.pass_time()
    return [call.addErrback(lambda _: None) for call in calls]


@pytest.mark.medium
@both_transports
def test_crowd_is_served_in_order_on_a_limited_number_of_connections() -> None:
    world = World(A)
    world[A].otherwise = done(1)
    assert world.result_of(writes(world)) == [1] * CROWD
    assert len(world[A].connections) == MAX_IN_FLIGHT
    for position, asked in enumerate(world.asked):
        assert abs(int(asked.target.removeprefix("/key/")) - position) < MAX_IN_FLIGHT


@pytest.mark.medium
@both_transports
@pytest.mark.parametrize("reaction", [SILENT, led_by(B)], ids=["hung", "follower"])
def test_queued_calls_learn_from_the_calls_ahead_of_them(reaction: Any) -> None:
    world = World(A, B)
    world[A].otherwise, world[B].otherwise = reaction, done(1)
    # The whole crowd waits for only one timeout.
    assert world.result_of(writes(world), 1.5 * HEAD_TIMEOUT) == [1] * CROWD
    assert len(world[A].asked) <= MAX_IN_FLIGHT


@pytest.mark.medium
def test_crowd_takes_turns_on_open_connections_while_few_new_ones_are_opened(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(World, "transport", "sockets")
    world = World(A)
    world[A].otherwise = done(1)
    world.result_of(world.client.set("k", "v"))
    # From now on, opening a connection takes forever.
    transport = world.client._session.connections._sockets
    openings: list[Deferred[Any]] = []

    async def connect(*_: object) -> None:
        openings.append(Deferred())
        await openings[-1]

    monkeypatch.setattr(transport, "_connect", connect)
    calls = [world.client.set("k", "v") for _ in range(MAX_IN_FLIGHT)]
    world.pass_time(0.5)
    assert len(openings) == MAX_CONNECTING
    # The first write, and every call that is not stuck opening a connection.
    assert len(world[A].asked) == 1 + MAX_IN_FLIGHT - MAX_CONNECTING
    for call in calls:
        call.addErrback(lambda _: None).cancel()


@pytest.mark.medium
@both_transports
def test_retry_does_not_wait_for_the_whole_queue_again() -> None:
    world = World(A, B)
    world[A].otherwise = SILENT
    world[B].script.extend([SILENT] * MAX_IN_FLIGHT)
    world[B].otherwise = done(1)
    writing = world.client.set("k", "v")
    others = [world.client.status(B) for _ in range(CROWD)]
    world.pass_time()
    world[A].open[0].say(LOST)
    world.pass_time()
    world[B].open[0].say(done(1))
    world.result_of(writing)
    assert world[B].asked[MAX_IN_FLIGHT].method == "PUT"
    for other in others:
        other.addErrback(lambda _: None).cancel()


@both_transports
def test_write_that_times_out_in_the_queue_has_certainly_failed() -> None:
    world = World(A)
    occupy(world)
    with pytest.raises(Unavailable, match=r"timed out: .* connections were busy"):
        world.result_of(world.client.set("k", "v", timeout=2), 2)
    assert len(world.asked) == MAX_IN_FLIGHT


@pytest.mark.medium
@both_transports
def test_call_leaves_a_queue_that_stands_still_for_another_node() -> None:
    world = World(A, B)
    occupy(world)
    world[B].otherwise = done(1)
    assert world.result_of(world.client.set("k", "v")) == 1


@pytest.mark.medium
@both_transports
def test_cancelled_calls_give_up_their_places() -> None:
    world = World(A)
    calls = occupy(world) + occupy(world)
    for call in calls:
        call.cancel()
    world[A].otherwise = done(1)
    world.result_of(writes(world, MAX_IN_FLIGHT), 0.01)
    assert len(world.asked) == 2 * MAX_IN_FLIGHT


@both_transports
def test_renewals_and_releases_do_not_wait_behind_ordinary_calls() -> None:
    world = World(A)
    world[A].otherwise = lambda asked: SILENT if asked.method == "GET" else RENEWED
    presence = world.result_of(world.client.present("k", "v", 3).__aenter__())
    occupy(world)
    # The key is renewed every third of its TTL, so twice before it is released.
    world.pass_time(2.5)
    world.result_of(presence.__aexit__(None), 0.01)
    methods = [one.method for one in world.asked if one.method != "GET"]
    assert methods == ["POST"] * 4


def test_queues_of_nodes_that_are_no_longer_used_are_dropped() -> None:
    limit = ConnectionLimit()
    busy = limit.queue("busy:1", Lane.ORDINARY, len)
    busy.enter(Ticket(), is_retry=False)
    for port in range(100):
        limit.queue(f"idle:{port}", Lane.ORDINARY, len)
    # The busy queue, and the newest one.
    assert len(limit._queues) == 2
    assert limit.queue("busy:1", Lane.ORDINARY, len) is busy


def accept_all(listener: Listener) -> list[socket]:
    """Wait until the client has a request on each of its connections."""
    connections = [listener.accept() for _ in range(MAX_IN_FLIGHT)]
    for connection in connections:
        read_head(connection)
    return connections


def read_in_crowd(kind: str, client: Any, address: str, count: int) -> list[Any]:
    """Make calls at the same time, and return their results or errors."""
    if kind == "blocking":
        with ThreadPoolExecutor(count) as threads:
            calls = [threads.submit(client.status, address) for _ in range(count)]
            return [call.exception() or call.result() for call in calls]

    async def main() -> list[Any]:
        calls = (client.status(address) for _ in range(count))
        return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run(main())


def new_client(kind: str, address: str) -> Any:
    module = blocking if kind == "blocking" else aio
    return module.Client(address, timeout=4 * DEADLINE)


def close(client: Any) -> None:
    if asyncio.iscoroutine(closing := client.close()):
        asyncio.run(closing)


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["blocking", "aio"])
def test_threads_and_tasks_wait_for_a_connection(kind: str, listener: Listener) -> None:
    """The node accepts no further connections, so all other calls must reuse one."""
    client = new_client(kind, listener.address)
    count = 2 * MAX_IN_FLIGHT
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        stack.callback(close, client)
        crowd = threads.submit(read_in_crowd, kind, client, listener.address, count)
        first, *others = accept_all(listener)
        first.sendall(done(1).encode())
        for _ in range(count - MAX_IN_FLIGHT):
            answer(first, done(1))
        for connection in others:
            connection.sendall(done(1).encode())
        assert crowd.result(DEADLINE) == [{"index": 1}] * count


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["blocking", "aio"])
def test_closing_the_client_ends_the_queued_calls(
    kind: str, listener: Listener
) -> None:
    client = new_client(kind, listener.address)
    count = 2 * MAX_IN_FLIGHT
    with ThreadPoolExecutor() as threads:
        crowd = threads.submit(read_in_crowd, kind, client, listener.address, count)
        try:
            accept_all(listener)
        finally:
            close(client)
        assert {type(error) for error in crowd.result(DEADLINE)} == {Closed}


def test_queued_call_that_a_child_process_inherits_is_not_sent() -> None:
    """Under gevent, a fork copies the greenlets that wait for a connection."""
    client = blocking.Client()
    thread = Background()
    thread._process = os.getpid() + 1
    waiter = client._waiter_class(thread, client._twisted()._session)
    ticket = Ticket()
    ticket.is_admitted = True
    with pytest.raises(RuntimeError, match="parent process"):
        waiter.wait_for_admission(ticket, 1).send(None)


@pytest.mark.medium
@pytest.mark.skipif(os.name == "nt", reason="the background thread makes all calls")
def test_abandoned_event_loop_does_not_hold_up_another(listener: Listener) -> None:
    client = new_client("aio", listener.address)
    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda *_: None)
    tasks = [loop.create_task(client.status(listener.address)) for _ in range(CROWD)]
    loop.run_until_complete(loop.run_in_executor(None, accept_all, listener))
    loop.close()
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        stack.callback(close, client)
        reading = threads.submit(asyncio.run, client.get("k"))
        answer(listener.accept(), found("k", "v", 1))
        assert reading.result(DEADLINE).value == "v"
    # The tasks leave their queue now, which must not try to wake the closed loop.
    tasks.clear()
    gc.collect()


def test_admitted_call_does_not_queue_again_for_a_node_that_it_would_skip() -> None:
    """A crowd of such calls would pass the connections around without using them."""
    endpoints = World(A, B).client._session.endpoints
    round_ = Round(endpoints, RequestKind.LOCAL, lambda: 0.0)
    assert round_.next_target() == (A, False)
    round_.has_response = True
    endpoints.suspects.add(B, Suspect("timed out", True))
    endpoints.suspects.add(A, Suspect("refused", False))
    assert round_.route() == [B, A]
    assert round_.reconsider() == (A, False)


def test_call_that_turns_to_a_better_node_can_still_try_its_first_choice() -> None:
    endpoints = World(A, B).client._session.endpoints
    round_ = Round(endpoints, RequestKind.LOCAL, lambda: 0.0)
    assert round_.next_target() == (A, False)
    endpoints.suspects.add(A, Suspect("refused", False))
    assert round_.reconsider() is None
    assert list(iter(round_.next_target, None)) == [(B, False), (A, False)]


@pytest.mark.parametrize("has_recovered", [True, False])
def test_queued_call_skips_a_hung_node_once_its_first_choice_is_back(
    has_recovered: bool,
) -> None:
    """Otherwise a crowd would wait for that node, a few calls at a time."""
    endpoints = World(A, B).client._session.endpoints
    round_ = Round(endpoints, RequestKind.LOCAL, lambda: 0.0)
    for address in A, B:
        assert round_.next_target() == (address, False)
        endpoints.suspects.add(address, Suspect())
    if has_recovered:
        endpoints.record_success(A)
    assert round_.reconsider() == (None if has_recovered else (B, False))
