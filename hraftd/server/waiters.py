"""Tracks callers waiting for an event, such as a save, snapshot or heartbeat round."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, fail

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.errors import Overloaded

if TYPE_CHECKING:
    from collections.abc import Callable


class Waiters[Answer, Key](dict[Deferred[Answer], Key]):
    """
    Maps each waiting caller's Deferred to a key that says what it is waiting for.

    If a caller cancels its Deferred, the Deferred is removed.
    """

    def __init__(self, limit: int = DEFAULT_TUNING.pending_reads) -> None:
        super().__init__()
        self._limit = limit

    def add(self, key: Key) -> Deferred[Answer]:
        """
        Return a Deferred that fires when a call to :meth:`answer` selects ``key``.

        It fails immediately with :exc:`~hraftd.errors.Overloaded` if too many callers
        are waiting.
        """
        if len(self) >= self._limit:
            return fail(Overloaded())
        answer: Deferred[Answer] = Deferred(self._forget)
        self[answer] = key
        return answer

    def _forget(self, answer: Deferred[Answer]) -> None:
        self.pop(answer, None)

    def answer(
        self,
        result: Answer | BaseException,
        concerns: Callable[[Key], bool] = lambda _: True,
    ) -> None:
        """Fire and remove the Deferreds whose keys match the predicate ``concerns``."""
        answered = [answer for answer, key in self.items() if concerns(key)]
        for answer in answered:
            # An earlier callback may have cancelled this Deferred.
            if answer in self:
                del self[answer]
                if isinstance(result, BaseException):
                    answer.errback(result)
                else:
                    answer.callback(result)
