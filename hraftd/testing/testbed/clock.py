"""
Virtual time: one event queue for the simulation, and a clock for each process.

Running code takes no virtual time; only delays do. Events run in time order, and
simultaneous events run in the order in which they were scheduled. A simulation whose
random numbers all come from a seed can therefore be reproduced exactly.

A :class:`Process` represents one run of a server on a machine. Its clock may run faster
or slower than the simulation's. While the process is paused, as if by ``SIGSTOP``, its
events are queued; after it exits, they are dropped. :class:`ProcessClock` is the
``IReactorTime`` that its services use.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.internet.base import DelayedCall
from twisted.internet.interfaces import IReactorTime
from zope.interface import implementer

from hraftd.raft.invariants import InvariantViolated

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

#: More events than this within one millisecond are treated as an infinite loop.
_MAX_EVENTS_PER_MS = 50_000


@define(eq=False)
class ScheduledEvent:
    """A function call scheduled for a virtual time, optionally tied to a process."""

    run: Callable[..., object]
    arguments: tuple[Any, ...]
    process: Process | None
    is_timer: bool = False
    #: The event's sequence number in the queue. It changes when the event is
    #: rescheduled, and is 0 if the event is cancelled.
    place: int = 0


@define(eq=False)
class Process:
    """A simulated server process, which can be paused or killed."""

    name: str
    #: The rate of its clock, in seconds per second of world time.
    rate: float = 1.0
    is_alive: bool = True
    is_paused: bool = False
    #: The events that were due while it was paused.
    backlog: list[ScheduledEvent] = field(factory=list)
    #: When the latest pause began, and the total duration of all completed pauses.
    paused_at: float = 0.0
    paused_for: float = 0.0


class World:
    """
    The virtual time and event queue of one simulation.

    :ivar now: seconds since the simulation began.
    :ivar events: how many events have happened.
    :ivar happened: called after each event that belongs to a process.
    :ivar current: the simulated program that is running, to which log lines belong.
    """

    happened: Callable[[Process], object] | None = None
    current: Process | None = None

    def __init__(self) -> None:
        self.now = 0.0
        self.events = 0
        self._queue: list[tuple[float, int, ScheduledEvent]] = []
        self._sequence = 0

    def at(
        self,
        time: float,
        process: Process | None,
        run: Callable[..., object],
        *arguments: Any,
    ) -> ScheduledEvent:
        """
        Schedule a call to ``run`` at ``time``, as an event of ``process``.

        If ``process`` is ``None``, the event belongs to the simulation itself. If
        ``time`` is in the past, the call is scheduled for the current time.
        """
        event = ScheduledEvent(run, arguments, process)
        self.put(time, event)
        return event

    def put(self, time: float, event: ScheduledEvent) -> None:
        """Schedule an event, or reschedule it if it is already queued."""
        self._sequence = event.place = place = self._sequence + 1
        now = self.now
        heappush(self._queue, (time if time > now else now, place, event))

    def after(
        self,
        seconds: float,
        process: Process | None,
        run: Callable[..., object],
        *arguments: Any,
    ) -> ScheduledEvent:
        """Schedule a call like :meth:`at`, but ``seconds`` from now."""
        return self.at(self.now + seconds, process, run, *arguments)

    def run_until(self, time: float) -> None:
        """Run all events that are due by ``time``, and advance the clock to then."""
        queue = self._queue
        happened = self.happened
        soon = -1.0
        limit = 0
        while queue and queue[0][0] <= time:
            self.now, place, event = heappop(queue)
            if event.place != place:
                continue
            if self.now > soon:
                soon = self.now + 0.001
                limit = self.events + _MAX_EVENTS_PER_MS
            elif self.events > limit:
                raise InvariantViolated(f"endless loop of events at {soon:.3f} s")
            process = event.process
            if process is None:
                self.events += 1
                event.run(*event.arguments)
            elif not process.is_alive:
                continue
            elif process.is_paused:
                process.backlog.append(event)
            else:
                self.events += 1
                event.run(*event.arguments)
                if happened is not None:
                    happened(process)
        self.now = max(self.now, time)

    def pause(self, process: Process) -> None:
        """Queue the events of a process until it is resumed."""
        if not process.is_paused:
            process.is_paused = True
            process.paused_at = self.now

    def resume(self, process: Process, *, timers_first: bool = False) -> None:
        """
        Resume a process, and run the events that fell due while it was paused.

        :param timers_first: whether its timers run before the other events, such as
            messages, or after them. A real reactor may do either.
        """
        process.is_paused = False
        process.paused_for += self.now - process.paused_at
        backlog, process.backlog = process.backlog, []
        backlog.sort(key=lambda event: event.is_timer is not timers_first)
        for event in backlog:
            if event.place:
                # Keep the object: its owner may still cancel it.
                self.put(self.now, event)


@implementer(IReactorTime)
class ProcessClock:
    """The clock of one process, which starts at zero and runs at its own rate."""

    def __init__(self, world: World, process: Process) -> None:
        self._world = world
        self.process = process
        #: The world time at which this clock read zero.
        self.began = world.now
        self._rate = process.rate
        #: The pending calls.
        self._events: dict[DelayedCall, ScheduledEvent] = {}

    def seconds(self) -> float:
        """Return how many seconds the process has run, by its own clock."""
        return (self._world.now - self.began) * self._rate

    def awake(self) -> float:
        """Return :meth:`seconds`, excluding the time spent paused."""
        return self.seconds() - self.process.paused_for * self._rate

    def callLater(
        self, delay: float, callable: Any, *args: object, **kw: object
    ) -> DelayedCall:
        if delay:
            # A real reactor waits for whole milliseconds.
            delay = max(delay, 0.001)
        time = self.seconds() + delay
        call = DelayedCall(
            time, callable, args, kw, self._cancel, self._put, self.seconds
        )
        event = ScheduledEvent(self._run, (call,), self.process, is_timer=True)
        self._events[call] = event
        self._put(call)
        return call

    def _put(self, call: DelayedCall) -> None:
        # Add a nanosecond, so that rounding cannot make the call run before its time on
        # this clock.
        time = self.began + call.getTime() / self._rate + 1e-9
        self._world.put(time, self._events[call])

    def _cancel(self, call: DelayedCall) -> None:
        self._events.pop(call).place = 0

    def _run(self, call: DelayedCall) -> None:
        if call.delayed_time:
            # It was moved to a later time.
            call.activate_delay()
            self._put(call)
            return
        del self._events[call]
        call.called = 1
        call.func(*call.args, **call.kw)

    def getDelayedCalls(self) -> Sequence[DelayedCall]:
        return sorted(self._events, key=DelayedCall.getTime)
