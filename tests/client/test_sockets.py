"""
Requests on real sockets, in the caller's thread or event loop.

The test itself plays the node, so it decides when each byte is sent.
"""

import asyncio
import errno
import os
import signal
import socket
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any
from unittest.mock import AsyncMock, Mock

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock

from hraftd.client import (
    Client,
    Closed,
    OutcomeUnknown,
    Refused,
    Unavailable,
    aio,
    blocking,
)
from hraftd.client.threaded.background import background
from hraftd.client.transport.sockets import MAX_BYTES_PER_WAIT, READ_BYTES, Connection
from tests.client import FakeResponse, done, found
from tests.client.listeners import DEADLINE, Listener, answer, listener, read_head

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["listener"]


#: More than the buffers of a loopback connection hold.
LARGE = 16 << 20

not_on_windows = pytest.mark.skipif(os.name == "nt", reason="needs POSIX")


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as executor:
        yield executor


class Caller:
    """Calls the methods of any of the three clients from another thread."""

    def __init__(self, kind: str, address: str, threads: ThreadPoolExecutor) -> None:
        self._kind = kind
        self._threads = threads
        twisted = partial(Client, reactor=background().reactor)
        clients = {"blocking": blocking.Client, "aio": aio.Client, "twisted": twisted}
        self.client = clients[kind](address, timeout=DEADLINE)

    def start(self, method: str, *args: Any, **kwargs: Any) -> Future[Any]:
        call = partial(getattr(self.client, method), *args, **kwargs)
        return self._threads.submit(self._run, call)

    def _run(self, call: Callable[[], Any]) -> Any:
        if self._kind == "aio":
            return asyncio.run(call())
        return background().wait(call) if self._kind == "twisted" else call()


@pytest.fixture(params=["blocking", "aio", "twisted"])
def caller(
    request: pytest.FixtureRequest, listener: Listener, threads: ThreadPoolExecutor
) -> Iterator[Caller]:
    caller = Caller(request.param, listener.address, threads)
    yield caller
    caller.start("close").result(DEADLINE)


def test_connection_is_reused_for_consecutive_requests(
    caller: Caller, listener: Listener
) -> None:
    """With asyncio, each of these requests runs on a new event loop."""
    reading = caller.start("get", "k")
    connection = listener.accept()
    assert f"\r\nHost: {listener.address}\r\n".encode() in read_head(connection)
    connection.sendall(found("k", "first", 1).encode())
    assert reading.result(DEADLINE).value == "first"
    reading = caller.start("get", "k")
    answer(connection, found("k", "second", 2))
    assert reading.result(DEADLINE).value == "second"
    caller.start("close").result(DEADLINE)
    assert connection.recv(1) == b""


