"""Clients that are dropped, run in frozen time, or outlive their reactor."""

import asyncio
import copy
import gc
import socket

import pytest

from hraftd.client import aio, blocking
from tests.client.concurrency import run
from tests.client.served import ServedNode
from tests.tools.processes import until

#: Freezes time as freezegun does: in the module ``time``, and wherever it was imported.
FREEZE = """
import sys, time
for name in ("time", "monotonic", "perf_counter"):
    real = getattr(time, name)
    for module in list(sys.modules.values()):
        if module.__name__ not in ("threading", "queue"):
            for attribute, value in list(vars(module).items()):
                if value is real:
                    setattr(module, attribute, lambda now=real(): now)
"""

IMPORT = """
import asyncio
from hraftd.client import Unavailable, aio, blocking
"""


@pytest.fixture
def node():
    node = ServedNode()
    yield node
    node.end()


@pytest.mark.parametrize(
    "use",
    [
        lambda address: blocking.Client(address).set("a", "1"),
        lambda address: list(blocking.Client(address).items()),
        lambda address: asyncio.run(aio.Client(address).get("a")),
    ],
    ids=["set", "items", "asyncio"],
)
def test_dropped_client_closes_its_connections_without_a_collection(node, use):
    gc.disable()
    try:
        use(node.address)
        until(lambda: not node.factory.channels, "the connection is closed", 10)
    finally:
        gc.enable()


def test_lock_keeps_its_client_only_until_it_is_collected(node):
    with blocking.Client(node.address).lock("job", 15):
        gc.collect()
        assert node.factory.channels

    def is_closed():
        gc.collect()
        return not node.factory.channels

    until(is_closed, "the connection is closed", 10)


def test_copy_of_a_dropped_client_still_reuses_connections(node):
    twisted = copy.copy(blocking.Client(node.address)._twisted())
    gc.collect()
    assert not twisted._session.connections._sockets.pool._is_closed


@pytest.mark.medium
@pytest.mark.parametrize(
    "start", [FREEZE + IMPORT, IMPORT + FREEZE], ids=["before", "after"]
)
def test_calls_time_out_if_time_is_frozen_before_or_after_the_import(start):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        printed, _ = run(f"""{start}
for address in ("{address}", "127.0.0.1:1"):
    for get in (
        lambda: blocking.Client(address, timeout=0.1).get("a"),
        lambda: asyncio.run(aio.Client(address, timeout=0.1).get("a")),
    ):
        try:
            get()
        except Unavailable:
            print("timed out")
""")
    assert printed == "timed out\n" * 4


@pytest.mark.medium
@pytest.mark.parametrize("run_in", ["threads.deferToThread", "in_own_thread"])
def test_stopping_reactor_removes_kept_keys_after_the_programs_own_work(
    address, run_in
):
    """A shutdown trigger and a thread both still count on the lock."""
    with blocking.Client(address) as client, client.lock("stop/busy", 600):
        printed, errors = run(f"""
import threading
from twisted.internet import defer, task, threads
from hraftd.client import Client, blocking

# Two threads print, and print() may write the text and the newline separately.
printing = threading.Lock()

def show_keys():
    with blocking.Client("{address}") as client:
        count = len(client.list("stop/").items)
    with printing:
        print(count, flush=True)

def in_own_thread(work):
    def after_the_main_thread():
        threading.main_thread().join()
        work()

    threading.Thread(target=after_the_main_thread).start()

async def main(reactor):
    client = Client("{address}")
    await client.lock("stop/acquired", 600).acquire()
    client.lock("stop/busy", 600).acquire()
    while not (await client.list("stop/busy/")).items:
        pass
    stopped = threading.Event()
    {run_in}(lambda: stopped.wait() and show_keys())
    for trigger in (stopped.set, lambda: threads.deferToThread(show_keys)):
        reactor.addSystemEventTrigger("before", "shutdown", trigger)
    async with client.lock("stop/block", 600), client.present("stop/me", "", 600):
        reactor.callLater(0, reactor.stop)
        await defer.Deferred()

task.react(main)
""")
        assert [item.key for item in client.items("stop/")] == ["stop/busy"]
    kept = ["acquired", "busy", "busy's queue entry", "its flag", "block", "me"]
    assert (printed.split(), errors) == ([str(len(kept))] * 2, "")
