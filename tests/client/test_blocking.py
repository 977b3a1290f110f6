"""The blocking client, against a node on a real port."""

import errno
import inspect
import os
import pickle
import re
import signal
import socket
import threading
from functools import partial
from io import BytesIO
from typing import TYPE_CHECKING, Any
from unittest.mock import create_autospec

import pytest
from twisted.internet.address import IPv4Address

from hraftd.client import (
    Absent,
    Client,
    Closed,
    Compacted,
    Delete,
    LockLost,
    NotAcquired,
    OutcomeUnknown,
    PreconditionFailed,
    Refused,
    Set,
    Unavailable,
    aio,
    blocking,
)
from hraftd.client.threaded.background import background
from tests.client.concurrency import in_thread, run
from tests.client.served import ServedNode
from tests.tools.processes import ROOT, until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


@pytest.fixture
def client(address: str) -> Iterator[blocking.Client]:
    with blocking.Client([address]) as client:
        yield client


@pytest.mark.medium
def test_keys_can_be_set_read_listed_and_deleted(client: blocking.Client) -> None:
    client.set("a", "1")
    assert client.get("a").value == "1"
    assert client.delete("a").deleted
    assert client.get("a") is None
    client.set_all({f"k/{number:04}": "x" for number in range(1500)})
    assert len(client.list("k/", limit=7).items) == 7
    keys = [item.key for item in client.items("k/")]
    assert keys == [f"k/{number:04}" for number in range(1500)]
    assert client.transact([Absent("a")], [Set("a", "2")], [Delete("a")]).succeeded


def test_cluster_admin_methods_return_results_or_raise_refused(
    client: blocking.Client,
) -> None:
    assert client.leader().id == "node0"
    assert client.status()["commit_index"] > 0
    assert len(client.nodes()["nodes"]) == 1
    assert client.snapshot().index > 0
    with pytest.raises(Refused):
        client.remove("nobody")
    with pytest.raises(Refused):
        client.transfer("nobody")


def test_blocking_client_raises_the_usual_errors_with_the_callers_traceback(
    client: blocking.Client,
) -> None:
    client.set("there", "1")
    with pytest.raises(PreconditionFailed) as raised:
        client.set("there", "2", if_absent=True)
    assert raised.value.found.value == "1"
    assert raised.traceback[0].path.name == "test_blocking.py"
    with pytest.raises(TypeError, match="a key must be a string"):
        client.get(5)
    with pytest.raises(ValueError, match="are mutually exclusive"):
        client.set("a", "1", if_absent=True, if_index=1)
    with pytest.raises(ValueError, match="host:port"):
        blocking.Client("nonsense")


@pytest.mark.medium
def test_client_tries_a_hosts_next_address_if_the_first_does_not_respond(
    address: str,
) -> None:
    port = int(address.rpartition(":")[2])

    try:
        silent = socket.create_server(("127.0.0.2", port))
    except OSError as error:
        if error.errno != errno.EADDRNOTAVAIL:
            raise
        pytest.skip("the only loopback address is 127.0.0.1, as on macOS")

    class Names:
        def resolveHostName(self, found: Any, *_: object) -> None:
            for host in ("127.0.0.2", "127.0.0.1"):
                found.addressResolved(IPv4Address("TCP", host, port))
            found.resolutionComplete()

    reactor = background().reactor
    before = reactor.installNameResolver(Names())
    try:
        with silent, blocking.Client(f"nodes.example:{port}", timeout=5) as client:
            client.set("a", "named")
            assert client.get("a", timeout=0.9).value == "named"
    finally:
        reactor.installNameResolver(before)


@pytest.mark.medium
def test_request_is_retried_if_a_load_balancer_drops_an_idle_connection(
    address: str,
) -> None:
    """
    The load balancer returns nothing on a connection that was idle. The client retries
    its only address on a new connection, long before the timeout, and the write that
    was sent twice is applied once.
    """
    host, port = address.split(":")

    def pass_on(client: socket.socket) -> None:
        with client, socket.create_connection((host, int(port))) as node:
            in_thread(lambda: client.sendall(node.recv(1 << 16)))
            while data := client.recv(1 << 16):
                node.sendall(data)

    def accept() -> None:
        while True:
            in_thread(partial(pass_on, balancer.accept()[0]))

    with socket.create_server(("127.0.0.1", 0)) as balancer:
        in_thread(accept)
        own = f"127.0.0.1:{balancer.getsockname()[1]}"
        with blocking.Client(own, timeout=2) as client:
            index = client.set("a", "1")
            assert client.set("a", "2", if_index=index) > index


@pytest.mark.parametrize(
    "error",
    [
        PreconditionFailed("no", None),
        Refused("no", 400),
        Unavailable("no", 1.0),
        Compacted("no", 5),
        OutcomeUnknown("perhaps"),
    ],
)
def test_errors_can_be_pickled(error: Exception) -> None:
    """A process pool hangs if a worker's exception cannot be unpickled."""
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), copy.args, vars(copy)) == (
        type(error),
        error.args,
        vars(error),
    )


