"""
Interleaves slow work with other work, no matter how much of it is waiting.

Performing a TLS handshake, or parsing a request with twisted.web, costs far more than
reading a key. Any client can trigger this work, and a thousand clients may do so at
once when they reconnect after a failure. A leader that served them back to back would
send its heartbeats too late and lose its leadership.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import define
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hraftd.common.overload.fair_queue import FairQueue
from hraftd.common.reactor_patches import count_unserved

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from twisted.internet.interfaces import IReactorTime, ITransport

    from hraftd.common.overload.load_shedder import LoadShedder

#: The length of a time slice in seconds, after which no more slow work is started.
_SLICE_SECONDS = 0.002

#: With this many tasks waiting, slices stay short. New connections then need the time,
#: or they would queue in the kernel, where a probe cannot overtake them. Sockets that
#: wait to be read count too, because in a flood, refusals keep the tasks few.
_LONG_QUEUE = 256

#: While a flood waits in the sockets, they get this many times as long as the latest
#: slice. Probes and gRPC calls need slices too, so the pause has a limit, in seconds.
_FLOOD_PAUSE_FACTOR = 10
_MAX_FLOOD_PAUSE = 0.1


@define(eq=False)
class SlowWork:
    """A function that waits for a time slice."""

    call: Callable[[], object]
    transport: Any
    queued_at: float


class TimeSlicer:
    """
    Limits the share of reactor time spent on slow tasks.

    Examples are TLS handshakes, and requests parsed by twisted.web.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        max_slice: float = _SLICE_SECONDS,
        load_shedder: LoadShedder | None = None,
        *,
        new_flows_first: bool = False,
    ) -> None:
        """
        Create an empty queue.

        :param max_slice: while work is waiting, a slice lasts as long as everything
            else has since the last slice, up to this many seconds.
        :param load_shedder: is told about the work that is abandoned, and knows whether
            there is a flood.
        :param new_flows_first: whether work goes first if none of its kind is waiting.
        """
        self._clock = clock
        self._max_slice = max_slice
        self._load_shedder = load_shedder
        #: When the latest slice of slow work began, and when work last finished.
        self._begun = self._ended = 0.0
        #: Whether the work now running was called by this object.
        self._is_calling = False
        self._is_scheduled = False
        self._waiting: FairQueue[SlowWork] = FairQueue(new_flows_first=new_flows_first)

    @property
    def waiting(self) -> int:
        """The number of tasks that wait for a time slice."""
        return len(self._waiting)

    def count(self, flow: Hashable) -> int:
        """Return how many tasks of this kind a new one would have to wait for."""
        return 0 if self._is_calling else self._waiting.count(flow)

    def has_time(self) -> bool:
        """
        Return whether slow work may run now.

        If so, call :meth:`done` afterwards. If not, queue the work with :meth:`add`.
        """
        if self._is_calling:
            return True
        if self._is_scheduled:
            return False
        now = self._clock.seconds()
        if now - self._ended >= self._ended - self._begun:
            # Other work has had an equal share of time, so start a new slice.
            self._begun = self._ended = now
        return now < self._begun + _SLICE_SECONDS

    def done(self) -> None:
        """Record that a slow task has finished."""
        self._ended = self._clock.seconds()

    def add(
        self,
        call: Callable[[], object],
        transport: ITransport | None = None,
        *,
        flow: Hashable = None,
    ) -> SlowWork:
        """
        Queue a function to be called in a later time slice.

        :param transport: the transport of the connection, aborted if the work raises.
        :param flow: the kind of work. The kinds take turns.
        """
        work = SlowWork(call, transport, self._clock.seconds())
        self._waiting.add(work, flow)
        self._schedule()
        return work

    def wait(self, flow: Hashable = None) -> Deferred[None]:
        """Like :meth:`add`, for a coroutine. Cancel this if its client leaves."""
        ready: Deferred[None] = Deferred(lambda _: self.abandon(work))
        work = self.add(lambda: ready.callback(None), flow=flow)
        return ready

    def abandon(self, work: SlowWork) -> None:
        """Drop work that is still waiting, because its client has left."""
        self._waiting.abandon(work)
        if self._load_shedder is not None:
            self._load_shedder.record_abandoned(self._clock.seconds() - work.queued_at)

    def _schedule(self) -> None:
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(0, self._run_slice)

    def _yields_to_sockets(self) -> bool:
        """
        Return whether the next slice must wait, so that a flood is refused first.

        Other clients wait in the same line of sockets as the flood: a probe waits there
        to be accepted, to be read, and to get its response. Short slices alone do not
        keep that line moving, because a single listing can outlast several of them.
        """
        if self._load_shedder is None or not count_unserved(self._clock):
            return False
        now = self._clock.seconds()
        pause = min(_FLOOD_PAUSE_FACTOR * (self._ended - self._begun), _MAX_FLOOD_PAUSE)
        return now < self._load_shedder.flood_until and now < self._ended + pause

    def _run_slice(self) -> None:
        if self._yields_to_sockets():
            self._clock.callLater(0, self._run_slice)
            return
        self._begun = self._clock.seconds()
        backlog = len(self._waiting) + count_unserved(self._clock)
        longest = self._max_slice if backlog < _LONG_QUEUE else 0.0
        share = min(self._begun - self._ended, longest)
        end = self._begun + max(share, _SLICE_SECONDS)
        self._is_calling = True
        while self._waiting:
            work, _ = self._waiting.pop()
            try:
                work.call()
            except Exception:
                # As in the reactor, an error ends only its own connection.
                self._log.failure("reading from a connection failed")
                if work.transport is not None:
                    work.transport.abortConnection()
            self.done()
            if self._ended >= end:
                break
        self._is_calling = self._is_scheduled = False
        self._schedule()
