"""Both sides of a connection on the real reactor, over loopback."""

import socket
from typing import TYPE_CHECKING, Any

import pytest_twisted
from attrs import define
from twisted.internet import reactor
from twisted.internet.defer import maybeDeferred
from twisted.internet.endpoints import TCP4ServerEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import deferLater

from hraftd.peers.boxes import BoxStream
from hraftd.peers.inbound import PeerFactory
from hraftd.peers.links import PeerLinks
from hraftd.raft.configuration import Server
from hraftd.raft.messages import Call
from tests.peers import CLUSTER, FakeServer, append, response_for, vote
from tests.tools.peers import build_links, build_peer_factory

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

#: Seconds to wait for a condition before the test fails.
DEADLINE = 10.0


async def until(condition: Callable[[], object]) -> None:
    clock: Any = reactor
    deadline = clock.seconds() + DEADLINE
    while not condition():
        assert clock.seconds() < deadline, "timed out waiting for the condition"
        await deferLater(clock, 0.005)


@define(eq=False)
class Pair:
    """A server ``n2`` that listens, and the links of ``n1``."""

    raft_server: FakeServer
    factory: PeerFactory
    port: Any
    links: PeerLinks

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port.getHost().port}"

    async def linked(self) -> None:
        self.links.configure(CLUSTER, [Server("n2", self.address)])
        await until(lambda: self.links.is_linked("n2"))

    async def call(self, request: Any) -> Any:
        return await self.links.call(Call("n2", request))


@pytest_twisted.async_yield_fixture
async def pair() -> AsyncIterator[Pair]:
    """Create both sides, and check that both shut down."""
    raft_server = FakeServer("n2")
    factory = build_peer_factory(raft_server, reactor)
    port = await TCP4ServerEndpoint(reactor, 0, interface="127.0.0.1").listen(factory)
    links = build_links("n1", reactor)
    links.startService()
    pair = Pair(raft_server, factory, port, links)
    yield pair
    await links.stopService()
    await maybeDeferred(pair.port.stopListening)
    await factory.disconnect()
    connections = [
        reader
        for reader in reactor.getReaders()
        if isinstance(getattr(reader, "protocol", None), BoxStream)
    ]
    assert connections == []


@pytest_twisted.ensureDeferred
async def test_large_batch_and_following_heartbeats_are_answered(pair: Pair) -> None:
    await pair.linked()
    batch = append(*[b"x" * (1 << 20)] * 8)
    answers = [pair.call(batch), pair.call(append()), pair.call(vote())]
    for answer, request in zip(answers, (batch, append(), vote()), strict=True):
        assert await answer == response_for(request)
    assert pair.raft_server.requests == [batch, append(), vote()]


@pytest_twisted.ensureDeferred
async def test_both_ends_enable_nodelay_and_keepalive(pair: Pair) -> None:
    await pair.linked()
    ends = [
        reader
        for reader in reactor.getReaders()
        if hasattr(reader, "getTcpNoDelay")
        and pair.port.getHost().port in (reader.getPeer().port, reader.getHost().port)
    ]
    assert len(ends) == 2
    for end in ends:
        assert end.getTcpNoDelay()
        assert end.getTcpKeepAlive()
        for name, value in (("TCP_KEEPIDLE", 10), ("TCP_USER_TIMEOUT", 10_000)):
            if (option := getattr(socket, name, None)) is not None:
                tcp = end.getHandle()
                assert tcp.getsockopt(socket.IPPROTO_TCP, option) == value


@pytest_twisted.ensureDeferred
async def test_stopping_is_prompt_at_any_stage_of_connecting(pair: Pair) -> None:
    accepted: list[Protocol] = []

    class Mute(Protocol):
        def connectionMade(self) -> None:
            accepted.append(self)

    mute = await TCP4ServerEndpoint(reactor, 0, interface="127.0.0.1").listen(
        Factory.forProtocol(Mute)
    )
    members = (
        Server("n3", f"127.0.0.1:{mute.getHost().port}"),
        # This address is reserved for documentation, so it is silent or unreachable.
        Server("n4", "192.0.2.1:12000"),
        Server("n5", "nowhere.invalid:12000"),
    )
    pair.links.configure(CLUSTER, members)
    await until(lambda: accepted)
    began = reactor.seconds()
    await pair.links.stopService()
    assert reactor.seconds() - began < 1
    await maybeDeferred(mute.stopListening)
