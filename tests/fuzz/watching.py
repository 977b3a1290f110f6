"""Checks for any input: no errors in the log, and no memory growth."""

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
    Fail if an error is logged, or if certain modules log anything at all.

    :param silent: the name prefixes of the modules that must not log.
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

    # Garbage from earlier tests must not be blamed on this one.
    gc.collect()
    globalLogPublisher.addObserver(observe)
    try:
        yield
        # An unhandled failure is logged when its Deferred is collected.
        gc.collect()
    except BaseException as error:
        # For a 500 response, the log shows the cause.
        error.add_note("".join(events[:1]))
        raise
    finally:
        globalLogPublisher.removeObserver(observe)
    assert not events, f"{len(events)} lines in the log, the first is {events[0]}"


@contextmanager
def attempt(seed: int, number: int, sent: object) -> Iterator[None]:
    """Add the attempt's number and input to any error."""
    try:
        yield
    except BaseException as error:
        error.add_note(f"attempt {number} of seed {seed}: {sent!r}"[:4000])
        raise


@define
class Growth:
    """
    Counts how many objects have been added since a starting point.

    Unlike bytes, objects can be counted exactly and without slowing anything down.
    Anything in a server that grows without adding objects has its own limit.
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
    """A series of connections with random input."""

    #: The name prefixes of the modules that must not log anything.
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
        """Send random input on a new connection."""
        raise NotImplementedError
