"""
A running program: its clock, its sockets' events, and the loop that drives its reactor.

Each system call and each look at the clock costs a program some virtual time. Without
that, code that works for a few milliseconds and then yields would never yield. While a
program computes, its own time therefore runs ahead of the simulation's.

This is the simulator's innermost loop, so it compares numbers rather than call ``max``.
"""

from __future__ import annotations

from contextlib import contextmanager
from math import ceil, inf
from typing import TYPE_CHECKING

from hraftd.testing.testbed.clock import Process, ScheduledEvent

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hraftd.simulator.whole.system.network import Network
    from hraftd.simulator.whole.system.sockets import Endpoint


class Program:
    """
    A process on a host of the network.

    :ivar process: pauses or drops the program's events.
    :ivar now: the program's time, on the scale of the simulation's.
    :ivar cost: the seconds that a system call takes.
    """

    def __init__(
        self,
        network: Network,
        name: str,
        host: str,
        iterate: Callable[[], float | None],
    ) -> None:
        """
        Create a program, which runs whenever it is woken.

        :param iterate: runs one iteration of its reactor, and returns the seconds until
            the next one is due, or ``None`` to wait for a socket.
        """
        self._iterate = iterate
        self.endpoints: dict[int, Endpoint] = {}
        self.network = network
        self.host = host
        self.cost = 0.0
        self.process = Process(name)
        self._world = network.world
        self.now = self._world.now
        #: The events that the reactor waits for, by descriptor.
        self._wanted: dict[int, int] = {}
        #: The sockets that may have such an event.
        self._candidates: dict[int, Endpoint] = {}
        self._next_turn = inf
        self._turn = ScheduledEvent(self._take_turn, (), self.process)

    def spend_time(self) -> float:
        """Account for one system call, and return the time after it."""
        now = self.now
        earliest = self._world.now
        now = self.now = (now if now > earliest else earliest) + self.cost
        return now

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run code as a part of this program, from outside its reactor."""
        world = self._world
        outer, world.current = world.current, self.process
        try:
            yield
        finally:
            world.current = outer
            self.wake()

    def wake(self, time: float = 0.0) -> None:
        """Give the reactor a turn at this time at the latest."""
        if time < self.now:
            time = self.now
        if time < self._world.now:
            time = self._world.now
        if time < self._next_turn:
            self._next_turn = time
            self._world.put(time, self._turn)

    def _take_turn(self) -> None:
        """Run one iteration of the reactor's main loop."""
        self._world.current = self.process
        # What wakes the reactor meanwhile is noticed below.
        self._next_turn = -inf
        timeout = self._iterate()
        self._next_turn = inf
        if self.poll():
            self.wake()
        elif timeout is not None:
            # A real reactor waits for whole milliseconds.
            self.wake(self.now + ceil(timeout * 1000) / 1000)

    def kill(self, *, silently: bool = False) -> None:
        """
        End the program at once, and close its sockets.

        :param silently: whether its peers are told nothing, as after a power cut.
        """
        self.process.is_alive = False
        for endpoint in list(self.endpoints.values()):
            endpoint.close(silently=silently)

    # The equivalent of epoll.

    def wait_for(self, descriptor: int, events: int) -> None:
        """Set the events that :meth:`poll` reports for a socket; 0 for none."""
        if not events:
            del self._wanted[descriptor]
            return
        self._wanted[descriptor] = events
        if (endpoint := self.endpoints.get(descriptor)) is not None:
            self._candidates[descriptor] = endpoint

    def notify(self, endpoint: Endpoint) -> None:
        """Wake the reactor if it is waiting for this socket."""
        if endpoint.descriptor in self._wanted:
            self._candidates[endpoint.descriptor] = endpoint
            self.wake()

    def poll(self, *_: object) -> list[tuple[int, int]]:
        """Return the descriptors that are ready, with their events."""
        if not self._candidates:
            return []
        ready = []
        for descriptor, endpoint in list(self._candidates.items()):
            events = endpoint.events() & self._wanted.get(descriptor, 0)
            if events and not endpoint.is_closed:
                ready.append((descriptor, events))
            else:
                del self._candidates[descriptor]
        return ready
