"""
Identifies the code that enters a lock's ``with`` block.

A thread or task alone does not identify the holder of a lock. A generator may enter a
block in one thread and leave it in another, while the first thread serves other
callers. Only a block that is still on the caller's stack is certain to wait for it.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar, Token
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from types import FrameType


@frozen
class Caller:
    """The code that is entering a block."""

    #: The thread or task.
    task: object
    #: The frame with the ``with`` statement. ``None`` if the block is entered by a
    #: call, as in an ``ExitStack``, because any other code may then leave it.
    block: FrameType | None
    #: The ids of all frames on the stack. The frames would keep their variables alive.
    stack: frozenset[int]


def caller_in(task: object) -> Caller:
    """Return the caller of the ``__enter__`` or ``__aenter__`` that calls this."""
    frame = block = sys._getframe(1).f_back
    if block is not None and {"__enter__", "__aenter__"} & {*block.f_code.co_names}:
        block = None
    stack = set()
    while frame is not None:
        stack.add(id(frame))
        frame = frame.f_back
    return Caller(task, block, frozenset(stack))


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