def test_backup_and_restore_callbacks_run_in_the_calling_thread(
    client: blocking.Client,
) -> None:
    """An exception in a callback aborts the transfer."""
    client.set_all({f"b/{number}": "x" * 10_000 for number in range(50)})
    threads = set()
    file = BytesIO()

    def write(piece: bytes) -> None:
        threads.add(threading.current_thread())
        file.write(piece)

    size = client.backup(write)
    assert threads == {threading.current_thread()}
    assert size == len(file.getvalue())
    client.delete("b/1")
    file.seek(0)
    client.restore(file.read)
    assert client.get("b/1") is not None

    def fail(_: object) -> bytes:
        raise OSError("the disk is full")

    with pytest.raises(OSError, match="full"):
        client.backup(fail)
    with pytest.raises(OSError, match="full"):
        client.restore(fail)


def test_watch_is_an_iterator_that_another_thread_can_close(
    client: blocking.Client,
) -> None:
    with client.watch("w/") as changes:
        client.set("w/1", "a")
        index = client.set("w/2", "b")
        seen = [next(changes), next(changes)]
        assert [event.key for event in seen] == ["w/1", "w/2"]
        assert changes.index == index
        thread, rest = in_thread(lambda: list(changes))
        client.set("w/3", "c")
        client.set("w/3", "d")
        again = client.watch("w/", after=index, cluster=changes.cluster)
        assert next(again).value == "c"
        changes.close()
        thread.join(10)
    assert {event.key for event in rest[0]} <= {"w/3"}


@pytest.mark.medium
def test_lock_is_a_context_manager_that_raises_if_the_lock_is_lost(
    client: blocking.Client,
) -> None:
    with client.lock("lock", 6, holder="first") as lock:
        assert lock.is_held
        assert lock.guard(lambda: 7) == 7
        assert client.get("lock").index == lock.token
        with pytest.raises(NotAcquired, match="first"):
            client.lock("lock", 15, wait=0.05).__enter__()
        thread, lost = in_thread(lock.lost)
        until(lambda: lock._kept._held._loss_waiters, "the thread waits")
    thread.join(10)
    assert lost == [None]
    assert client.get("lock") is None
    lock.__enter__()
    client.delete("lock")
    assert isinstance(lock.lost(), LockLost)
    with pytest.raises(LockLost):
        lock.guard(lambda: 7)
    with pytest.raises(LockLost):
        lock.__exit__(None, None, None)


def test_election_observers_see_the_leader(client: blocking.Client) -> None:
    leaders = client.election("e", "", 15).observe()
    assert next(leaders).candidate is None
    with client.election("e", "one", 15) as leadership:
        assert leadership.is_held
        assert client.election("e", "", 15).leader() == "one"
        assert next(leaders).candidate == "one"
    leaders.close()


@pytest.mark.medium
def test_threads_sharing_a_client_each_get_their_own_responses(
    client: blocking.Client,
) -> None:

    def work(name: str) -> list[str]:
        answers = []
        for number in range(20):
            client.set(name, f"{name}{number}")
            answers.append(client.get(name).value)
        return answers

    running = [in_thread(lambda name=name: work(name)) for name in "abcd"]
    for (thread, outcome), name in zip(running, "abcd", strict=True):
        thread.join(30)
        assert outcome == [[f"{name}{number}" for number in range(20)]]


def test_closing_interrupts_calls_in_other_threads(address: str) -> None:
    """A read fails, a write has an unknown outcome, and a watch simply ends."""
    calls: tuple[tuple[Callable[[blocking.Client], object], type], ...] = (
        (lambda client: client.get("a"), Closed),
        (lambda client: list(client.items()), Closed),
        (lambda client: client.backup(print), Closed),
        (lambda client: client.election("e", "", 15).leader(), Closed),
        (lambda client: next(client.election("e", "", 15).observe()), Closed),
        (lambda client: client.set("a", "1"), OutcomeUnknown),
        (lambda client: client.lock("a", 15).__enter__(), OutcomeUnknown),
    )
    for call, kind in calls:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            client = blocking.Client(f"127.0.0.1:{silent.getsockname()[1]}")
            thread, outcome = in_thread(partial(call, client))
            with silent.accept()[0] as connection:
                connection.recv(1)
                client.close()
                thread.join(10)
        assert type(outcome[0]) is kind
    client = blocking.Client(address)
    watch = client.watch().__enter__()
    thread, outcome = in_thread(lambda: list(watch))
    until(lambda: watch._watch._pending is not None, "the thread waits for a change")
    client.close()
    thread.join(10)
    assert outcome == [[]]
    with pytest.raises(Closed):
        client.get("a")


def test_closing_the_client_closes_idle_connections() -> None:
    """A program that creates many clients must not leak connections."""
    node = ServedNode()
    with blocking.Client(node.address) as client:
        client.set("a", "1")
        assert node.factory.channels
    until(lambda: not node.factory.channels, "the connection is closed", 10)
    node.end()


