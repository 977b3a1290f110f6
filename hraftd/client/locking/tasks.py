"""
Identifies the code that enters a lock's ``with`` block.

A thread or task alone does not identify the holder of a lock. A generator may enter a
block in one thread and leave it in another, while the first thread serves other
callers. Only a block that is still on the caller's stack is certain to wait for it.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar, Token
from inspect import CO_ASYNC_GENERATOR
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from types import CodeType, FrameType


@frozen
class Caller:
    """The code that is entering a block."""

    #: The thread or task.
    task: object
    #: The frame with the ``with`` statement, if it is safe to keep.
    block: FrameType | None
    #: The ids of all frames on the stack. The frames would keep their variables alive.
    stack: frozenset[int]


def caller_in(task: object) -> Caller:
    """Return the caller of the ``__enter__`` or ``__aenter__`` that calls this."""
    frame = block = sys._getframe(1).f_back
    if block is not None and not _is_safe_to_keep(block.f_code):
        block = None
    stack = set()
    while frame is not None:
        stack.add(id(frame))
        frame = frame.f_back
    return Caller(task, block, frozenset(stack))


def _is_safe_to_keep(code: CodeType) -> bool:
    """Return whether the frame of this code is sure to leave the block itself."""
    # After an explicit call, as in an ExitStack, any other code may leave the block.
    is_explicit = not {"__enter__", "__aenter__"}.isdisjoint(code.co_names)
    # Python may discard an asynchronous generator in the middle of its cleanup. Its
    # variables must then be freed, because their finalizers may release the lock.
    return not (is_explicit or code.co_flags & CO_ASYNC_GENERATOR)


class _Task:
    token: Token[_Task]


_current: ContextVar[_Task] = ContextVar("hraftd_task")


def current_task() -> object:
    """Return an object that stands for the context in which Twisted runs the caller."""
    try:
        task = _current.get()
        # A new coroutine inherits the variable, but cannot use its parent's token.
        _current.reset(task.token)
    except (LookupError, ValueError):
        task = _Task()
    task.token = _current.set(task)
    return task
