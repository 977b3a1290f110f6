"""
Refuses a command that is called on an object that is only being read.

A member wraps the commands of its class when it starts. ``@command`` cannot do that,
because attrs would no longer find a method's ``super()`` when it adds slots to a class.
"""

from __future__ import annotations

from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from types import FunctionType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

#: The ids of the objects that the running queries read. Their copies may be changed.
_being_read: ContextVar[tuple[int, ...]] = ContextVar("being_read", default=())


@contextmanager
def read_only(state: object) -> Iterator[None]:
    """Make the commands of an object raise :exc:`TypeError` inside a block."""
    token = _being_read.set((*_being_read.get(), id(state)))
    try:
        yield
    finally:
        _being_read.reset(token)


def guard_commands(cls: type, names: Iterable[str]) -> None:
    """Wrap the named methods in the classes that define them, unless that is done."""
    for name in names:
        base = next(base for base in cls.__mro__ if name in vars(base))
        method = vars(base)[name]
        if type(method) is FunctionType and unguarded(method) is method:
            setattr(base, name, _guarded(method))


def _guarded(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def guard(*args: Any, **kwargs: Any) -> Any:
        if args and id(args[0]) in _being_read.get():
            raise TypeError(
                f"the command {method.__qualname__} cannot be called inside a query, "
                "because it would change only one copy; pass it to call() instead"
            )
        return method(*args, **kwargs)

    return guard


def unguarded(value: Any) -> Any:
    """Return the method that a guard wraps, or any other value as it is."""
    is_guard = type(value) is FunctionType and value.__globals__ is globals()
    return value.__wrapped__ if is_guard else value
