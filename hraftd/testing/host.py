"""
The process that runs the nodes of a test session, one after another.

It reads requests from its standard input, and exits when that pipe is closed, which
happens even if pytest is killed. It has no files to clean up: nodes are in memory.
"""

from __future__ import annotations

import gc
import os
import socket
from collections import deque
from threading import Thread
from typing import Any, NoReturn

from twisted.internet.defer import DeferredQueue
from twisted.internet.task import deferLater, react

from hraftd.clock import use_monotonic_time
from hraftd.common.addresses import listening_endpoint
from hraftd.node.node import CannotStart, Node, Settings
from hraftd.raft.configuration import Server
from hraftd.testing.controller import RESPONSE, START, STOP

_LOOPBACK = "127.0.0.1"

#: How many HTTP addresses are remembered, so as not to reuse them. A client that a test
#: has left running keeps trying its address, and must not reach a later test's node.
_REMEMBERED = 4096

#: How many free ports to try before one is reused after all.
_PORT_ATTEMPTS = 100

#: Seconds between checks of whether a new node has become the leader.
_POLL_INTERVAL = 0.002


def _free_address() -> str:
    with socket.socket() as probe:
        probe.bind((_LOOPBACK, 0))
        return f"{_LOOPBACK}:{probe.getsockname()[1]}"


def _new_settings(used: deque[str]) -> Settings:
    """Return settings for a new test node, on an address that is not in ``used``."""
    raft = _free_address()
    for _ in range(_PORT_ATTEMPTS):
        http = _free_address()
        if http != raft and http not in used:
            break
    used.append(http)
    return Settings(
        me=Server("node0", raft, http),
        raft_endpoint=listening_endpoint(raft),
        http_endpoint=listening_endpoint(http),
        data_dir=None,
    )


def _fail(reason: str) -> NoReturn:
    os.write(2, f"{reason}\n".encode(errors="replace"))
    os._exit(1)


def _respond(response: str) -> None:
    os.write(1, f"{RESPONSE}{response}\n".encode())


def _read_requests(reactor: Any, requests: DeferredQueue[str]) -> None:
    """
    Pass start and stop requests from the standard input to the reactor.

    The process exits on any other input, or at end of file.
    """
    # Avoid sys.stdin: the interpreter would wait for its lock at exit.
    with open(0, "rb", buffering=0) as pipe:
        while (request := pipe.readline().decode().strip()) in (START, STOP):
            reactor.callFromThread(requests.put, request)
    os._exit(0)


async def _until_ready(reactor: Any, node: Node) -> None:
    """
    Wait until the node is the leader and has caught up.

    This ensures that the first write does not have to be retried.
    """
    server = node.server
    while not (server.leads and server.health.has_caught_up):
        await deferLater(reactor, _POLL_INTERVAL)


async def _serve(reactor: Any) -> None:
    use_monotonic_time(reactor)
    requests: DeferredQueue[str] = DeferredQueue()
    Thread(target=_read_requests, args=(reactor, requests), daemon=True).start()
    used: deque[str] = deque(maxlen=_REMEMBERED)
    while True:
        await requests.get()
        settings = _new_settings(used)
        node = Node(settings, reactor, _fail)
        try:
            node.startService()
        except CannotStart as error:
            _fail(str(error))
        await _until_ready(reactor, node)
        _respond(settings.me.http)
        await requests.get()
        await node.stopService()
        _respond("stopped")


if __name__ == "__main__":
    # The imported modules are never garbage, so do not search them between tests.
    gc.freeze()
    react(_serve)
