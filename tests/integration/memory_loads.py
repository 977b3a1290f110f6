"""Loads that fill what a node holds in memory, and a record of the nodes' peaks."""

import json
import re
import socket
import struct
from base64 import b64encode
from contextlib import ExitStack, closing
from http.client import parse_headers
from pathlib import Path
from typing import TYPE_CHECKING
from uuid import uuid4

from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from tests.tools.nodes import NodeProcess

MIB = 1 << 20

#: Seconds for whatever grows with the data, on a busy machine: a start, a snapshot,
#: a backup, a restore, or catching up.
PATIENCE = 300

_CONNECTIONS = 64


def memory_of(node: NodeProcess, field: str = "VmHWM") -> int:
    """Return the peak of a node's resident memory, or another figure, in bytes."""
    status = Path(f"/proc/{node.pid}/status").read_text("ascii")
    [kilobytes] = re.findall(rf"{field}:\s+(\d+) kB", status)
    return int(kilobytes) * 1024


def connect(node: NodeProcess) -> socket.socket:
    return socket.create_connection(("127.0.0.1", node.http_port), PATIENCE)


def request(line: str, body: str = "", *headers: str) -> bytes:
    head = [f"{line} HTTP/1.1", "Host: localhost", f"Content-Length: {len(body)}"]
    return "\r\n".join([*head, *headers, "", body]).encode()


def send_all(
    node: NodeProcess, requests: Iterable[bytes], at_once: int = _CONNECTIONS
) -> None:
    """Send requests on many connections, and repeat those that the node turns away."""
    unsent, again = iter(requests), []
    with ExitStack() as stack:
        sockets = [stack.enter_context(connect(node)) for _ in range(at_once)]
        files = [stack.enter_context(each.makefile("rb")) for each in sockets]
        while batch := again or [it for _, it in zip(sockets, unsent, strict=False)]:
            for each, data in zip(sockets, batch, strict=False):
                each.sendall(data)
            again = []
            for file, data in zip(files, batch, strict=False):
                status = int(file.readline().split()[1])
                body = file.read(int(parse_headers(file)["Content-Length"]))
                assert status in (200, 503, 504), body
                if status != 200:
                    again.append(data)


def puts(prefix: str, count: int, keys: int, size: int) -> Iterator[bytes]:
    """Yield writes of values of one size, which take turns among some keys."""
    for number in range(count):
        yield request(f"PUT /key/{prefix}{number % keys}", "x" * size)


def etcd_puts(count: int, size: int) -> Iterator[bytes]:
    """Yield overwrites through etcd's API, which fill the history and the undo log."""
    value = b64encode(b"x" * size).decode()
    for number in range(count):
        key = b64encode(b"service/%d" % (number % 100)).decode()
        yield request("POST /v3/kv/put", json.dumps({"key": key, "value": value}))


def idempotent_transactions(count: int) -> Iterator[bytes]:
    """Yield writes that bring the idempotency table to both of its limits at once."""
    for number in range(count):
        key = f"account/{number % 100}"
        then = [{"get": key}, {"set": key, "value": f"{number:0440}"}]
        header = f"Idempotency-Key: {uuid4().hex}"
        yield request("POST /txn", json.dumps({"then": then}), header)


def turn_watchers_over(node: NodeProcess, watchers: int, rounds: int) -> None:
    """Keep some watchers open, and replace each of them several times, oldest first."""
    open_ones: list[socket.socket] = []
    try:
        for _ in range(watchers * rounds):
            if len(open_ones) == watchers:
                open_ones.pop(0).close()
            open_ones.append(watcher := connect(node))
            # A reset leaves no closed connections to use up the ports.
            watcher.setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
            )
            watcher.sendall(request("GET /watch?prefix=quiet/"))
            assert watcher.recv(4096).startswith(b"HTTP/1.1 200")
    finally:
        for watcher in open_ones:
            watcher.close()


def take_snapshot(node: NodeProcess) -> None:
    until(
        lambda: node.ask("POST", "/snapshot", timeout=PATIENCE).status == 200,
        "it takes a snapshot",
        PATIENCE,
    )


def during_stalled_backup(node: NodeProcess, action: Callable[[], object]) -> None:
    """Postpone a node's snapshots, by downloading a backup only very slowly."""
    take_snapshot(node)
    with closing(connect(node)) as download:
        download.sendall(request("GET /backup"))
        assert download.recv(4096).startswith(b"HTTP/1.1 200")
        action()
