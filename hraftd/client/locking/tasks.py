"""Identifies the running Twisted coroutine, as ``asyncio.current_task`` does a task."""

from __future__ import annotations

from contextvars import ContextVar, Token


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
