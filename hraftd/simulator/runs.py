"""
Runs many simulations (schedules), sequentially or in several processes.

Results are returned in seed order, so they do not depend on the number of processes. If
several schedules fail, the one with the lowest seed is reported.
"""

from __future__ import annotations

import gc
import signal
from collections import Counter, deque
from concurrent.futures import ProcessPoolExecutor
from itertools import count, islice, takewhile
from math import inf
from time import monotonic
from typing import TYPE_CHECKING

from attrs import field, frozen
from twisted.logger import globalLogBeginner

from hraftd.simulator.failures import ScheduleFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from concurrent.futures import Future

    from hraftd.simulator.schedule import Schedule
    from hraftd.simulator.whole.schedule import WholeSchedule

#: Builds the schedule for a seed, at either level.
type Factory = "Callable[[int], Schedule | WholeSchedule]"


@frozen
class Result:
    """The outcome and statistics of one simulation run."""

    seed: int
    #: The failure and how to reproduce it; ``None`` if the schedule passed.
    failure: str | None
    #: Seconds of virtual time.
    seconds: float
    events: int
    #: How many requests clients have sent.
    requests: int
    seen: Counter[str] = field(factory=Counter)
    #: The lines of the transcript.
    lines: tuple[str, ...] = ()


def silence() -> None:
    """Turn off log output in this process; simulations still receive log events."""
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False, discardBuffer=True)


def reduce_gc_frequency() -> None:
    """Reduce the frequency of garbage collection while a simulation runs."""
    # Frequent collections slow the simulation down noticeably, and even an hour of
    # virtual time does not exhaust memory. Garbage is collected between schedules.
    gc.set_threshold(200_000, 10, 10)
    gc.collect()
    gc.freeze()


def run(make: Factory, seed: int) -> Result:
    """Run the simulation for one seed. A failure is returned, not raised."""
    # Errors left in the previous schedule's objects must not be blamed on this one.
    gc.collect()
    schedule = make(seed)
    failure = None
    try:
        schedule.run()
    except ScheduleFailed as error:
        failure = str(error)
    return Result(
        seed,
        failure,
        schedule.world.now,
        schedule.world.events,
        schedule.requests,
        schedule.transcript.seen,
        tuple(schedule.transcript.lines),
    )


def _init_worker() -> None:
    # Ctrl-C reaches every process, but only the parent should handle it.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    silence()
    reduce_gc_frequency()


def run_many(
    make: Factory,
    first: int,
    schedules: int | None,
    minutes: float | None,
    jobs: int,
) -> Iterator[Result]:
    """
    Run schedules with consecutive seeds from ``first`` until one fails.

    :param make: builds the schedule for a seed. It is copied to worker processes.
    :param schedules: the number of schedules; ``None`` for no limit.
    :param minutes: no new schedule starts after this long; ``None`` for no limit.
    """
    ends = inf if minutes is None else monotonic() + minutes * 60
    seeds = count(first) if schedules is None else range(first, first + schedules)
    # The first schedule always runs.
    in_time = takewhile(lambda seed: seed == first or monotonic() < ends, seeds)
    if jobs == 1:
        yield from _until_one_fails(run(make, seed) for seed in in_time)
        return
    with ProcessPoolExecutor(jobs, initializer=_init_worker) as pool:
        try:
            begun = (pool.submit(run, make, seed) for seed in in_time)
            yield from _until_one_fails(_results(begun, 2 * jobs))
        finally:
            pool.shutdown(cancel_futures=True)


def _results(begun: Iterator[Future[Result]], ahead: int) -> Iterator[Result]:
    """Yield results in order, with up to ``ahead`` runs queued to keep workers busy."""
    waiting = deque(islice(begun, ahead))
    while waiting:
        result = waiting.popleft().result()
        waiting.extend(islice(begun, 1))
        yield result


def _until_one_fails(results: Iterable[Result]) -> Iterator[Result]:
    for result in results:
        yield result
        if result.failure is not None:
            return