@pytest.mark.medium
def test_large_bodies_are_sent_and_received_intact(
    caller: Caller, listener: Listener
) -> None:
    value = "0123456789abcdef" * (LARGE // 16)
    writing = caller.start("set", "k", value)
    connection = listener.accept()
    read_head(connection)
    with connection.makefile("rb") as body:
        is_intact = body.read(LARGE) == value.encode()
    assert is_intact
    connection.sendall(done(1).encode())
    assert writing.result(DEADLINE) == 1
    response = found("k", value, 1).encode()
    reading = caller.start("get", "k")
    read_head(connection)
    connection.sendall(response)
    is_intact = reading.result(DEADLINE).value == value
    assert is_intact


@pytest.mark.medium
@pytest.mark.skipif(os.name == "nt", reason="Windows buffers a send of any size")
def test_error_response_is_read_while_the_request_body_is_still_being_sent(
    caller: Caller, listener: Listener
) -> None:
    """The rest of that body must not precede the next request."""
    writing = caller.start("set", "k", "x" * LARGE)
    answer(listener.accept(), FakeResponse(413, {"error": "too large"}))
    assert isinstance(writing.exception(DEADLINE), Refused)
    # With an endpoint there is no retry, which would hide the mistake.
    reading = caller.start("status", listener.address)
    answer(listener.accept(), FakeResponse(200, {"a": 1}))
    assert reading.result(DEADLINE) == {"a": 1}


@not_on_windows
def test_restore_that_is_refused_during_its_upload_closes_its_connection(
    caller: Caller, listener: Listener
) -> None:
    """The backup is endless, so the response arrives while the upload is paused."""
    restoring = caller.start("restore", bytes)
    answer(listener.accept(), FakeResponse(200, {"role": "leader"}))
    connection = listener.accept()
    answer(connection, FakeResponse(400, {"error": "this is no backup"}))
    assert isinstance(restoring.exception(DEADLINE), Refused)
    with suppress(ConnectionResetError):
        while connection.recv(LARGE):
            pass


@pytest.mark.medium
def test_request_to_an_unresponsive_node_times_out(caller: Caller) -> None:
    error = caller.start("get", "k", timeout=0.2).exception(DEADLINE)
    assert isinstance(error, Unavailable)
    assert "no response within" in str(error)


@pytest.mark.medium
@not_on_windows
def test_abandoned_write_resets_its_connection(listener: Listener) -> None:
    """After an orderly close, the system would keep trying to deliver the write."""
    client = blocking.Client(listener.address, timeout=0.5)
    with client, pytest.raises((OutcomeUnknown, Unavailable)) as raised:
        client.set("key", "value")
    if raised.type is Unavailable:
        pytest.skip("this machine was too busy to send the write in time")
    connection = listener.accept()
    with pytest.raises(ConnectionResetError):
        list(iter(partial(connection.recv, READ_BYTES), b""))


def test_a_huge_timeout_does_not_overflow(caller: Caller, listener: Listener) -> None:
    """``poll`` takes at most 2**31 milliseconds."""
    reading = caller.start("status", listener.address, timeout=1e9)
    answer(listener.accept(), FakeResponse(200, {"a": 1}))
    assert reading.result(DEADLINE) == {"a": 1}


@pytest.mark.parametrize("kind", ["blocking", "aio"])
@pytest.mark.parametrize(
    ("method", "error"), [("status", Closed), ("transfer", OutcomeUnknown)]
)
def test_closing_the_client_unblocks_a_caller_in_another_thread(
    kind: str, method: str, error: type, listener: Listener, threads: ThreadPoolExecutor
) -> None:
    caller = Caller(kind, listener.address, threads)
    endpoint = [listener.address] if method == "status" else []
    waiting = caller.start(method, *endpoint, timeout=2 * DEADLINE)
    connection = listener.accept()
    read_head(connection)
    caller.start("close").result(DEADLINE)
    assert type(waiting.exception(DEADLINE)) is error
    # An abandoned write resets the connection, unless ``close`` has ended it first.
    with suppress(ConnectionResetError):
        assert connection.recv(1) == b""
    assert type(caller.start(method).exception(DEADLINE)) is Closed


def test_cancelling_a_task_closes_its_connection(listener: Listener) -> None:
    """Otherwise the next request would get the late response."""

    async def main() -> None:
        async with aio.Client(listener.address) as client:
            reading = asyncio.create_task(client.status(listener.address))
            connection = await asyncio.to_thread(listener.accept)
            await asyncio.to_thread(read_head, connection)
            reading.cancel()
            assert await asyncio.to_thread(connection.recv, 1) == b""
            with pytest.raises(asyncio.CancelledError):
                await reading

    asyncio.run(main())


def test_cancelling_a_deferred_closes_its_connection(listener: Listener) -> None:
    thread = background()
    client = Client(listener.address, reactor=thread.reactor)
    [reading] = thread.wait(lambda: [client.status(listener.address)])
    connection = listener.accept()
    read_head(connection)
    thread.wait(reading.cancel)
    assert connection.recv(1) == b""
    assert reading.result.check(CancelledError)
    reading.addErrback(lambda _: None)


@not_on_windows
@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError, RuntimeError])
def test_an_error_from_a_signal_handler_reaches_the_caller(
    error: type[BaseException], listener: Listener, threads: ThreadPoolExecutor
) -> None:
    """Task queues enforce time limits this way. It is not the node's failure."""

    def handler(*_: object) -> None:
        raise error

    def interrupt() -> bytes:
        connection = listener.accept()
        read_head(connection)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        return connection.recv(1)

    previous = signal.signal(signal.SIGUSR1, handler)
    try:
        interrupting = threads.submit(interrupt)
        with blocking.Client(listener.address) as client, pytest.raises(error):
            client.get("k")
        assert interrupting.result(DEADLINE) == b""
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_sigalrm_during_a_read_is_not_mistaken_for_a_broken_connection() -> None:
    """Both raise a ``TimeoutError``, but only the system's has an error number."""
    sock = Mock(socket.socket)
    connection = Connection(sock, "a:1", lambda: 0.0)
    sock.recv.side_effect = TimeoutError(errno.ETIMEDOUT, "timed out")
    assert not connection.is_idle()
    sock.recv.side_effect = TimeoutError("the task took too long")
    with pytest.raises(TimeoutError, match="the task"):
        connection.is_idle()


