"""The clients without a reactor survive signals, gevent's forks and Python's exit."""

import gc
import os
import sys
from contextlib import suppress
from itertools import count
from pathlib import Path
from threading import Thread
from threading import enumerate as all_threads
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.client import LockLost, blocking
from hraftd.client.threaded.background import Background
from tests.client.concurrency import run
from tests.tools.processes import until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import FrameType

PACKAGE = str(Path(blocking.__file__).parent)


@pytest.fixture
def client(address: str) -> Iterator[blocking.Client]:
    with blocking.Client([address]) as client:
        yield client


# Exceptions from signal handlers.


class Interrupt(BaseException):
    """Stands for ``KeyboardInterrupt``, which would end the test run."""


def interrupted(
    function: Callable[[], object], step: int, is_step: Callable[[FrameType, str], bool]
) -> bool:
    """
    Call a function, and raise an exception in the middle, as a signal handler would.

    :param step: how many of the trace events that match ``is_step`` pass first.
    :return: false if the function ended before that step.
    """
    steps = count()

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if is_step(frame, event) and next(steps) == step:
            raise Interrupt
        return trace

    previous = sys.gettrace()
    # Python would ignore an exception in the finalizer of an unrelated object.
    gc.disable()
    sys.settrace(trace)
    try:
        function()
    except Interrupt:
        return True
    finally:
        sys.settrace(previous)
        gc.enable()
    return False


def may_get_signal(frame: FrameType, event: str) -> bool:
    """
    Whether this is a point in the client at which Python may run a signal handler.

    Python checks for signals when a function begins and after a call to C. In
    ``__exit__`` the first of these points comes before any code that could handle it.
    """
    if event != "call" or frame.f_code.co_name == "__exit__":
        return False
    caller = frame.f_back
    return caller is not None and (
        caller.f_code.co_filename.startswith(PACKAGE)
        or frame.f_code.co_name in ("wakeUp", "push", "_push_cm_exit")
    )


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lock", "exclusive", "present"])
def test_interrupt_at_any_point_leaves_no_key_that_is_renewed_forever(
    client: blocking.Client, kind: str
) -> None:
    def use() -> None:
        if kind == "exclusive":
            job()
        else:
            with client.lock(key, ttl) if kind == "lock" else present():
                pass

    def present() -> blocking.Presence:
        return client.present(key, "here", ttl)

    ttl = 3
    for step in count():
        key = f"{kind}/{step}"
        job = client.exclusive(key, ttl)(lambda: None)
        # The TTL is short enough to run out on a busy machine.
        with suppress(LockLost):
            if not interrupted(use, step, may_get_signal):
                break
    assert step > 10, "the trace function found too few points to interrupt"
    client._background.wait(lambda: None)
    until(lambda: not client.list(f"{kind}/").items, "all keys are gone")


def test_interrupt_while_the_thread_starts_leaves_one_working_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def start(thread: Thread) -> None:
        monkeypatch.undo()
        thread.start()
        raise Interrupt

    background, before = Background(), set(all_threads())
    monkeypatch.setattr(Thread, "start", start)
    with suppress(Interrupt):
        background.wait(lambda: None)
    try:
        assert background.wait(lambda: background.is_current)
        until(lambda: len(set(all_threads()) - before) == 1, "one thread is left")
    finally:
        background.end()


# Forks under gevent, where the child inherits every greenlet.

GEVENT = """
from gevent import monkey
monkey.patch_all()

import os, gevent, socket
from hraftd.client.blocking import Client

def until(condition):
    with gevent.Timeout(30):
        while not condition():
            gevent.sleep(0.01)
"""

#: The parent blocks without yielding, so the child has the first chance to read.
STOLEN_CHANGE = """
flags = Client(ADDRESS).mirror("flags/").start()
gevent.idle()
reader, writer = monkey.get_original("os", "pipe")()
if not FORK():
    with Client(ADDRESS) as client, client.watch("flags/") as changes:
        client.set("flags/" + NAME, "on")
        next(changes)
        client.get("flags/" + NAME)
    os.write(writer, b"x")
    os._exit(0)
os.close(writer)
assert monkey.get_original("os", "read")(reader, 1)
until(lambda: "flags/" + NAME in flags)
"""

STOLEN_RESPONSE = """
listener = socket.create_server(("127.0.0.1", 0))
client = Client(f"127.0.0.1:{listener.getsockname()[1]}", timeout=60)

def get():
    try:
        return client.get("k").value
    except RuntimeError as error:
        return str(error)

getting = gevent.spawn(get)
connection, _ = listener.accept()
connection.recv(4096)
reader, writer = os.pipe()
if not os.fork():
    connection.sendall(
        b'HTTP/1.1 200 OK\\r\\nETag: "1"\\r\\nContent-Length: 9\\r\\n\\r\\n{"k":"v"}'
    )
    os.write(writer, getting.get().encode())
    os._exit(0)
os.close(writer)
assert b"parent process" in os.read(reader, 1000)
assert getting.get() == "v"
"""

needs_fork = pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork")


@needs_fork
@pytest.mark.slow
@pytest.mark.parametrize("hooks", [True, False], ids=["hooks", "no hooks"])
def test_child_does_not_take_the_parents_changes_under_gevent(
    address: str, hooks: bool
) -> None:
    """A server such as uWSGI forks without running Python's fork hooks."""
    pytest.importorskip("gevent")
    fork = "FORK = os.fork"
    if not hooks:
        fork = (
            "import ctypes\n"
            "def FORK():\n"
            "    if not (child := ctypes.PyDLL(None).fork()):\n"
            "        gevent.reinit()\n"
            "    return child"
        )
    run(f"{GEVENT}\nADDRESS, NAME = {address!r}, '{hooks}'\n{fork}\n{STOLEN_CHANGE}")


@needs_fork
@pytest.mark.slow
def test_child_does_not_take_the_response_to_the_parents_request_under_gevent() -> None:
    pytest.importorskip("gevent")
    run(GEVENT + STOLEN_RESPONSE)


# Exit handlers run after the main thread has ended.

EXITING = """
import asyncio
from atexit import register as at_exit
from hraftd.client import aio, blocking
"""

AT_EXIT = {
    "close an unused client": """
client = blocking.Client(ADDRESS)
at_exit(lambda: print(client.close() or "done"))
""",
    "create a client": """
@at_exit
def work():
    with blocking.Client(ADDRESS) as client, client.lock("exit", 30):
        client.set("exit/k", "done")
        print(*[item.value for item in client.items("exit/k")])
""",
    "resolve a name": """
blocking.Client(ADDRESS).close()
at_exit(lambda: print(blocking.Client(ADDRESS).set("exit/k", "") and "done"))
""",
    "asyncio": """
async def work():
    async with aio.Client(ADDRESS) as client, client.lock("exit", 30) as lock:
        await lock.guard(client.set("exit/k", "done"))
        print((await client.get("exit/k")).value)

at_exit(lambda: asyncio.run(work()))
""",
}


@pytest.mark.slow
@pytest.mark.parametrize("case", AT_EXIT)
def test_client_works_in_an_exit_handler(
    address: str, client: blocking.Client, case: str
) -> None:
    named = address.replace("127.0.0.1", "localhost")
    assert run(f"ADDRESS = {named!r}{EXITING}{AT_EXIT[case]}") == ("done\n", "")
    assert client.get("exit") is None
