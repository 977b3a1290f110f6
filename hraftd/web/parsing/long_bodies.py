"""
Parses large bodies in steps, so that other requests are served in between.

Parsing each body in a single step would let one client that keeps sending very large
bodies slow down everyone else's writes.

The parsing functions are generators that yield only if the body is large. Large bodies
are parsed one at a time, in order of arrival. While a body waits its turn, it is kept
as raw bytes, which take less memory than the parsed strings. The total size of the
waiting bodies is limited.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from twisted.internet.defer import Deferred, DeferredLock, succeed

from hraftd.errors import Overloaded

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from twisted.internet.interfaces import IDelayedCall

_Read = TypeVar("_Read")

#: The maximum total size of large bodies that are waiting or being parsed.
MAX_WAITING_BYTES = 128 << 20

#: Seconds between two steps. The reactor runs whatever else is due and then continues
#: immediately. It is not 0, so that a test clock can stop between steps.
PAUSE_SECONDS = 1e-6


def at_once(steps: Generator[None, None, _Read]) -> _Read:
    """Parse a body in one step, however long that takes."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            read: _Read = end.value
            return read


class LongBodies:
    """The queue of large request bodies that a node is parsing."""

    def __init__(self) -> None:
        self._lock = DeferredLock()
        self._bytes = 0

    def read(
        self,
        body: bytes,
        steps: Generator[None, None, _Read],
        call_later: Callable[[float, Callable[[], object]], IDelayedCall],
    ) -> Deferred[_Read]:
        """
        Parse a body in steps.

        :param steps: the generator that parses the body and returns its contents.
        :param call_later: the reactor's ``callLater``.
        :return: fires with the contents, immediately if the body is small. Cancel it to
            stop parsing.
        :raises Overloaded: if too many bytes are already waiting to be parsed.
        """
        try:
            next(steps)
        except StopIteration as end:
            return succeed(end.value)
        if self._bytes + len(body) > MAX_WAITING_BYTES:
            raise Overloaded()
        self._bytes += len(body)

        async def run_steps() -> _Read:
            while True:
                await _pause(call_later)
                try:
                    next(steps)
                except StopIteration as end:
                    read: _Read = end.value
                    return read

        def ended(result: object) -> object:
            self._bytes -= len(body)
            return result

        reading = self._lock.run(lambda: Deferred.fromCoroutine(run_steps()))
        return reading.addBoth(ended)


def _pause(
    call_later: Callable[[float, Callable[[], object]], IDelayedCall],
) -> Deferred[None]:
    paused: Deferred[None] = Deferred(lambda _: call.cancel())
    call = call_later(PAUSE_SECONDS, lambda: paused.callback(None))
    return paused
