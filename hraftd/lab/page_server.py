"""
Serves the ``hraftd dev`` web page from a thread of the parent process.

The thread runs its own reactor. The socket is bound before the slow import of Twisted,
so the address is known at once; early connections wait in the listen backlog.
"""

from __future__ import annotations

import secrets
import socket
import threading
from typing import TYPE_CHECKING, Any

from hraftd.lab.laboratory import Laboratory

if TYPE_CHECKING:
    from hraftd.lab.children import Nodes

#: Seconds between polls of the nodes' reports.
_POLL_SECONDS = 0.04

#: Seconds to wait for the thread to end.
_STOP_TIMEOUT = 5.0


class PageServer:
    """Serves the ``hraftd dev`` page at a URL that contains a secret access token."""

    def __init__(self, nodes: Nodes, slowdown: int) -> None:
        """
        Bind a free port on the loopback interface.

        :param slowdown: the initial slow-motion factor.
        """
        self._socket = socket.create_server(("127.0.0.1", 0))
        self._socket.setblocking(False)
        self._port = self._socket.getsockname()[1]
        self._secret = secrets.token_urlsafe(18)
        #: The URL to open in a browser, including the secret.
        self.address = f"http://127.0.0.1:{self._port}/{self._secret}/"
        self._laboratory = Laboratory(nodes, slowdown)
        self._security = nodes.security
        #: Whether to show the cluster. Until then, the page says that it is waiting.
        self.is_ready = False
        self._is_stopping = False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        """Start serving the page from a new thread."""
        self._thread.start()

    def stop(self) -> None:
        """Stop the server, so that the web page can no longer change the cluster."""
        self._is_stopping = True
        if self._thread.is_alive():
            self._thread.join(_STOP_TIMEOUT)
        self._socket.close()

    def _run(self) -> None:
        """Run a reactor that serves the routes, until :meth:`stop` is called."""
        from twisted.internet.selectreactor import SelectReactor
        from twisted.internet.task import LoopingCall
        from twisted.web.server import Site

        from hraftd.clock import use_monotonic_time
        from hraftd.lab.routes import Guard, Routes
        from hraftd.node.web.connections.request import PlainRequest
        from hraftd.security.access import for_administrator

        reactor: Any = SelectReactor()
        use_monotonic_time(reactor)
        access = None if self._security is None else for_administrator(self._security)
        routes = Routes(self._laboratory, reactor, access)
        site: Any = Site(Guard(self._secret, self._port, routes), reactor=reactor)
        site.requestFactory = PlainRequest
        site.noisy = False
        reactor.adoptStreamPort(self._socket.fileno(), socket.AF_INET, site)

        def poll() -> None:
            if self._is_stopping:
                reactor.stop()
            elif self.is_ready and not routes.is_ready:
                self._laboratory.change_speed(self._laboratory.slowdown)
                routes.mark_ready()
            routes.poll()

        polling = LoopingCall(poll)
        polling.clock = reactor
        polling.start(_POLL_SECONDS)
        reactor.run(installSignalHandlers=False)
