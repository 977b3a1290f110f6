"""No dead cycle holds data or a connection, in cases that the simulator leaves out."""

import asyncio
import gc
import ssl
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from types import FrameType

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.protocol import ClientFactory, Protocol

from hraftd.replicated import AsyncMember, Member, command, query
from hraftd.security.tls import TlsLayer
from hraftd.simulator.whole.users.member import HostedMember
from tests.laws.crowd import TLS_FLAGS, TLS_PORT, HttpCallers
from tests.laws.nodes import etcd, running
from tests.replicated.members import ANY_PORT
from tests.tools import virtual_cluster
from tests.tools.cycles import dead_cycles, is_precious, source_of
from tests.tools.processes import until
from tests.tools.virtual_cluster import Exchange, host_of

pytestmark = pytest.mark.medium

LONG = "x" * 5000


@pytest.fixture(autouse=True)
def _without_collections():
    gc.disable()
    yield
    gc.enable()


def is_simulated(item):
    """Return whether a cycle belongs to the simulated network or its users."""
    is_ours = source_of(item).startswith(("hraftd.simulator", "tests.laws.crowd"))
    return is_ours and type(item) is not FrameType


def check_dead_cycles():
    found = dead_cycles(
        lambda it: is_precious(it) or type(it) is ssl.SSLObject, is_simulated
    )
    assert not found, "\n".join(found)


def with_tls(cluster):
    peers = (f"{it}=https://{host_of(it)}:2380" for it in cluster.names)
    cluster.flags |= TLS_FLAGS | {
        "listen-peer-urls": "https://0.0.0.0:2380",
        "initial-cluster": ",".join(peers),
        "peer-auto-tls": "true",
    }


def make_secure_requests(cluster):
    """Make requests that succeed, are refused, or are abandoned at various stages."""
    for request in [
        ("PUT /key/k?forward", LONG.encode()),
        ("PUT /key/k?forward&ttl=never", LONG.encode()),
        ("GET /key/k?level=linearizable", b""),
        ("GET /watch?prefix=k", b""),
        etcd("kv/put", key="k", value=LONG),
        etcd("watch", create_request={"key": "k"}),
    ]:
        callers = HttpCallers(cluster, lambda _, it=request: it)
        callers.uses_tls = True
        for name in cluster.nodes:
            for timeout in 0.0005, 0.001, 0.002, 0.004, 1.0, 12.0:
                callers.attempt(name, timeout)
        yield callers


def fail_handshakes(cluster):
    for name in cluster.nodes:
        for port in TLS_PORT, 2380:
            hellos = b"", b"GET / HTTP/1.0\r\n\r\n", b"\x16\x03\x01\x00\x01?"
            distrustful = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            layer = TlsLayer(Protocol(), distrustful, server_name="x")
            layer.ready.addErrback(lambda _: None)
            for protocol in layer, *map(Exchange, hellos):
                factory = ClientFactory.forProtocol(lambda it=protocol: it)
                with cluster.user.running():
                    cluster._user.connectTCP(host_of(name), port, factory)


def test_secure_connections_leave_nothing_precious(tmp_path):
    with running(tmp_path, "abc", prepare=with_tls) as cluster:
        gc.collect()
        writers, *_ = make_secure_requests(cluster)
        fail_handshakes(cluster)
        cluster.wait(2)
        assert writers.count("ok")
        assert writers.count("late")
        for names in "a", "bc":
            cluster.kill(names)
            list(make_secure_requests(cluster))
            cluster.wait(15)
            cluster.start(names)
            cluster.until(lambda: cluster.leader)
        cluster.wait(15)
        check_dead_cycles()


@dataclass
class Shelf:
    refusals: int = 0

    @command
    def put(self, text: str) -> None:
        self.refusals += 1
        raise LookupError

    @query
    def find(self, text: str) -> None:
        raise LookupError


@pytest.mark.parametrize("caller", ["a", "b"])
def test_commands_that_raise_leave_nothing_precious(tmp_path, monkeypatch, caller):
    members = []

    def with_class(cluster):
        cluster.has_class = True
        monkeypatch.setattr(virtual_cluster, "Tally", Shelf)
        monkeypatch.setattr(
            virtual_cluster,
            "HostedMember",
            lambda *given: members.append(HostedMember(*given)),
        )

    async def use(member):
        for _ in range(3):
            with suppress(LookupError):
                await member.call(Shelf.put, LONG)
            with suppress(LookupError):
                await member.read(Shelf.find, LONG)

    with running(tmp_path, "abc", prepare=with_class) as cluster:
        gc.collect()
        with cluster.program(caller).running():
            using = Deferred.fromCoroutine(use(members[cluster.names.index(caller)]))
        cluster.until(lambda: using.called)
        for path in "call/put", "query/find":
            reply = cluster.request(f"POST /{path}", {"text": LONG}, name=caller)
            assert reply.content["code"] == "application_error"
        cluster.wait(1)
        assert [it.peek(lambda shelf: shelf.refusals) for it in members] == [4, 4, 4]
        check_dead_cycles()


class Declined(Exception):
    pass


@dataclass
class Counter:
    count: int = 0

    @command
    def decline(self) -> None:
        raise Declined


def test_blocking_member_frees_the_exception_of_a_command():
    with Member(Counter, id="a", data=None, **ANY_PORT) as member:
        try:
            member.call(Counter.decline)
        except Declined as error:
            reference = weakref.ref(error)
        until(lambda: reference() is None, "the exception is freed", 10)


def test_asyncio_member_frees_the_exception_of_a_command():
    async def main():
        async with AsyncMember(Counter, id="a", data=None, **ANY_PORT) as member:
            try:
                await member.call(Counter.decline)
            except Declined as error:
                reference = weakref.ref(error)
            await asyncio.to_thread(
                until, lambda: reference() is None, "it is freed", 10
            )

    with ThreadPoolExecutor() as pool:
        pool.submit(asyncio.run, main()).result()
