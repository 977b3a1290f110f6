"""Logs whose entries carry many writes."""

from random import Random

from twisted.internet.task import Clock

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Timestamped
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Put
from hraftd.node.kv.store import KeyValueStore
from hraftd.server.raft_server import RaftServer
from hraftd.storage.memory_storage import MemoryStorage
from tests.tools.peers import build_links
from tests.tools.servers import member

_ENTRIES = 190


def start(storage):
    clock, store = Clock(), KeyValueStore()
    server = RaftServer(
        "a", storage, store, build_links("a", clock), clock, rng=Random(0)
    )
    return server, store, clock


def restart_after_shared_puts(writes_per_entry, meter):
    """Restart a store that has the same few keys at either size."""
    storage = MemoryStorage()
    server, _, clock = start(storage)
    server.bootstrap(member("a"))
    server.startService()
    clock.pump([0.025] * 4)
    puts = [Put(b"key%d" % (number % 10)) for number in range(writes_per_entry)]
    batch = EtcdBatch(tuple(map(EtcdCommand.of, puts)), 0)
    for _ in range(_ENTRIES):
        server.propose(encode_command(Timestamped(0, batch)))
        clock.advance(0)
    server.stopService()
    with meter:
        server, store, clock = start(storage)
        server.startService()
        clock.pump([0.025] * 4)
    assert f" {_ENTRIES * writes_per_entry // 10} " in store.get("etcd/key/key0").value
