"""Groups of three servers, and ways to wait for their results."""

from typing import TYPE_CHECKING

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import Entry, HardState
from hraftd.server.raft_server import RaftServer
from hraftd.storage.memory_storage import MemoryStorage
from tests.tools.peers import build_links
from tests.tools.servers import ServerGroup, member, set_command

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.raft.configuration import Server


def cluster(names, **options):
    group = ServerGroup(**options)
    group.first(names[0])
    for name in names[1:]:
        group.join(name)
    group.ticks(5)
    return group


def stored_cluster(names):
    """Return the storage of a server that has only its cluster's first entry."""
    storage = MemoryStorage()
    storage.load()
    members = Configuration(tuple(map(member, names)))
    storage.save(HardState(1), [Entry(1, 1, members)], "id")
    return storage


def unconnected(storage=None, **options):
    """Return server ``a``, unstarted and without a group, and its clock."""
    clock = MemoryReactorClock()
    # Nothing may depend on a clock that begins at 0.
    clock.advance(1000)
    storage = storage or MemoryStorage()
    peers = build_links("a", clock)
    return RaftServer("a", storage, KeyValueStore(), peers, clock, **options), clock


def outcome(group, answer, ticks=400):
    outcomes = []
    answer.addBoth(outcomes.append)
    group.until(lambda: bool(outcomes), ticks)
    return outcomes[0]


class ChangesTestCase(SynchronousTestCase):
    """Three voters; a leads."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.a = self.group.first("a")
        self.b, self.c = self.group.join("b"), self.group.join("c")
        self.group.ticks(5)

    def done(self, change: Deferred[int], ticks: int = 10) -> int:
        self.group.ticks(ticks)
        return self.successResultOf(change)

    def write(self, server: RaftServer) -> None:
        answer = server.propose(set_command("k", "v"))
        self.group.ticks(2)
        self.successResultOf(answer)

    def member(self, server_id: str) -> Server:
        found = self.a.status().configuration.get(server_id)
        assert found is not None
        return found
