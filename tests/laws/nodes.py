"""The laws' cluster: whole nodes in virtual time, which are used through HTTP."""

from contextlib import contextmanager
from random import Random

from attrs import evolve

from hraftd.client import Client
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.simulator.whole.system.reactor import SimulatedReactor
from tests.node.joining.test_founders import host_of
from tests.node.test_history_start import Nodes
from tests.tools.etcd_json import encoded


class Cluster(Nodes):
    """Nodes with a given tuning, whose leader a test can choose."""

    tuning = DEFAULT_TUNING

    def _run(self, settings, reactor, system):
        super()._run(settings, reactor, evolve(system, tuning=self.tuning))

    def elect(self, name):
        self.succeed("POST /leader?forward", {"id": name}, name=name)
        self.wait(0.2)

    def restart(self, leader="a"):
        self.kill(self.names)
        self.boot()
        self.elect(leader)

    def disk(self, name):
        return self._parts[name][1].disk

    def program(self, name):
        return self._parts[name][0].program

    @property
    def user(self):
        return self._user.program

    def new_client(self, number):
        """Return a client of ``a`` on a host of its own, and that host's reactor."""
        reactor = SimulatedReactor(self.network, f"user{number}", f"10.0.2.{number}")
        with reactor.program.running():
            address = f"{host_of('a')}:2379"
            rng = Random(self.rng.random())
            return Client(address, reactor=reactor, rng=rng), reactor

    def is_listening(self, name):
        return (host_of(name), 2379) in self.network.listeners


@contextmanager
def running(directory, names, tuning=DEFAULT_TUNING, prepare=lambda _: None):
    """Run a cluster that ``a`` leads, after ``prepare`` has been called with it."""
    directory.mkdir(exist_ok=True)
    cluster = Cluster(directory, names)
    cluster.tuning = tuning
    prepare(cluster)
    try:
        cluster.boot()
        cluster.elect("a")
        yield cluster
    finally:
        cluster.kill("".join(cluster.nodes))


def etcd(method, **fields):
    """Return the request line, the body and the headers of a call to etcd's API."""
    return f"POST /v3/{method}", encoded(fields), {}
