"""Makes long commands, long reads and snapshots last as they would with many keys."""

from __future__ import annotations

from contextlib import closing
from math import inf
from typing import TYPE_CHECKING

from attrs import define
from twisted.internet.defer import succeed
from twisted.internet.task import deferLater

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from twisted.internet.defer import Deferred

    from hraftd.simulator.whole.system.reactor import SimulatedReactor


#: The seconds for which an added step keeps the node busy.
_STEP = 0.001


@define(eq=False)
class LongWork:
    """One kind of work that one run of a node does in steps."""

    _reactor: SimulatedReactor
    #: Called after each step, and may raise :attr:`until`.
    _announce: Callable[[], object]
    #: The simulation's time before which the work makes no further progress.
    until: float = -inf

    def _left(self) -> float:
        return self.until - self._reactor.program.network.world.now

    def in_steps[T](self, steps: Generator[None, None, T]) -> Generator[None, None, T]:
        """Run a computation's steps, with idle ones in between."""
        program = self._reactor.program
        with closing(steps):
            while True:
                try:
                    next(steps)
                except StopIteration as end:
                    result: T = end.value
                    return result
                self._announce()
                yield
                while self._left() > 0:
                    program.now = program.spend_time() + _STEP
                    yield

    def after_step[T](self, result: T) -> Deferred[T]:
        """Pass on the result of a step that the disk has done, perhaps late."""
        self._announce()
        if self._left() <= 0:
            return succeed(result)
        return deferLater(self._reactor, self._left(), lambda: result)
