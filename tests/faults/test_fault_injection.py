"""
Tests of the fault injection itself: links behave as configured, disks fill up, and an
incorrect history is detected.
"""

import socket
import sys
import threading
import time
from contextlib import closing
from typing import TYPE_CHECKING

import pytest
from attrs import evolve
from twisted.protocols import amp

from tests.tools.linearizability import Failed, Ok, Operation, Read, Unknown, Write
from tests.tools.processes import Program, until

from .clients import Clients
from .disks import WHY_NO_SYNC_DELAY, SmallDisk, SyncDelay, why_no_small_disk
from .run import verdict
from .wires import Clear, Lost, Refused, Slow, Stalled, Throttled, Torn, Wires

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.release

HELLO = amp.AmpBox({b"_command": b"Hello", b"sender": b"a"}).serialize()
THERE, BACK = ("a", "b"), ("b", "a")


class Echo:
    """An echo server that stands in for node b."""

    def __init__(self) -> None:
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._socket.getsockname()[1]
        #: The data received on all connections.
        self.heard = b""
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._socket.close()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            threading.Thread(
                target=self._answer, args=(connection,), daemon=True
            ).start()

    def _answer(self, connection: socket.socket) -> None:
        try:
            while data := connection.recv(4096):
                self.heard += data
                connection.sendall(data)
        except OSError:
            pass
        finally:
            connection.close()


@pytest.fixture
def echo() -> Iterator[Echo]:
    with closing(Echo()) as server:
        yield server


@pytest.fixture
def wires() -> Iterator[Wires]:
    with closing(Wires(1)) as made:
        yield made


@pytest.fixture
def caller(wires: Wires, echo: Echo) -> Iterator[socket.socket]:
    """Return node a's connection to b, after the Hello exchange."""
    gate = wires.gate("b", echo.port)
    with closing(socket.create_connection(("127.0.0.1", gate), 10)) as connection:
        connection.sendall(HELLO)
        assert connection.recv(4096) == HELLO
        yield connection


def is_silent(connection: socket.socket, seconds: float = 0.2) -> bool:
    """Return whether a connection stays silent and open for a while."""
    connection.settimeout(seconds)
    try:
        connection.recv(1)
    except TimeoutError:
        return True
    finally:
        connection.settimeout(10)
    return False


def is_over(connection: socket.socket) -> bool:
    """Wait for a connection to close, discarding any data."""
    try:
        while connection.recv(4096):
            pass
    except ConnectionError:
        pass
    return True


def test_healthy_link_delivers_data_and_end_of_stream(caller: socket.socket) -> None:
    caller.sendall(b"x" * 200_000)
    got = 0
    while got < 200_000:
        got += len(caller.recv(65536))
    caller.shutdown(socket.SHUT_WR)
    assert caller.recv(1) == b""


@pytest.mark.parametrize("way", [THERE, BACK])
def test_stalled_link_delays_one_direction_only(
    wires: Wires, caller: socket.socket, echo: Echo, way: object
) -> None:
    wires.set([way], Stalled())
    caller.sendall(b"later")
    assert is_silent(caller)
    assert echo.heard.endswith(b"later") == (way == BACK)
    wires.set([way], Clear())
    assert caller.recv(10) == b"later"
    assert wires.met["Stalled"] > 0


def test_stalled_link_also_delays_closing_the_connection(
    wires: Wires, caller: socket.socket, echo: Echo
) -> None:
    wires.set([THERE], Stalled())
    caller.shutdown(socket.SHUT_WR)
    assert is_silent(caller)
    wires.set([THERE], Clear())
    assert caller.recv(1) == b""


def test_lossy_link_drops_data_and_resets_the_connection_when_healed(
    wires: Wires, caller: socket.socket, echo: Echo
) -> None:
    wires.set([THERE], Lost())
    caller.sendall(b"never")
    assert is_silent(caller)
    wires.set([THERE], Clear())
    assert is_over(caller)
    assert b"never" not in echo.heard


def test_slow_link_adds_latency(wires: Wires, caller: socket.socket) -> None:
    wires.set([THERE], Slow(0.3))
    began = time.monotonic()
    caller.sendall(b"slow")
    assert caller.recv(10) == b"slow"
    assert time.monotonic() - began >= 0.3


def test_throttled_connections_share_the_bandwidth(
    wires: Wires, caller: socket.socket
) -> None:
    data = bytes(range(250)) * 100
    with closing(socket.create_connection(caller.getpeername(), 10)) as second:
        second.sendall(HELLO)
        assert second.recv(4096) == HELLO
        wires.set([THERE], Throttled(1_000_000))
        began = time.monotonic()
        for connection in (caller, second):
            connection.sendall(data)
        for connection in (caller, second):
            with connection.makefile("rb") as echoed:
                assert echoed.read(len(data)) == data
    # One connection alone would need 0.2 s.
    assert time.monotonic() - began >= 0.35


