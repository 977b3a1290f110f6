"""
Objects that refuse to be truth values.

A result is false if nothing was done or found. A lock, a watch or an iterator has done
nothing yet when the client returns it, so ``if client.lock(...)`` must not pass. Nor
may it be false, or ``with lock or nullcontext()`` would silently take no lock.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Generator
from typing import TYPE_CHECKING, Any, ClassVar

if TYPE_CHECKING:
    from collections.abc import Coroutine


LOCK_ADVICE = "use it in a with block, or test acquire() or is_held"


class NoTruthValue:
    """A base class whose instances raise ``TypeError`` in an ``if`` statement."""

    __slots__ = ()

    #: What the program probably meant to do.
    _instead: ClassVar[str] = "iterate over it"

    def __bool__(self) -> bool:
        raise TypeError(
            f"{type(self).__name__} has no truth value; {self._instead}, or compare it "
            "with None"
        )


class LazyIterator[T](NoTruthValue, Generator[T]):
    """A generator that has no truth value."""

    def __init__(self, generator: Generator[T]) -> None:
        self._generator = generator

    def __next__(self) -> T:
        return next(self._generator)

    def send(self, value: None) -> T:
        return self._generator.send(value)

    def throw(self, *error: Any) -> T:
        return self._generator.throw(*error)


class AsyncLazyIterator[T](NoTruthValue, AsyncGenerator[T]):
    """An asynchronous generator that has no truth value."""

    def __init__(self, generator: AsyncGenerator[T]) -> None:
        self._generator = generator

    def __anext__(self) -> Coroutine[Any, Any, T]:
        return self._generator.__anext__()

    def asend(self, value: None) -> Coroutine[Any, Any, T]:
        return self._generator.asend(value)

    def athrow(self, *error: Any) -> Coroutine[Any, Any, T]:
        return self._generator.athrow(*error)

    def aclose(self) -> Coroutine[Any, Any, None]:
        return self._generator.aclose()
