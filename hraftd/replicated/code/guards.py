"""
Refuses a command that is called on an object that is only being read.

A member wraps the commands of its class when it starts. ``@command`` cannot do that,
because attrs would no longer find a method's ``super()`` when it adds slots to a class.
"""

from __future__ import annotations

from contextlib import contextmanager
from contextvars import ContextVar
from functools import update_wrapper
from types import FunctionType, MethodType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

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


def guard_commands(cls: type, is_command: Callable[[object], bool]) -> None:
    """Wrap each command of a class once, including those that only ``super`` finds."""
    for base in cls.__mro__:
        for name, value in vars(base).copy().items():
            if type(value) is FunctionType and is_command(value):
                setattr(base, name, _Guard(value))


class _Guard:
    """
    A descriptor that stands in for a command, but only while a query is running.

    Other code gets the method itself, which keeps its identity and adds no stack frame.
    To code that inspects the class's dictionary, such as ``mock.create_autospec``, the
    guard looks like that method.
    """

    __class__ = FunctionType  # type: ignore[assignment]

    def __init__(self, method: Callable[..., Any]) -> None:
        update_wrapper(self, method)
        self.method = method

    def __getattr__(self, name: str) -> Any:
        return getattr(self.method, name)

    def __reduce__(self) -> tuple[Any, ...]:
        return unguarded, (self.method,)

    def __get__(self, instance: object, owner: type | None = None) -> object:
        method = self if _being_read.get() else self.method
        return method if instance is None else MethodType(method, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        if args and id(args[0]) in _being_read.get():
            raise TypeError(
                f"the command {self.method.__qualname__} cannot be called inside a "
                "query, because it would change only one copy; pass it to call() "
                "instead"
            )
        return self.method(*args, **kwargs)


def unguarded(value: Any) -> Any:
    """Return the method that a guard wraps, or any other value as it is."""
    return value.method if type(value) is _Guard else value
