"""
Ends a leadership as planned: for a stop, or before the leader is removed or demoted.

A transfer (:mod:`.transfers`) finishes the writes that the leader has accepted, and
holds back later ones until they can go to its successor. So every planned end of a
leadership is a transfer. The successor may be stopping too, which the leader may not
have heard yet; it then tries the next one.

The dissertation lets a leader commit its own removal (4.2.2). The other servers then
close their connections to it, although requests that they have forwarded still await
its response. So that is only the fallback for a leader that finds no successor.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraftd.errors import LeadershipLost, TransferFailed
from hraftd.raft.errors import CannotTransfer
from hraftd.raft.roles import Candidate
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.leadership.transfers import Transfers

#: Timeout in seconds for finding a successor. A transfer is quick, unless no other
#: member is up to date and responding.
HAND_OVER_SECONDS = 1.0

#: The shortest wait for a successor to settle in.
_MIN_SETTLE_TICKS = 4
#: The longest, which is below the time after which followers of earlier releases give
#: up on a former leader.
_MAX_SETTLE_TICKS = 12

#: How many seconds a former leader may take to apply the commands that it has accepted,
#: before its rank is changed. The change itself must fit into its timeout too.
_APPLY_SECONDS = 7.0


@frozen(eq=False)
class Handover:
    """Finds a successor for one server's leadership."""

    _log = Logger()

    _core: ConsensusModule
    _transfers: Transfers
    #: Fires once no command that this server has proposed is pending.
    _when_answered: Callable[[], Deferred[None]]
    _clock: IReactorTime
    #: Begins a transfer to the given server.
    _transfer: Callable[[str], Deferred[int]]

    @property
    def is_needed(self) -> bool:
        """Whether this server leads, or may be about to."""
        return self._core.led_term is not None or isinstance(self._core.role, Candidate)

    def run(self, seconds: float) -> Deferred[None]:
        """See :meth:`hraftd.server.raft_server.RaftServer.hand_over`."""
        late = TimeoutError(f"no other server became the leader within {seconds:g} s")
        running = Deferred.fromCoroutine(self._try_successors())
        running.addTimeout(seconds, self._clock, lambda *_: Failure(late))
        return running.addErrback(self._failed)

    async def _try_successors(self) -> None:
        core = self._core
        tried = set[str]()
        error: Exception = CannotTransfer(
            "cannot transfer leadership: no other voter is responding"
        )
        while self.is_needed and core.configuration.voter_ids != {core.server_id}:
            if core.led_term is None or self._transfers.current is not None:
                await deferLater(self._clock, TICK)
                continue
            untried = [it for it in core.check_leader().successors if it not in tried]
            if not untried:
                raise error
            tried.add(untried[0])
            try:
                await self._transfer(untried[0])
            except (CannotTransfer, LeadershipLost, TransferFailed) as failure:
                error = failure

    def _failed(self, failure: Failure) -> None:
        self._log.info(
            "{id} failed to transfer leadership: {reason}",
            id=self._core.server_id,
            reason=failure.getErrorMessage(),
        )

    async def before_leaving(self) -> None:
        """Hand over, and wait until the successor can change this server's rank."""
        core = self._core
        await self.run(HAND_OVER_SECONDS)
        if core.led_term is None:
            applied = self._when_answered()
            await applied.addTimeout(_APPLY_SECONDS, self._clock, lambda *_: None)
        # Meanwhile, the requests that were on their way to this server are answered.
        for ticks in range(_MAX_SETTLE_TICKS):
            has_committed = core.log.matches(core.commit_index, core.current_term)
            if core.led_term or (has_committed and ticks >= _MIN_SETTLE_TICKS):
                return
            await deferLater(self._clock, TICK)
