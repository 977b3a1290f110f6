"""What is true whatever is sent: nothing loud in the log, and no growth."""

from __future__ import annotations

import gc
from contextlib import contextmanager
from random import Random
from typing import TYPE_CHECKING, Any

from attrs import define
from twisted.internet.task import Clock
from twisted.logger import LogLevel, eventAsText, globalLogPublisher

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextmanager
def quiet(*silent: str) -> Iterator[None]:
    """
    Fail if anything is logged as a failure or an error, or at all from some modules.

    :param silent: what the names of these begin with.
    """
    events: list[str] = []
    levels = (LogLevel.error, LogLevel.critical)

    def observe(event: dict[str, Any]) -> None:
        if (
            event.get("log_failure")
            or event["log_level"] in levels
            or event["log_namespace"].startswith(silent)
        ):
            events.append(eventAsText(event, includeTimestamp=False))

    # What was left by whoever ran before is no fault of this.
    gc.collect()
    globalLogPublisher.addObserver(observe)
    try:
        yield
        # What is left in a Deferred is logged when that goes.
        gc.collect()
    except BaseException as error:
        # An answer of 500 comes with what has gone wrong.
        error.add_note("".join(events[:1]))
        raise
    finally:
        globalLogPublisher.removeObserver(observe)
    assert not events, f"{len(events)} lines in the log, the first is {events[0]}"


@contextmanager
def attempt(seed: int, number: int, sent: object) -> Iterator[None]:
    """Say of an error which attempt it came from, and what was sent."""
    try:
        yield
    except BaseException as error:
        error.add_note(f"attempt {number} of seed {seed}: {sent!r}"[:4000])
        raise


@define
class Growth:
    """
    How many more objects there are than at some moment.

    Objects rather than bytes: they can be counted exactly and without slowing anything
    down, and nothing in a server grows without them but what has a limit of its own.
    """

    _before: int = 0

    def begin(self) -> None:
        self._before = _objects()

    def objects(self) -> int:
        return _objects() - self._before


def _objects() -> int:
    gc.collect()
    return len(gc.get_objects())


class Attempts:
    """Connections with something random on them, one after the other."""

    #: What the names of modules begin with that log nothing at all.
    silent: tuple[str, ...] = ()

    def __init__(self, seed: int, first: int = 0) -> None:
        self._seed = seed
        self._number = first
        self._clock = Clock()
        self.growth = Growth()
        #: Frames, answers or requests so far.
        self.sent = 0

    def send(self, count: int) -> None:
        enough = self.sent + count
        with (
            attempt(self._seed, self._number, "or one that follows"),
            quiet(*self.silent),
        ):
            while self.sent < enough:
                number, self._number = self._number, self._number + 1
                self._connect(number, Random(f"{self._seed} {number}"))

    def _connect(self, number: int, rng: Random) -> None:
        """Send something on a connection of its own."""
        raise NotImplementedError
