"""A Raft server whose state machine adds up numbers: python total.py DIR NUMBER..."""

import sys
from functools import partial
from pathlib import Path

from twisted.internet.task import react
from zope.interface import implementer

from hraftd.clock import use_monotonic_time
from hraftd.common.retry import Retrier
from hraftd.interfaces import IStateMachine
from hraftd.peers.inbound import PeerFactory
from hraftd.peers.links import PeerLinks
from hraftd.raft.configuration import Server
from hraftd.raft.errors import NotLeader
from hraftd.server import RaftServer
from hraftd.storage import SqliteStorage


@implementer(IStateMachine)
class Total:
    """A running total. Each command is a number to add."""

    def __init__(self):
        self.total = 0

    def apply(self, index, command):
        try:
            self.total += int(command)
        except ValueError:
            # Every server gets the same error, so it is an ordinary result.
            return {"error": "this is not a number"}
        return {"total": self.total}

    def snapshot(self):
        yield str(self.total).encode()

    def restore(self):
        return Restoration(self)


class Restoration:
    """A total that is being read from a snapshot."""

    def __init__(self, machine):
        self.machine, self.content = machine, b""

    def add(self, piece):
        self.content += piece

    def finish(self):
        self.machine.total = int(self.content)


async def main(reactor, folder, *numbers):
    # Twisted's own time follows the wall clock, and elections must not.
    use_monotonic_time(reactor)
    me = Server("node0", "localhost:12000")
    storage = SqliteStorage(Path(folder), me.id, reactor)
    links = PeerLinks(me.id, reactor)
    server = RaftServer(me.id, storage, Total(), links, reactor)
    if server.cluster_id is None:
        # The server has no data yet, so start a new cluster.
        server.bootstrap(me)
    server.startService()
    links.startService()
    port = reactor.listenTCP(12000, PeerFactory(server, reactor))

    retrier = Retrier(reactor, seconds=2.0)
    for number in numbers:
        propose = partial(server.propose, number.encode())
        # Retry until the server is elected, which even a lone server must be.
        applied = await retrier.call(propose, NotLeader)
        print(applied.index, applied.result)

    await port.stopListening()
    await links.stopService()
    await server.stopService()


react(main, sys.argv[1:])
