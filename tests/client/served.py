"""An in-memory node on a real port, for clients without a reactor."""

from typing import TYPE_CHECKING, Any

from twisted.internet.task import Clock, LoopingCall

from hraftd.client.threaded.background import Background
from hraftd.node.gateway.expiry import Expiry
from hraftd.security.credentials import NodeSecurity
from hraftd.security.tls import TlsFactory
from tests.tools.sites import build_site
from tests.web import OneNode

if TYPE_CHECKING:
    from pathlib import Path


class Counted(TlsFactory):
    count = 0

    def buildProtocol(self, addr: Any) -> Any:
        self.count += 1
        return super().buildProtocol(addr)


class ServedNode:
    """A single-node cluster that runs in its own thread."""

    def __init__(self, directory: Path | None = None) -> None:
        """
        Make the node the leader, and start listening.

        :param directory: if given, the node is secure and uses this directory.
        """
        self.background = Background()
        self.factory: Any = None
        self.address = self.background.wait(lambda: self._listen(directory))

    def _listen(self, directory: Path | None) -> str:
        clock = Clock()
        node = OneNode(clock)
        Expiry(node.server, node.store, clock).startService()
        reactor: Any = self.background.reactor
        self._last = reactor.seconds()

        def pass_time() -> None:
            now = reactor.seconds()
            clock.advance(now - self._last)
            self._last = now

        turning = LoopingCall(pass_time)
        turning.clock = reactor
        turning.start(0.002)
        self.factory = node.site
        if directory is not None:
            security = NodeSecurity(directory, [], reactor)
            site = build_site(node.gateway, node.server, clock, security=security)
            self.factory = Counted(
                site,
                lambda: security.current.certificates.http,
                answer_to_plain=site.answer_to_plain,
            )
        port = reactor.listenTCP(0, self.factory, interface="127.0.0.1")
        return f"127.0.0.1:{port.getHost().port}"

    def end(self) -> None:
        self.background.end()
