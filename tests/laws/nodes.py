"""The laws' cluster: whole nodes in virtual time, which are used through HTTP."""

from contextlib import contextmanager
from random import Random

from attrs import evolve
from twisted.internet.protocol import ClientFactory

from hraftd.client import Client
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.simulator.whole.system.reactor import SimulatedReactor
from tests.node.joining.test_founders import host_of
from tests.node.test_history_start import Nodes
from tests.tools.etcd_json import encoded


class Cluster(Nodes):
    """Nodes with a given tuning, whose leader a test can choose."""

    tuning = DEFAULT_TUNING

    def __init__(self, directory, names):
        super().__init__(directory, names)
        #: The headers that identify the user of a request, unless it has others.
        self.credentials = {}

    def begin(self, line, body=b"", headers=None, name=""):
        return super().begin(line, body, self.credentials | (headers or {}), name)

    def _run(self, settings, reactor, system):
        super()._run(settings, reactor, evolve(system, tuning=self.tuning))

    def elect(self, name):
        self.succeed("POST /leader?forward", {"id": name}, name=name)
        self.wait(0.2)

    @property
    def leader(self):
        """The name of the node that leads, if exactly one believes so."""
        leaders = [name for name, it in self.nodes.items() if it.server.leads]
        return leaders[0] if len(leaders) == 1 else None

    def links(self, name):
        """Return the links between a node and the others, in both directions."""
        others = (host_of(it) for it in self.names if it != name)
        return [(host_of(name), it)[::way] for it in others for way in (1, -1)]

    def stop(self, name):
        """Begin a graceful stop, and return its ``Deferred``."""
        with self.program(name).running():
            return self.nodes[name].stopService()

    def connect(self, protocol, name, port=2379):
        factory = ClientFactory.forProtocol(lambda: protocol)
        with self.user.running():
            self._user.connectTCP(host_of(name), port, factory)
        self.until(lambda: protocol.connected, step=0.001)
        return protocol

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

    def new_client(self, number, **options):
        """Return a client of ``a`` on a host of its own, and that host's reactor."""
        reactor = SimulatedReactor(self.network, f"user{number}", f"10.0.2.{number}")
        with reactor.program.running():
            address = f"{host_of('a')}:2379"
            rng = Random(self.rng.random())
            return Client(address, reactor=reactor, rng=rng, **options), reactor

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


def log_in(cluster, name, password):
    """Return the headers of an etcd user's requests."""
    reply = cluster.succeed(*etcd("auth/authenticate", name=name, password=password))
    return {"Authorization": reply.content["token"]}


def enable_authentication(cluster):
    """Return the headers of root's requests."""
    cluster.succeed(*etcd("auth/user/add", name="root", password="secret"))
    cluster.succeed(*etcd("auth/user/grant", user="root", role="root"))
    cluster.succeed(*etcd("auth/enable"))
    return log_in(cluster, "root", "secret")


def etcd(method, headers=None, **fields):
    """Return the request line, the body and the headers of a call to etcd's API."""
    return f"POST /v3/{method}", encoded(fields), headers or {}