def receive_once(sock: Mock) -> bytes:
    """Return what a connection receives after a single wait."""
    waiter = AsyncMock()
    data = asyncio.run(Connection(sock, "a:1", lambda: 0.0).receive(waiter, 1.0))
    waiter.wait_for_socket.assert_awaited_once()
    return data


@pytest.mark.parametrize("end", [BlockingIOError, b""])
def test_receive_reads_all_available_data_after_a_single_wait(end: object) -> None:
    """On a busy event loop each wait takes long, so a large response would time out."""
    sock = Mock(socket.socket)
    sock.recv.side_effect = [b"one ", b"two ", b"three", end]
    assert receive_once(sock) == b"one two three"


def test_an_endless_response_does_not_monopolize_the_event_loop() -> None:
    sock = Mock(socket.socket)
    sock.recv.return_value = bytes(READ_BYTES)
    assert len(receive_once(sock)) == MAX_BYTES_PER_WAIT


@not_on_windows
def test_client_works_with_file_descriptors_above_1023(
    caller: Caller, listener: Listener
) -> None:
    """``select`` cannot wait for them."""
    resource = pytest.importorskip("resource")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as stack:
        if soft < 2048:
            resource.setrlimit(resource.RLIMIT_NOFILE, (2048, hard))
            stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        while stack.enter_context(socket.socket()).fileno() < 1024:
            pass
        reading = caller.start("get", "k")
        answer(listener.accept(), found("k", "v", 1))
        assert reading.result(DEADLINE).value == "v"


@pytest.mark.medium
@pytest.mark.parametrize(
    "kind", ["blocking", pytest.param("aio", marks=not_on_windows)]
)
def test_request_on_an_open_connection_bypasses_the_background_thread(
    kind: str, address: str, threads: ThreadPoolExecutor
) -> None:
    """Only opening the connection needs that thread."""
    caller = Caller(kind, address, threads)
    index = caller.start("set", "direct", "v").result(DEADLINE)
    is_blocked, may_continue = threading.Event(), threading.Event()

    def block() -> None:
        is_blocked.set()
        may_continue.wait()

    background().begin(block, lambda _: None)
    try:
        assert is_blocked.wait(DEADLINE)
        assert caller.start("get", "direct").result(DEADLINE).index == index
    finally:
        may_continue.set()
        caller.start("close").result(DEADLINE)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Return the clock that new clients use for their deadlines."""
    clock = Clock()
    monkeypatch.setattr("hraftd.clock.boottime_clock", lambda: clock.seconds)
    return clock


@not_on_windows
def test_response_received_while_the_event_loop_was_blocked_is_accepted(
    listener: Listener, clock: Clock
) -> None:
    """The deadline has passed by then, but the outcome of the write is known."""

    async def main() -> None:
        async with aio.Client(listener.address) as client:
            writing = asyncio.create_task(client.delete("k"))
            connection = await asyncio.to_thread(listener.accept)
            await asyncio.to_thread(read_head, connection)
            connection.sendall(
                FakeResponse(200, {"index": 7, "deleted": True}).encode()
            )
            clock.advance(3600)
            assert (await writing).index == 7

    asyncio.run(main())


@not_on_windows
def test_event_loop_stall_while_connecting_does_not_cause_a_failover(
    listener: Listener, clock: Clock
) -> None:
    """Otherwise a loop that is often blocked would discard every new connection."""

    async def main() -> None:
        async with aio.Client(listener.address, timeout=DEADLINE) as client:
            reading = asyncio.create_task(client.get("k"))
            # The task asks for a connection, and then the loop is blocked.
            await asyncio.sleep(0)
            connection = listener.accept()
            clock.advance(DEADLINE / 2)
            await asyncio.to_thread(answer, connection, found("k", "v", 1))
            assert (await reading).value == "v"

    asyncio.run(main())


@not_on_windows
def test_write_is_not_sent_if_it_timed_out_while_the_event_loop_was_blocked(
    listener: Listener, clock: Clock
) -> None:
    async def main() -> None:
        async with aio.Client(listener.address) as client:
            writing = asyncio.create_task(client.set("k", "v"))
            # The task asks for a connection, and then the loop is blocked.
            await asyncio.sleep(0)
            connection = listener.accept()
            clock.advance(3600)
            with pytest.raises(Unavailable):
                await writing
            assert connection.recv(1) == b""

    asyncio.run(main())
