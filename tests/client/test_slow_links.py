"""A transfer that makes progress is not abandoned, unless it cannot end in time."""

import socket
from contextlib import closing
from typing import Any

import pytest

from hraftd.client.transport.sockets import Connection
from tests.client import HEAD_TIMEOUT, B, World, done, found
from tests.tools.network import LOCALHOST

pytestmark = pytest.mark.usefixtures("both_transports")

VALUE = "x" * 600_000

#: What the sender's system accepts before it makes the sender wait, in bytes.
BUFFER = 128_000


#: A node on another host, and the links to and from it.
A = "192.0.2.1:11000"
UP, DOWN = (LOCALHOST, "192.0.2.1"), ("192.0.2.1", LOCALHOST)


def slow_world(rate: int, *addresses: str) -> World:
    """Return a world whose links to and from A carry ``rate`` bytes per second."""
    world = World(*addresses)
    world.network.tcp.window = BUFFER
    world.network.tcp.rates.update({UP: rate, DOWN: rate})
    return world


def transfer(world: World, direction: str) -> Any:
    """Start a call. The index in its result tells whether A (1) or B (2) served it."""
    for index, address in enumerate((A, B), 1):
        is_upload = direction == "upload"
        world[address].otherwise = (
            done(index) if is_upload else found("k", VALUE, index)
        )
    if direction == "upload":
        return world.client.set("k", VALUE)
    return world.client.get("k").addCallback(lambda value: value.index)


both_directions = pytest.mark.parametrize("direction", ["upload", "download"])


@pytest.mark.medium
@both_directions
@pytest.mark.parametrize("nodes", [[A], [A, B]], ids=["one node", "two nodes"])
def test_slow_transfer_succeeds_on_its_first_connection(
    direction: str, nodes: list[str]
) -> None:
    world = slow_world(100_000, *nodes)
    assert world.result_of(transfer(world, direction)) == 1
    assert len(world[A].connections) == 1
    # The value needs six seconds, which is over half of the call's timeout of ten.
    assert world.clock.seconds() > 5.5


@pytest.mark.medium
@both_directions
def test_transfer_that_cannot_end_in_time_moves_to_another_node(direction: str) -> None:
    # The value would need 24 seconds, and the call's timeout is ten.
    world = slow_world(25_000, A, B)
    assert world.result_of(transfer(world, direction)) == 2


@both_directions
def test_transfer_that_stalls_moves_to_another_node(direction: str) -> None:
    world = slow_world(100_000, A, B)
    call = transfer(world, direction)
    world.pass_time(1)
    world.network.tcp.block(UP if direction == "upload" else DOWN)
    assert world.result_of(call, 3 * HEAD_TIMEOUT) == 2


@pytest.mark.skipif(not hasattr(socket, "TCP_NOTSENT_LOWAT"), reason="needs the option")
def test_system_does_not_hide_a_whole_upload_in_its_buffers() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        sock = socket.create_connection(server.getsockname())
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, len(VALUE))
        sock.setblocking(False)
        with closing(Connection(sock, "a:1", lambda: 0.0)) as connection:
            connection.write(VALUE.encode())
            connection._send()
            assert connection.unsent_bytes > len(VALUE) / 2