@pytest.mark.medium
@pytest.mark.skipif(os.name == "nt", reason="Windows has no such signals")
@pytest.mark.filterwarnings("ignore:waiting for the lock 'mine'")
def test_ctrl_c_cancels_a_pending_lock_acquisition(
    client: blocking.Client,
) -> None:
    with client.lock("mine", 15):
        timer = threading.Timer(0.1, os.kill, (os.getpid(), signal.SIGINT))
        timer.start()
        with pytest.raises(KeyboardInterrupt):
            client.lock("mine", 15).__enter__()
    with client.lock("mine", 15, wait=5):
        pass


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_forked_child_can_use_the_client_without_disturbing_the_parent(
    client: blocking.Client,
) -> None:
    """The child opens its own connections; the parent's watch and lock survive."""
    client.set("before", "1")
    read, write = os.pipe()
    with client.watch("f/") as watch, client.lock("parent", 15) as lock:
        child = os.fork()
        if not child:
            try:
                report = [client.get("before").value]
                for work in (lambda: next(watch), lock.check):
                    try:
                        work()
                    except RuntimeError as error:
                        report.append(str(error).partition(",")[0])
                lock.__exit__(None, None, None)
                watch.close()
                client.set("f/1", "child")
                client.close()
                os.write(write, repr(report).encode())
            finally:
                os._exit(0)
        os.close(write)
        with os.fdopen(read) as file:
            told = file.read()
        os.waitpid(child, 0)
        forked = (
            "this object belongs to the parent process and cannot be used "
            "after a fork; create a new one"
        )
        assert told == repr(["1", forked, forked])
        assert next(watch).value == "child"
        lock.check()
        assert client.get("parent") is not None


def test_call_from_the_clients_background_thread_raises_instead_of_deadlocking(
    client: blocking.Client,
) -> None:
    """The garbage collector may run a ``__del__`` method in that thread."""
    background = client._background
    with pytest.raises(RuntimeError, match="__del__"):
        background.wait(lambda: client.get("a"))


@pytest.mark.medium
@pytest.mark.parametrize("module", [blocking, aio])
def test_method_signatures_match_the_twisted_client(module: Any) -> None:
    """
    All methods have the same names, arguments and docstrings, and declare their return
    types.
    """
    names = {name for name in dir(Client) if not name.startswith("_")}
    assert names == {name for name in dir(module.Client) if not name.startswith("_")}
    for name in names:
        ours, theirs = getattr(module.Client, name), getattr(Client, name)
        signature = inspect.signature(ours)
        assert list(signature.parameters) == list(inspect.signature(theirs).parameters)
        assert "Deferred" not in str(signature), name
        assert ours.__doc__
    # Users may mock the client in their own tests.
    mock = create_autospec(module.Client, instance=True)
    assert "self" not in inspect.signature(mock.get).parameters
    returns = inspect.signature(module.Client.get).return_annotation
    assert returns == "VersionedValue | None"


def test_client_reference_documents_every_argument() -> None:
    text = (ROOT / "docs/reference/python-api.rst").read_text("utf-8")
    for client in (Client, blocking.Client, aio.Client):
        name = f"{client.__module__}.Client".replace("client.client", "client")
        [written] = re.findall(rf"autoclass:: {name}\((.*)\)\n", text)
        wanted = [
            str(one.replace(annotation=one.empty)).replace("'", '"')
            for one in inspect.signature(client).parameters.values()
        ]
        assert written == ", ".join([wanted[0], "*", *wanted[1:]])


@pytest.mark.medium
def test_client_does_not_install_the_global_reactor() -> None:
    """A program may still choose its own reactor after its first call."""
    node = ServedNode()
    program = f"""
import sys
from hraftd.client.blocking import Client

client = Client("{node.address}")
client.set("a", "1")
assert "twisted.internet.reactor" not in sys.modules

import asyncio
from twisted.internet import asyncioreactor, defer, task

asyncioreactor.install(asyncio.SelectorEventLoop())
from hraftd.client import Client as TwistedClient

async def main(reactor):
    async with TwistedClient("{node.address}") as other:
        print((await other.get("a")).value, client.get("a").value)

import atexit
atexit.register(lambda: print("at exit", client.get("a").value))
watch = client.watch()
watch.__enter__()
task.react(lambda reactor: defer.ensureDeferred(main(reactor)))
"""
    assert run(program) == ("1 1\nat exit 1\n", "")
    node.end()


@pytest.mark.medium
def test_twisted_client_warns_if_no_reactor_is_running() -> None:
    program = """
from hraftd.client import Client

client = Client("127.0.0.1:1")
client.set("a", "1")
"""
    _, warned = run(program)
    assert "<string>:5: RuntimeWarning: this request was never sent" in warned
    assert warned.count("never sent") == 1


@pytest.mark.medium
def test_reactor_may_be_started_inside_an_asyncio_loop(address: str) -> None:
    """A notebook runs all of its code inside such a loop."""
    program = f"""
import asyncio
from twisted.internet.task import react
from hraftd.client import Client

async def cell():
    react(lambda _: Client({address!r}).value("notebook", "unset").addCallback(print))

asyncio.run(cell())
"""
    assert run(program) == ("unset\n", "")
