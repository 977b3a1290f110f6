"""
A simulated server's links to the other members.

The links are real (:mod:`hraftd.peers.links`). Only their connections
(:mod:`hraftd.testing.testbed.network`) and the handshake are simulated. A server
accepts a ``Hello`` handshake only from its own cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraftd.errors import Stopped, WrongCluster
from hraftd.peers.link import awaits_connection
from hraftd.peers.links import PeerLinks
from hraftd.peers.outbound import ANSWER_SECONDS, NotConnected
from hraftd.testing.testbed.network import Connection, MessageStream

if TYPE_CHECKING:
    from random import Random

    from twisted.internet.interfaces import IReactorTime

    from hraftd.raft.configuration import Server
    from hraftd.raft.messages import Call, Response
    from hraftd.server.raft_server import RaftServer
    from hraftd.testing.testbed.checks.monitor import Monitor
    from hraftd.testing.testbed.clock import Process
    from hraftd.testing.testbed.network import Network


class SimulatedPeers(PeerLinks):
    """A server's links to its peers, which connect over the simulated network."""

    def __init__(
        self,
        server_id: str,
        network: Network,
        monitor: Monitor,
        process: Process,
        clock: IReactorTime,
        rng: Random,
    ) -> None:
        super().__init__(server_id, clock, rng=rng)
        self._network = network
        self._monitor = monitor
        self._process = process
        MultiService.startService(self)

    def enforce_floors(self, floors: object) -> None:
        """Do without floors, which need connections that keep messages in order."""

    def call(self, call: Call) -> Deferred[Response]:
        if self.is_linked(call.to) or awaits_connection(call):
            self._monitor.called(self._server_id, call)
        return super().call(call)

    def _dial(self, server: Server) -> Deferred[Any]:
        """Connect to a server and send the ``Hello`` handshake."""
        opening: Deferred[Connection] = Deferred()
        address = server.raft
        cluster_id = self._cluster_id
        assert cluster_id is not None
        late = Failure(NotConnected(f"no server is responding at {address}"))
        opening.addTimeout(ANSWER_SECONDS, self._clock, lambda *_: late)

        def over(error: Exception) -> None:
            if not opening.called:
                opening.errback(error)

        machine = self._network.machines.machine_at(address)
        if machine is None:
            return opening
        there = self._network.path(self._server_id, machine)
        back = MessageStream(
            self._network, self._network.path(machine, self._server_id), self._process
        )

        def hello() -> None:
            found = self._network.machines.listening_at(address)
            if found is None:
                if self._network.machines.is_up(machine):
                    back.send(
                        0, over, NotConnected(f"nothing is listening at {address}")
                    )
                return
            self._network.world.after(0, found[0], greeted, *found)

        def greeted(answerer: Process, peer: RaftServer) -> None:
            if peer.server_id != server.id:
                back.send(0, over, NotConnected(f"it is {peer.server_id}"))
                return
            admitted = peer.admit(cluster_id, self._server_id)
            admitted.addCallback(lambda _: back.send(0, opened, answerer, peer))
            admitted.addErrback(refused)

        def refused(failure: Failure) -> None:
            failure.trap(WrongCluster, Stopped)
            back.send(0, over, NotConnected(failure.getErrorMessage()))

        def opened(answerer: Process, peer: RaftServer) -> None:
            if opening.called:
                return
            connection = Connection(
                self._network,
                self._monitor,
                self._clock,
                self._process,
                answerer,
                peer,
                MessageStream(self._network, there, answerer),
                back,
            )
            self._network.connections[connection] = None
            opening.callback(connection)

        # The listening process is not known until this message arrives.
        stream = MessageStream(self._network, there, self._network.nobody)
        stream.send(0, hello)
        return opening
