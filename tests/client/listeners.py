"""A real port whose connections a test serves by hand."""

import socket
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.client import FakeResponse

#: Seconds after which a test gives up.
DEADLINE = 30


class Listener:
    """A port whose connections the test serves by hand."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._socket = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._socket.settimeout(DEADLINE)
        self.address = f"127.0.0.1:{self._socket.getsockname()[1]}"

    def accept(self) -> socket.socket:
        connection = self._stack.enter_context(self._socket.accept()[0])
        connection.settimeout(DEADLINE)
        return connection


def read_head(connection: socket.socket) -> bytes:
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        byte = connection.recv(1)
        assert byte, "the client has closed the connection"
        head += byte
    return head


def answer(connection: socket.socket, response: FakeResponse) -> None:
    """Answer a request that has no body."""
    read_head(connection)
    connection.sendall(response.encode())


@pytest.fixture
def listener() -> Iterator[Listener]:
    with ExitStack() as stack:
        yield Listener(stack)
