"""
Measures what hraftd gains by bypassing its libraries, for the table in the tour.

Each figure is processor time for one request, with the bypass and without it. The two
take turns in short rounds, so that a busy machine affects both alike::

    python -m benchmarks.bypasses
"""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Any

import psutil
from twisted.internet import defer, task
from twisted.protocols import amp
from twisted.web.client import Agent, HTTPConnectionPool

from hraftd import Client, TwistedClient
from hraftd.peers.boxes import BoxStream
from hraftd.peers.commands import RequestVote

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ROUNDS = 5
REQUESTS = 9600
CONNECTIONS = 16

_NODE = """
import hraftd.common.reactor_patches as patches
{change}
from hraftd.__main__ import main
main()
"""

#: What each node does before it starts.
_CHANGES = {
    "as it is": "",
    "without the fast path": "from hraftd.node.web.context import SiteOptions\n"
    "SiteOptions.__init__.__kwdefaults__['fast_path'] = False",
    "without the reactor's patches": "patches.install_epoll_loop = lambda _: None\n"
    "patches.write_directly = lambda transport, data: transport.write(data)",
}


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextmanager
def _node(change: str) -> Iterator[tuple[psutil.Process, int]]:
    """Run a single node without a disk, and yield its process and its HTTP port."""
    port = _free_port()
    options = f"--inmem --id a --haddr :{port} --raddr :{_free_port()}".split()
    command = [sys.executable, "-c", _NODE.format(change=change), *options]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            with Client([f"localhost:{port}"], timeout=60) as client:
                client.set("key", "x" * 100)
            yield psutil.Process(process.pid), port
        finally:
            process.terminate()


def _serve(process: psutil.Process, port: int, method: bytes) -> float:
    """Return a node's seconds for each request. No request repeats a cached one."""
    body = b"x" * 100 if method == b"PUT" else b""
    request = b"%b /key/%d HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b"
    with ExitStack() as stack:
        connections = [
            stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            for _ in range(CONNECTIONS)
        ]
        began = sum(process.cpu_times()[:2])
        for first in range(0, REQUESTS, CONNECTIONS):
            for key, connection in enumerate(connections, first):
                connection.sendall(request % (method, key, len(body), body))
            for connection in connections:
                assert connection.recv(4096).startswith(b"HTTP/1.1 200")
        return float(sum(process.cpu_times()[:2]) - began) / REQUESTS


def _time(work: Callable[[], object]) -> float:
    began = time.process_time()
    for _ in range(REQUESTS):
        work()
    return (time.process_time() - began) / REQUESTS


class _Reader(BoxStream):
    limit = 1 << 20

    def received(self, box: dict[bytes, bytes]) -> None:
        del box[amp.ASK], box[amp.COMMAND]
        RequestVote.question.read(box)


def _amp() -> dict[str, float]:
    """Return the seconds to encode and decode an RPC, in each of the two ways."""
    fields = {"candidate_id": "a", "last_log_index": 7, "last_log_term": 1}
    fields |= {"pre_vote": False, "leadership_transfer": False}
    terms, reader = iter(range(1, sys.maxsize)), _Reader()

    def ours() -> None:
        request = RequestVote.request(term=next(terms), **fields)
        reader.dataReceived(RequestVote.question.write(b"1", request))

    def twisteds() -> None:
        box = RequestVote.makeArguments({"term": next(terms), **fields}, None)
        box[amp.ASK], box[amp.COMMAND] = b"1", RequestVote.commandName
        parser.dataReceived(box.serialize())

    class Receiver:
        def ampBoxReceived(self, box: amp.AmpBox) -> None:
            RequestVote.request(**RequestVote.parseArguments(box, None))

    parser = amp.BinaryBoxProtocol(Receiver())
    return {"RPC, as it is": _time(ours), "RPC, with AMP's codec": _time(twisteds)}


async def _get(client: TwistedClient) -> float:
    """Return the client's seconds for each of several reads in a row."""
    count, began = REQUESTS // 8, time.process_time()
    for _ in range(count):
        await client.get("key")
    return (time.process_time() - began) / count


async def _measure(reactor: Any) -> None:
    rounds: list[dict[str, float]] = []
    with ExitStack() as stack:
        nodes = {name: stack.enter_context(_node(it)) for name, it in _CHANGES.items()}
        endpoints = [f"127.0.0.1:{nodes['as it is'][1]}"]
        agent = Agent(reactor, pool=HTTPConnectionPool(reactor))
        new_client = partial(TwistedClient, endpoints)
        async with new_client() as ours, new_client(agent=agent) as treqs:
            for _ in range(ROUNDS):
                seconds = {
                    f"{method.decode()}, {name}": _serve(*node, method)
                    for method in (b"PUT", b"GET")
                    for name, node in nodes.items()
                }
                seconds["client, as it is"] = await _get(ours)
                seconds["client, with treq"] = await _get(treqs)
                rounds.append(seconds | _amp())
    for name in rounds[0]:
        micros = [seconds[name] * 1e6 for seconds in rounds]
        print(f"{name}: {median(micros):.0f} µs ({min(micros):.0f}-{max(micros):.0f})")


if __name__ == "__main__":
    task.react(lambda reactor: defer.ensureDeferred(_measure(reactor)))
