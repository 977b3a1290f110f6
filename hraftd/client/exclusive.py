"""Decorators for functions that only one program at a time may run."""

from __future__ import annotations

from functools import partial, wraps
from inspect import iscoroutinefunction
from logging import getLogger
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from hraftd.client.errors import NotAcquired

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from hraftd.client.validation import Duration

_P = ParamSpec("_P")
_T = TypeVar("_T")

_log = getLogger("hraftd.client")


class ExclusiveCoroutines:
    """The ``exclusive`` decorator, which runs a coroutine function under a lock."""

    def exclusive(
        self,
        name: str,
        ttl: Duration,
        *,
        holder: str = "",
        wait: Duration | None = None,
    ) -> Callable[
        [Callable[_P, Awaitable[_T]]], Callable[_P, Coroutine[Any, Any, _T | None]]
    ]:
        """
        Return a decorator that runs a function only while holding a lock.

        The arguments are the same as for :meth:`lock`. If the lock cannot be acquired
        within ``wait`` seconds, the call does nothing and returns ``None``. If the lock
        is lost, the call is cancelled, as with the lock's ``guard`` method.
        """
        new_lock = _lock_of(self, name, ttl, holder=holder, wait=wait)

        def decorate(
            function: Callable[_P, Awaitable[_T]],
        ) -> Callable[_P, Coroutine[Any, Any, _T | None]]:
            @wraps(function)
            async def call(*args: _P.args, **kwargs: _P.kwargs) -> _T | None:
                lock = None
                try:
                    async with new_lock() as lock:
                        result: _T = await lock.guard(function(*args, **kwargs))
                        return result
                except NotAcquired as busy:
                    if lock is not None:
                        raise
                    _log.info("%s is skipped: %s", function, busy)
                return None

            return call

        return decorate


class ExclusiveFunctions:
    """The ``exclusive`` decorator, which runs a blocking function under a lock."""

    def exclusive(
        self,
        name: str,
        ttl: Duration,
        *,
        holder: str = "",
        wait: Duration | None = None,
    ) -> Callable[[Callable[_P, _T]], Callable[_P, _T | None]]:
        """
        Return a decorator that runs a function only while holding a lock.

        The arguments are the same as for :meth:`lock`. If the lock cannot be acquired
        within ``wait`` seconds, the call does nothing and returns ``None``.
        """
        new_lock = _lock_of(self, name, ttl, holder=holder, wait=wait)

        def decorate(function: Callable[_P, _T]) -> Callable[_P, _T | None]:
            if iscoroutinefunction(function):
                raise TypeError(
                    f"{function} is a coroutine function; use "
                    "hraftd.client.aio.Client instead"
                )

            @wraps(function)
            def call(*args: _P.args, **kwargs: _P.kwargs) -> _T | None:
                # With an ExitStack, Ctrl-C could come between acquiring the lock and
                # registering its release.
                lock = None
                try:
                    with new_lock() as lock:
                        result: _T = lock.guard(partial(function, *args, **kwargs))
                        return result
                except NotAcquired as busy:
                    if lock is not None:
                        raise
                    _log.info("%s is skipped: %s", function, busy)
                return None

            return call

        return decorate


def _lock_of(
    client: Any, name: str, ttl: Duration, **options: Any
) -> Callable[[], Any]:
    """Return a function that creates a new lock object each time it is called."""
    new_lock = partial(client.lock, name, ttl, **options)
    # Create one lock now, so that invalid arguments fail immediately.
    new_lock()
    return new_lock
