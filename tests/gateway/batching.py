"""Submits writes to gateways, so that they can share entries."""

from typing import TYPE_CHECKING

from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.gateway import Gateway
from hraftd.node.gateway.writes.outcomes import Written
from hraftd.node.kv.commands import Set
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Compare, Operation, Put, Range, Txn
from tests.tools.servers import ServerGroup
from tests.tools.sites import build_gateway

if TYPE_CHECKING:
    from hraftd.node.gateway.writes.batches import PendingWrite


def put(key: str, value: str = "v", ttl: int | None = None) -> Set:
    return Set(((key, value),), ttl)


class BatchingTestCase(SynchronousTestCase):
    """Three nodes and their clients. The first node is the leader."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.a = self.group.first("a")
        for name in "bc":
            self.group.join(name)
        self.group.ticks(5)
        self.requests = {name: self.serve(name) for name in "abc"}
        self.clients: list[PendingWrite] = []

    def serve(self, name: str) -> Gateway:
        running = self.group.machines[name].running
        return build_gateway(
            running.server, running.store, running.clock, write_timeout=2.0
        )

    def submit(self, write, idempotency_key=None, at="a", size=0, on_follower=None):
        if at != "a" and on_follower is None:
            on_follower = OnFollower.FORWARD
        pending = self.requests[at].write_batched(
            write, idempotency_key, size, on_follower
        )
        self.clients.append(pending)
        return pending

    def send(self, *pairs: tuple[str, str]) -> None:
        for key, value in pairs:
            self.submit(put(key, value), size=len(key) + len(value))

    def finish(self) -> list:
        """Wait for all clients, forget them, and return their outcomes."""
        self.group.until(lambda: all(each.is_done for each in self.clients))
        clients, self.clients = self.clients, []
        outcomes = [each.outcome for each in clients]
        return [each.value if isinstance(each, Failure) else each for each in outcomes]

    def outcomes(self) -> list[int]:
        """Return the index of each write that was applied."""
        outcomes = [each.outcome for each in self.clients]
        return [each.index for each in outcomes if isinstance(each, Written)]

    def errors(self) -> list[int]:
        """Return the status of each write that was refused."""
        outcomes = [each.outcome for each in self.clients]
        return [each.value.status for each in outcomes if isinstance(each, Failure)]

    def last_index(self) -> int:
        return self.a.status().last_log_index

    def value(self, key: str) -> str | None:
        found = self.group.stores["a"].get(key)
        return None if found is None else found.value


KEYS = [b"first", b"second", b"third"]
PUTS = [Put(key, b"v") for key in KEYS]


def submit(at, requests):
    return [at.write_etcd(EtcdCommand.of(it), OnFollower.FORWARD) for it in requests]


def outcomes(group, writes):
    group.until(lambda: all(write.is_done for write in writes), 1000)
    found = [write.outcome for write in writes]
    return [it.value if isinstance(it, Failure) else it for it in found]


def indexes(group, keys=KEYS):
    """Return the index at which ``b`` has stored each key."""
    found = [group.stores["b"].stored(f"etcd/key/{key.decode()}") for key in keys]
    return [it and it[0] for it in found]


def create_or_read(key):
    put, read = Operation(request_put=Put(key, b"v")), Operation(Range(key))
    return Txn([Compare(key)], [put], [read])
