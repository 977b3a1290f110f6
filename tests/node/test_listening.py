"""What happens to the connections that wait at a port when it pauses or closes."""

import socket
import sys
from contextlib import ExitStack
from select import select

import pytest
from twisted.internet import tcp
from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactor

from hraftd.node.listening import Listener
from tests.tools.processes import DEADLINE


class Host(MemoryReactor, Factory):
    """Opens a real port on loopback, but accepts connections only when told to."""

    accepted = 0

    def listenTCP(self, number, factory, backlog, interface):
        self.port = tcp.Port(number, factory, backlog, interface, self)
        self.port.startListening()
        # Twisted adapts this to the load, and would leave the other clients waiting.
        self.port.numberAccepts = 1
        return self.port

    def buildProtocol(self, address):
        self.accepted += 1


@pytest.mark.skipif(sys.platform != "linux", reason="the backlog may fill later")
@pytest.mark.parametrize("is_resumed", [False, True])
def test_closing_accepts_the_waiting_clients_unless_the_port_is_paused(is_resumed):
    host = Host()
    listener = Listener(host, "tcp:0:interface=127.0.0.1", host, option="--haddr")
    listener.startService()
    listener.pause()
    assert not host.getReaders()
    with ExitStack() as clients:
        for _ in range(3):
            address = host.port.socket.getsockname()
            clients.enter_context(socket.create_connection(address))
        assert select([host.port], [], [], DEADLINE)[0]
        if is_resumed:
            listener.resume()
            assert host.getReaders() == [host.port]
        listener.stopService()
    assert host.accepted == (3 if is_resumed else 0)
    listener.resume()
    assert not host.getReaders()