def test_connection_cut_mid_stream_delivers_only_part_of_the_data(
    wires: Wires, caller: socket.socket, echo: Echo
) -> None:
    wires.set([THERE], Torn(1))
    caller.sendall(b"0123456789" * 100)
    assert is_over(caller)
    heard = echo.heard.removeprefix(HELLO)
    assert (b"0123456789" * 100).startswith(heard)
    assert len(heard) < 1000


def test_link_set_to_refuse_traffic_closes_existing_and_new_connections(
    wires: Wires, caller: socket.socket
) -> None:
    gate = caller.getpeername()
    wires.set([BACK], Refused())
    assert is_over(caller)
    with closing(socket.create_connection(gate, 10)) as another:
        another.sendall(HELLO)
        assert is_over(another)


@pytest.mark.skipif(why_no_small_disk() is not None, reason=str(why_no_small_disk()))
def test_size_limited_disk_rejects_writes_until_space_is_freed(tmp_path: Path) -> None:
    with closing(SmallDisk(tmp_path / "data", "1m")) as disk:
        disk.fill()
        with pytest.raises(OSError, match="No space left"):
            (disk.path / "more").write_bytes(b"x" * 8192)
        disk.free()
        (disk.path / "more").write_bytes(b"x" * 8192)
        assert list((tmp_path / "data").iterdir()) == []


@pytest.mark.skipif(WHY_NO_SYNC_DELAY is not None, reason=str(WHY_NO_SYNC_DELAY))
@pytest.mark.parametrize("function", ["fsync", "fdatasync"])
def test_injected_fsync_hang_lasts_until_it_is_cleared(
    tmp_path: Path, function: str
) -> None:
    delay = SyncDelay(tmp_path / "delay")
    line = [sys.executable, "-c", f"import os; os.{function}(1)"]
    program = Program(tmp_path, line=line, environment=delay.environment)
    delay.hang()
    with program.running():
        until(lambda: delay.count == 1, "the sync is delayed")
        assert program.is_running
        delay.clear()
        assert program.ended() == 0


def written(value: str, outcome: object, began: float) -> Operation:
    ended = began + 1 if isinstance(outcome, Ok | Failed) else float("inf")
    return Operation("c0", "shared0", Write(value), outcome, began, ended)


class TestVerdict:
    """The check of the responses against the final state."""

    @pytest.fixture
    def clients(self) -> Clients:
        """Return clients with a correct history."""
        clients = Clients([], 1, number=0)
        clients.once = {
            "yes": ("1", Ok()),
            "no": ("2", Failed()),
            "maybe": ("3", Unknown()),
        }
        clients.history = [
            written("a", Ok(), 0.0),
            written("b", Unknown(), 2.0),
            Operation("end", "shared0", Read(), Ok("b"), 5.0, 6.0),
        ]
        return clients

    @pytest.mark.parametrize("maybe", [{}, {"maybe": "3"}])
    def test_correct_history_is_accepted(
        self, clients: Clients, maybe: dict[str, str]
    ) -> None:
        """Writes with an unknown outcome may or may not have happened."""
        verdict(clients, {"yes": "1", "shared0": "b", **maybe})

    @pytest.mark.parametrize(
        ("found", "said"),
        [
            ({}, "yes was acknowledged but is lost"),
            ({"yes": "0"}, "yes was acknowledged but is lost"),
            ({"yes": "1", "no": "2"}, "no was declined but exists"),
            ({"yes": "1", "maybe": "4"}, "maybe is 4"),
        ],
    )
    def test_response_that_contradicts_the_final_state_is_detected(
        self, clients: Clients, found: dict[str, str], said: str
    ) -> None:
        with pytest.raises(AssertionError, match=said):
            verdict(clients, found)

    def test_read_that_returns_the_value_of_a_failed_write_is_detected(
        self, clients: Clients
    ) -> None:
        clients.history[1] = evolve(clients.history[1], outcome=Failed(), responded=3.0)
        with pytest.raises(AssertionError, match="no order explains"):
            verdict(clients, {"yes": "1"})

    def test_response_that_no_correct_node_could_send_is_detected(
        self, clients: Clients
    ) -> None:
        clients.impossible.append("500")
        with pytest.raises(AssertionError, match="500"):
            verdict(clients, {"yes": "1"})
