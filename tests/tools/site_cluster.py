"""Three in-memory servers with their HTTP sites, without the rest of a node."""

from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from tests.tools.network import Network
from tests.tools.servers import ServerGroup, member
from tests.tools.sites import build_gateway, build_site
from tests.web import Answer, send

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.server.raft_server import RaftServer

#: Take snapshots only on request, and then discard the whole log.
POLICY = SnapshotPolicy(1 << 30, 1 << 40, 0, 0)


@define(eq=False)
class SiteCluster:
    """Three nodes with their HTTP sites; ``a`` is the leader."""

    group: ServerGroup = field(factory=lambda: ServerGroup(policy=POLICY))
    fast_path: bool = True
    #: The time of day at which the cluster was created.
    created_at: float = 1_800_000_000.0
    network: Network = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.network = Network(self.group.clock)
        self.group.first("a")
        for name in "bc":
            self.group.join(name)
        for name in "abc":
            self.serve(name)
        self.group.ticks(8)

    def serve(self, name: str, **options: object) -> None:
        """Give a server a new HTTP site, whose gateway has these options."""
        server = self.group.servers[name]
        store, clock = self.group.stores[name], self.group.clock
        gateway = build_gateway(
            server, store, clock, time_of_day=self.time_of_day, **options
        )
        site = build_site(gateway, server, clock, fast_path=self.fast_path)
        self.network.sites[member(name).http] = site

    def time_of_day(self) -> float:
        return self.created_at + self.group.clock.seconds()

    def start(self, name: str, *request: object) -> Deferred[Answer]:
        return send(self.network, member(name).http, *request)

    def wait(self, answer: Deferred[Answer]) -> Answer:
        def answered() -> bool:
            self.network.settle()
            return bool(answer.called)

        self.group.until(answered, 800)
        # The followers find out with the next heartbeat.
        self.group.ticks(8)
        assert isinstance(answer.result, Answer), answer.result
        return answer.result

    def ask(self, *request: object) -> Answer:
        return self.wait(self.start(*request))

    def found(self, key: str) -> set[int]:
        """Return the status codes with which the running nodes respond for a key."""
        self.group.ticks(2)
        names = [*self.group.servers]
        return {self.ask(name, "GET", f"/key/{key}").code for name in names}

    def ends(self, key: str, began: float) -> float:
        """Wait until a key is gone from every node; return how long it lived."""
        stores, servers = self.group.stores, self.group.servers
        self.group.until(
            lambda: all(stores[name].get(key) is None for name in servers), 4000
        )
        return self.group.clock.seconds() - began

    def elect(self) -> RaftServer:
        self.group.until(self.group.has_leader)
        leader = self.group.leader()
        self.group.until(lambda: leader.status().commit_index > 0)
        self.group.ticks(40)
        return self.group.leader()

    def catch_up(self) -> None:
        """Wait until all nodes have applied the same entries."""

        def places() -> set[tuple[int, int]]:
            every = [server.status() for server in self.group.servers.values()]
            return {(status.last_applied, status.last_log_index) for status in every}

        self.group.until(lambda: len(places()) == 1)
        states = {
            b"".join(self.group.stores[name].snapshot()) for name in self.group.servers
        }
        assert len(states) == 1

    def snapshot(self, name: str) -> None:
        assert self.ask(name, "POST", "/snapshot").code == 200
        status = self.group.servers[name].status()
        assert status.first_log_index > status.snapshot_index - 1

    def restart(self, name: str) -> None:
        stopping = self.group.servers[name].stopService()
        self.group.turn()
        assert stopping.called
        self.group.start(name)
        self.serve(name)
