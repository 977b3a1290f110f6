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

from hraftd.common.steps import pause, run_in_steps
from hraftd.errors import Overloaded

if TYPE_CHECKING:
    from collections.abc import Generator

    from hraftd.common.steps import CallLater

_Read = TypeVar("_Read")


class LongBodies:
    """The queue of large request bodies that a node is parsing."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._lock = DeferredLock()
        self._bytes = 0

    def read(
        self,
        body: bytes,
        steps: Generator[None, None, _Read],
        call_later: CallLater,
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
        if self._bytes + len(body) > self._max_bytes:
            raise Overloaded()
        self._bytes += len(body)

        async def parse() -> _Read:
            await pause(call_later)
            return await run_in_steps(steps, call_later)

        def ended(result: object) -> object:
            self._bytes -= len(body)
            return result

        reading = self._lock.run(lambda: Deferred.fromCoroutine(parse()))
        return reading.addBoth(ended)
