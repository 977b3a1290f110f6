"""A cluster whose keys are mirrored, and the faults that a mirror must survive."""

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.web.client import Agent

from hraftd.client import Client
from hraftd.client.transport.agents import new_pool
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set
from tests.tools.servers import member
from tests.tools.site_cluster import SiteCluster

if TYPE_CHECKING:
    from random import Random

KEYS = [f"p/{letter}" for letter in "abcdefg"]


class MirroredCluster:
    """Three nodes in memory, and a client whose mirrors are compared with them."""

    def __init__(self, endpoints: str = "abc") -> None:
        self.cluster = SiteCluster()
        self.group, self.network = self.cluster.group, self.cluster.network
        clock = self.group.clock
        agent = Agent.usingEndpointFactory(clock, self.network, new_pool(clock))
        addresses = [member(name).http for name in endpoints]
        self.client = Client(addresses, reactor=clock, agent=agent, timeout=60)

    def pass_time(self, seconds: float) -> None:
        self.network.settle(*[0.05] * round(seconds / 0.05))

    def write(self, command: Set | Delete) -> None:
        """Propose a command if there is a leader; it may or may not be committed."""
        if self.group.has_leader():
            proposal = self.group.leader().propose(encode_command(command))
            proposal.addErrback(lambda _: None)

    def before_each_page(self, action) -> None:
        session = self.client._session
        send_call = session.send

        def send_after_action(call):
            if (call.request.method, call.request.path) == ("GET", "/key"):
                action()
            return send_call(call)

        session.send = send_after_action

    def open_mirror(self):
        mirror = self.client.mirror("p/")
        return mirror, Deferred.fromCoroutine(mirror.__aenter__())

    def stored(self) -> dict[str, str]:
        store = self.group.stores[self.group.leader().server_id]
        return {key: held.value for key, held in store.page("p/", None, 99).items}

    def assert_converges(self, mirror, opening: Deferred, seconds: float = 10) -> None:
        for _ in range(round(seconds / 0.5)):
            self.pass_time(0.5)
            if opening.called and self.group.has_leader() and mirror == self.stored():
                return
        assert dict(mirror) == self.stored()


class Chaos:
    """Changes keys, and breaks whatever a mirror depends on."""

    def __init__(self, world: MirroredCluster, rng: Random) -> None:
        self.world, self.rng = world, rng

    def step(self) -> None:
        actions = {
            self.set_keys: 6,
            self.delete_keys: 6,
            self.end_streams: 1,
            self.lose_history: 1,
            self.cut_off_node: 0.2,
            self.take_snapshot: 0.2,
        }
        [action] = self.rng.choices(list(actions), list(actions.values()))
        action()

    def set_keys(self) -> None:
        keys = self.rng.sample(KEYS, self.rng.randint(1, 4))
        self.world.write(Set(tuple((key, str(self.rng.random())) for key in keys)))

    def delete_keys(self) -> None:
        for key in self.rng.sample(KEYS, self.rng.randint(1, 4)):
            self.world.write(Delete(key))

    def _watchers(self) -> list:
        sites = self.world.network.sites.values()
        return [watcher for site in sites for watcher in site._watchers._all]

    def end_streams(self) -> None:
        for watcher in self._watchers():
            watcher.end()

    def lose_history(self) -> None:
        for watcher in self._watchers():
            watcher.miss()

    def cut_off_node(self) -> None:
        self.world.group.heal()
        self.world.group.cut(self.rng.choice("abc"))

    def take_snapshot(self) -> None:
        """Compact a node's log, so that a lagging follower needs a snapshot."""
        server = self.world.group.servers[self.rng.choice("abc")]
        server.take_snapshot().addErrback(lambda _: None)
