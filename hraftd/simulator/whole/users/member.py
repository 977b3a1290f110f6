"""The real ``TwistedMember``, on a simulated node instead of a thread of its own."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import deferLater

from hraftd.replicated.member import TwistedMember
from hraftd.replicated.remote.callee import MemberCallee
from hraftd.replicated.runtime.service import ReplicatedService
from hraftd.simulator.whole.probes import after
from hraftd.simulator.whole.users.guestbook import interface_of
from hraftd.simulator.whole.users.user import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from hraftd.replicated.runtime.waits import CallSoon
    from hraftd.simulator.whole.machines import RunningNode


class _SameThread:
    """The stand-in for :class:`~hraftd.client.threaded.background.Background`."""

    def __init__(self, reactor: Any) -> None:
        self.reactor = reactor
        self.call_soon = reactor.callFromThread

    def begin(
        self, work: Callable[[], Any], notify: Callable[[object], object]
    ) -> Callable[[], None]:
        running = maybeDeferred(work).addBoth(notify)
        return lambda: self.reactor.callFromThread(running.cancel)


class HostedMember(TwistedMember[Any]):
    """Hosts a class in a node that has just started."""

    def __init__(self, cls: type, running: RunningNode, rng: Random) -> None:
        self.reactor: Any = running.reactor
        thread: Any = _SameThread(self.reactor)
        node = self._node = running.node
        self._application, interface = interface_of(cls)
        self._thread = thread
        self._process = os.getpid()
        self._waits = {}
        self.service = self._service = ReplicatedService(
            self._application,
            node.server,
            node.gateway,
            self.reactor,
            session=rng.getrandbits(63),
            timeout=TIMEOUT,
            on_failure=running.fail,
        )
        callee = MemberCallee(interface, self.service, node, self.reactor, rng)
        node.gateway.application.attach(self.service, callee)
        self.service.startService()
        after(node, "stopService", lambda stopped: stopped.addCallback(self._close))

    def _close(self, _: object) -> Deferred[None]:
        """End the pending calls, and give the callers a moment to learn of it."""
        self.service.close("the member has stopped")
        return deferLater(self.reactor, 0.001)

    def _event_loop(self) -> tuple[object, CallSoon]:
        return self.reactor, self.reactor.callFromThread
