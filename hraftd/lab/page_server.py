"""
Serves the laboratory's page, in a thread of the parent process.

The thread has a reactor of its own. The address is known before anything of Twisted is
imported, which takes a while: until then connections wait in the system's queue.
"""

from __future__ import annotations

import secrets
import socket
import threading
from typing import TYPE_CHECKING, Any

from hraftd.lab.laboratory import Laboratory

if TYPE_CHECKING:
    from hraftd.lab.children import Nodes

#: Seconds between two looks at what the nodes have reported.
_EVERY = 0.04

#: Seconds for the thread to end.
_STOP = 5.0


class PageServer:
    """A server for one page, which only whoever knows its address can open."""

    def __init__(self, nodes: Nodes, times: int) -> None:
        """
        Take a free port of this machine. Nobody else can reach it.

        :param times: how many times slower than usual the nodes are at first.
        """
        self._socket = socket.create_server(("127.0.0.1", 0))
        self._socket.setblocking(False)
        self._port = self._socket.getsockname()[1]
        self._secret = secrets.token_urlsafe(18)
        #: What to open in a browser. It has the secret in it.
        self.address = f"http://127.0.0.1:{self._port}/{self._secret}/"
        self._laboratory = Laboratory(nodes, times)
        self._security = nodes.security
        #: Whether to show the cluster. Before, the page says that it waits.
        self.is_ready = False
        self._is_over = False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Close the page, and change nothing more."""
        self._is_over = True
        if self._thread.is_alive():
            self._thread.join(_STOP)
        self._socket.close()

    def _run(self) -> None:
        from twisted.internet.selectreactor import SelectReactor
        from twisted.internet.task import LoopingCall
        from twisted.web.server import Site

        from hraftd.clock import use_monotonic_time
        from hraftd.lab.routes import Guard, Routes
        from hraftd.security.access import of_administrator
        from hraftd.web.request import PlainRequest

        reactor: Any = SelectReactor()
        use_monotonic_time(reactor)
        access = None if self._security is None else of_administrator(self._security)
        routes = Routes(self._laboratory, reactor, access)
        site: Any = Site(Guard(self._secret, self._port, routes), reactor=reactor)
        site.requestFactory = PlainRequest
        site.noisy = False
        reactor.adoptStreamPort(self._socket.fileno(), socket.AF_INET, site)

        def poll() -> None:
            if self._is_over:
                reactor.stop()
            elif self.is_ready and not routes.is_ready:
                self._laboratory.change_speed(self._laboratory.times)
                routes.begin()
            routes.poll()

        looking = LoopingCall(poll)
        looking.clock = reactor
        looking.start(_EVERY)
        reactor.run(installSignalHandlers=False)
