"""Runs coroutines and Deferreds under a lock, and cancels them if it is lost."""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from functools import partial
from types import coroutine
from typing import TYPE_CHECKING, Any, cast

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred, fail
from twisted.python.failure import Failure

from hraftd.client.errors import HraftdError, LockLost
from hraftd.common.tracebacks import without_traceback

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.client.locking.held_key import HeldKey
    from hraftd.client.locking.sharing import Sharing


def released_early(name: str) -> LockLost:
    """Return the error for guarded work whose lock has been released."""
    return LockLost(
        f"the lock {name!r} was released while the guarded work was running"
    )


def guard[T](held: HeldKey, sharing: Sharing, work: Awaitable[T]) -> Deferred[T]:
    """See :meth:`hraftd.client.locks.Lock.guard`."""
    loss = held.loss()
    if loss is not None:
        if isinstance(work, Coroutine):
            work.close()
        elif isinstance(work, Deferred):
            work.addErrback(lambda _: None).cancel()
        return fail(loss)
    if isinstance(work, Coroutine):
        work = sharing.as_holder(work)
    running: Deferred[T] = ensureDeferred(work)  # type: ignore[arg-type]
    losses: list[LockLost] = []

    def done(result: Any) -> Any:
        lost.cancel()
        if not losses:
            return result
        if isinstance(result, Failure):
            without_traceback(result, CancelledError, HraftdError)
        return Failure(losses.pop())

    lost = _on_loss(held, losses, running.cancel)
    return running.addBoth(done)


@coroutine
def guard_inline[T](held: HeldKey, work: Awaitable[T]) -> Generator[Any, Any, T]:
    """Like :func:`guard`, but in the caller's coroutine, and so in its context."""
    steps = work.__await__()
    awaited: Any = None
    losses: list[LockLost] = []
    lost = _on_loss(held, losses, lambda: awaited and awaited.cancel())
    # Like "yield from", but it remembers what to cancel.
    step = partial(steps.send, None)
    try:
        held.check()
        while True:
            awaited = None
            awaited = step()
            try:
                step = partial(steps.send, (yield awaited))
            except GeneratorExit:
                raise
            except BaseException as error:
                step = partial(steps.throw, error)
    except Exception as end:
        if losses:
            raise losses.pop() from None
        if isinstance(end, StopIteration):
            return cast("T", end.value)
        raise
    finally:
        lost.cancel()
        steps.close()
        # It may hold an error, whose traceback refers to this frame.
        del step


def _on_loss(
    held: HeldKey, losses: list[LockLost], cancel: Callable[[], object]
) -> Deferred[Any]:
    """Wait for the lock to end; then record why, and call ``cancel``."""

    def ended(error: LockLost | None) -> None:
        losses.append(error or released_early(held.name))
        cancel()

    return held.lost().addCallbacks(ended, lambda it: it.trap(CancelledError))
