"""
Forwards client requests to the leader from a node that is not the leader.

A request makes at most one hop: the leader either serves it or declines it. If there is
no leader, or the server that was contacted is no longer the leader, the request has had
no effect, so it is retried for as long as an election takes. But a request that a
leader received and did not answer is never sent again, because it may already have been
executed (see fluree issue 1839). Its outcome is reported as unknown, at the latest soon
after this node learns of another leader (see :mod:`hraftd.server.requests.forwarded`).

If a leader's response is lost, the client gets a 504. If the leader has frozen, that
504 comes half a second after the node learns of the next leader.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraftd.common.timeouts import with_timeout
from hraftd.errors import LeaderUnreachable, NoResponse, Stopped
from hraftd.interfaces import Applied, ClientRequest
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.writes.outcomes import Written
from hraftd.raft.errors import NotLeader
from hraftd.server.requests.refusals import ERROR_MAPPINGS
from hraftd.server.waiters import Waiters

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from twisted.internet.interfaces import IReactorTime

    from hraftd.common.retry import Retrier
    from hraftd.interfaces import LeaderRequest
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer


#: The longest that a node waits, in seconds, to apply a write that it has forwarded.
SEEN_SECONDS = 1.0

#: The errors that the leader returns, or that this node raises before sending. After
#: any other error, the outcome is unknown.
_DEFINITE_ERRORS = (CancelledError, *ERROR_MAPPINGS)


class OnFollower(Enum):
    """What a follower does with a request that only the leader can serve."""

    #: Decline it, and name the leader.
    ERROR = "error"
    #: Redirect the client to the leader.
    REDIRECT = "redirect"
    #: Forward it to the leader, and return the leader's response.
    FORWARD = "forward"


class _LeaderStopped(Stopped):
    """The leader is stopping. Another will be elected, so a retry makes sense."""


class Forwarding:
    """Forwards requests to the leader when this node cannot serve them itself."""

    _log = Logger()

    def __init__(
        self,
        server: RaftServer,
        store: KeyValueStore,
        clock: IReactorTime,
        retrier: Retrier,
    ) -> None:
        self._server = server
        self._store = store
        self._clock = clock
        self._retrier = retrier
        #: The requests in flight, and the callers waiting for them to finish.
        self._in_flight: dict[Deferred[Any], None] = {}
        self._drained: Waiters[None, None] = Waiters()
        self._draining = False

    def count(self) -> int:
        """Return the number of forwarded requests in flight."""
        return len(self._in_flight)

    def propose(
        self, command: bytes, since: int | None, users_revision: int | None
    ) -> Deferred[Written]:
        """Propose a command on this server; its outcome has the index for clients."""
        # The callback runs before the next entry is applied, which may be a restore.
        applied = self._server.propose(command, since, users_revision)
        return applied.addCallback(self._with_own_offset)

    def _with_own_offset(self, applied: Applied) -> Written:
        return Written(self._store.client_index(applied.index), applied.result)

    def at_leader[Done](
        self,
        here: Callable[[], Deferred[Done]],
        request: LeaderRequest,
        seconds: float,
    ) -> Deferred[Done]:
        """
        Serve a request locally if this server is the leader, or else forward it.

        :param here: tries to serve the request on this server.
        :param seconds: the timeout of the request.
        :return: fires or fails with the response of this server or of the leader. It
            can also fail with :exc:`~hraftd.errors.LeaderUnreachable` or
            :exc:`~hraftd.errors.NoResponse`. A :exc:`~hraftd.raft.errors.NotLeader`
            error never names another leader.
        """
        deadline = self._clock.seconds() + seconds

        def forward(failure: Failure) -> Deferred[Done]:
            # Raising the failure would tie it to this frame, and so to the request.
            if failure.check(NotLeader) is None:
                return fail(failure)
            availability.require(self._server, Need.FORWARDING)
            # Part of the timeout may be used up, because this server holds requests
            # back during a leadership transfer.
            return self._send(request, max(0.0, deadline - self._clock.seconds()))

        return self._retrier.call(
            lambda: here().addErrback(forward),
            NotLeader,
            LeaderUnreachable,
            _LeaderStopped,
        )

    def _send(self, request: LeaderRequest, seconds: float) -> Deferred[Any]:
        if self._draining:
            return fail(Stopped("this server is stopping"))

        def ended(result: object) -> object:
            del self._in_flight[response]
            if self._drained and not self._in_flight:
                self._drained.answer(None)
            return result

        def failed(failure: Failure) -> Failure:
            if failure.check(Stopped):
                return Failure(_LeaderStopped())
            if failure.check(NotLeader):
                # The client asked this node to find the leader, not to name it.
                return Failure(NotLeader(None))
            if failure.check(*_DEFINITE_ERRORS):
                return failure
            # Logged at debug level: when a leader dies, thousands may be in flight.
            self._log.debug("no response to a forwarded request", failure=failure)
            return Failure(NoResponse())

        response: Deferred[Any] = self._server.ask_leader(request, seconds)
        response.addErrback(failed)
        if isinstance(request, ClientRequest):
            response.addCallback(self._until_applied_locally)
        self._in_flight[response] = None
        return response.addBoth(ended)

    def _until_applied_locally(self, applied: Applied) -> Deferred[Written]:
        """
        Wait until this node has applied the write too, and convert its index.

        The client's next request may read the key from this node, and should see the
        new value. If this node does not apply the write in time, the write is still
        reported as successful, because the leader has committed it. The node does not
        wait if it is stopping, is already a second behind, or has a hung disk.
        """
        seen = self._server.until_applied(applied.index)
        # This node's own offset may be from before or after a restore.
        outcome = Written(applied.index + (applied.index_offset or 0), applied.result)
        is_lagging = self._server.health.lag >= SEEN_SECONDS
        return with_timeout(
            self._clock,
            0 if is_lagging else SEEN_SECONDS,
            seen.addBoth(lambda _: outcome),
            lambda: outcome,
        )

    def drain(self, seconds: float) -> Deferred[None]:
        """
        Stop forwarding requests, and wait for those in flight.

        :return: fires when all of them have finished, or after ``seconds``.
        """
        self._retrier.end()
        self._draining = True
        drained = self._drained.add(None) if self._in_flight else succeed(None)
        return with_timeout(self._clock, seconds, drained, lambda: None)
