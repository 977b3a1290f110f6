"""Clients of a real node in memory, on a virtual clock."""

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from hraftd.client.transport.waiters import sleep
from hraftd.node.gateway.expiry import Expiry
from tests.client import A, World
from tests.web import OneNode

if TYPE_CHECKING:
    from hraftd.client import Lock, VersionedValue


class RealWorld(World):
    """A client of a real cluster of one."""

    def __init__(self, **options: Any) -> None:
        super().__init__(A, **options)
        self.node = OneNode(self.clock)
        Expiry(self.node.server, self.node.store, self.clock).startService()
        self.open_gate()
        self.other = self.new_client((A,), **options)

    def open_gate(self) -> None:
        """Make the node reachable."""
        self.network.sites[A] = self.node.site

    def close_gate(self) -> None:
        """Make the node unreachable."""
        del self.network.sites[A]
        for connection in self.network.open_connections:
            connection.server.reset()
        self.pass_time()

    def get(self, key: str) -> VersionedValue | None:
        return self.result_of(self.other.get(key))


def distant_client(world, seconds):
    """Return a client whose requests take some time to arrive."""
    client = world.new_client((A,))
    exchange = client._session.connections.exchange

    async def delayed(*arguments):
        await sleep(world.clock, seconds)
        return await exchange(*arguments)

    client._session.connections.exchange = delayed
    return client


def record_requests(client):
    """Return a list that collects the paths of a client's requests."""
    paths, exchange = [], client._session.connections.exchange

    def recording(address, request, *rest):
        paths.append(request.path)
        return exchange(address, request, *rest)

    client._session.connections.exchange = recording
    return paths


def record_timeouts(client):
    """Return a list that collects the seconds that each request may take."""
    timeouts, exchange = [], client._session.connections.exchange

    def recording(address, request, timeout, *rest):
        timeouts.append(timeout.limit)
        return exchange(address, request, timeout, *rest)

    client._session.connections.exchange = recording
    return timeouts


def take(world: RealWorld, lock: Any) -> Lock:
    taken: Lock = world.result_of(lock.__aenter__())
    return taken


def leave(world: RealWorld, lock: Any) -> None:
    """Release a lock as a block does when it exits normally."""
    world.result_of(lock.__aexit__(None, None, None))


def add_dead_waiter(world, name):
    client = world.new_client((A,))
    client.lock(name, 60).acquire().addErrback(lambda _: None)
    world.pass_time(0.1)
    client._session.connections.exchange = lambda *_: Deferred()


def without_sets(watch):
    @asynccontextmanager
    async def watch_removals(*arguments, **options):
        async with watch(*arguments, **options) as changes:
            yield (change async for change in changes if change.kind != "set")

    return watch_removals
