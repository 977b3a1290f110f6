"""A lightweight future for the outcome of a batched read or write."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from hraftd.common.tracebacks import without_traceback
from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator


#: Errors whose tracebacks are never logged.
_EXPECTED = (CancelledError, Refusal, EtcdError)


class Pending[T](msgspec.Struct, kw_only=True, eq=False):
    """
    A future outcome with a single listener.

    A Deferred does the same and more, but is much slower, which matters for something
    that every request needs. Outside the hot path, use :meth:`as_deferred`.
    """

    #: Whether there is an outcome, or the request was cancelled.
    is_done: bool = False
    #: The outcome, stored only if there was no listener to receive it.
    outcome: T | Failure | None = None
    #: Called with the outcome. Only set it while the request is not done.
    listener: Callable[[T | Failure], object] | None = None

    def resolve(self, outcome: T | Failure) -> None:
        """Deliver the outcome, unless the request has already finished."""
        if self.is_done:
            return
        self.is_done = True
        # The listener usually refers to this object, and a node rarely collects cycles.
        listener, self.listener = self.listener, None
        if listener is None:
            self.outcome = outcome
        else:
            listener(outcome)

    def listen(self, listener: Callable[[T | Failure], object]) -> None:
        """Set the listener, or call it at once if there is an outcome."""
        if self.is_done:
            listener(cast("T", self.outcome))
        else:
            self.listener = listener

    def cancel(self) -> None:
        """Stop waiting; the listener is not called."""
        if not self.is_done:
            self.is_done = True
            self.listener = None
            self._cancelled()

    def _cancelled(self) -> None:
        """Release this request's resources when it is cancelled; for subclasses."""

    def __await__(self) -> Generator[Any, Any, T]:
        """Wait for the outcome, in a coroutine that :meth:`run` has started."""
        if self.is_done:
            if isinstance(self.outcome, Failure):
                self.outcome.raiseException()
            return cast("T", self.outcome)
        outcome: T = yield self
        if not self.is_done:
            # Deferred.fromCoroutine would continue without waiting.
            raise RuntimeError("only Pending.run can wait for a Pending")
        return outcome

    def as_deferred(self) -> Deferred[T]:
        """Return a Deferred for the outcome. Cancelling it cancels this request."""
        deferred: Deferred[T] = Deferred(lambda _: self.cancel())
        self.listen(deferred.callback)
        return deferred

    @staticmethod
    def of(deferred: Deferred[T]) -> Pending[T]:
        """Wrap a Deferred in a ``Pending``. Cancelling that cancels the Deferred."""
        pending = _PendingDeferred(deferred)
        deferred.addBoth(pending.resolve)
        return pending

    @staticmethod
    def run(coroutine: Coroutine[Any, Any, T]) -> Pending[T]:
        """
        Start a coroutine that awaits Deferreds or Pendings, and return its future.

        This is a cheaper ``Pending.of(Deferred.fromCoroutine(coroutine))``.
        """
        pending = _PendingCoroutine(coroutine)
        pending.resume(None)
        return pending


class _PendingCoroutine[T](Pending[T]):
    coroutine: Coroutine[Any, Any, T]
    awaited: Deferred[Any] | Pending[Any] | None = None

    def resume(self, result: object) -> None:
        """Run the coroutine until it awaits something that has no result yet."""
        self.awaited = None
        try:
            if isinstance(result, Failure):
                awaited = self.coroutine.throw(cast("BaseException", result.value))
            else:
                awaited = self.coroutine.send(result)
        except StopIteration as end:
            outcome = end.value
        except Exception:
            outcome = Failure()
        else:
            self.awaited = awaited
            if isinstance(awaited, Pending):
                awaited.listener = self.resume
            else:
                awaited.addBoth(self.resume)
            return
        self.resolve(outcome)
        if isinstance(outcome, Failure):
            without_traceback(outcome, *_EXPECTED)
        # These frames may belong to the traceback of an error that was caught.
        del self, result, outcome

    def _cancelled(self) -> None:
        if (awaited := self.awaited) is not None:
            awaited.cancel()
            if isinstance(awaited, Pending):
                self.resume(Failure(CancelledError()))


class _PendingDeferred[T](Pending[T]):
    deferred: Deferred[T]

    def _cancelled(self) -> None:
        self.deferred.cancel()
