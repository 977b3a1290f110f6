"""
Identifies the code that enters a lock's ``with`` block.

A thread or task alone does not identify the holder of a lock. A generator may enter a
block in one thread and leave it in another, while the first thread serves other
callers. Only a block that is still on the caller's stack is certain to wait for it.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar, Token
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR
from traceback import walk_stack
from typing import TYPE_CHECKING
from weakref import ref

from attrs import frozen

if TYPE_CHECKING:
    from types import CodeType, FrameType

#: Frames with a ``with`` statement, each with the instruction that entered the block.
type Blocks = "dict[FrameType, int]"

_GENERATOR = CO_GENERATOR | CO_ASYNC_GENERATOR
_ENTER = frozenset(("__enter__", "__aenter__"))


@frozen
class Caller:
    """The code that is asking for a lock."""

    #: Weak, because a task that ends with an error refers to this by the traceback.
    _task: ref[object]
    #: The caller's own frame, and the frames that use it through ``@contextmanager``,
    #: as far as they are safe to keep.
    blocks: Blocks
    #: The ids of all frames on the stack. The frames would keep their variables alive.
    stack: frozenset[int]
    #: Whether the caller is a generator, whose thread may go on to serve others.
    is_generator: bool

    @property
    def task(self) -> object:
        """The thread or task, or a stand-in if it no longer exists."""
        return self._task() or _Task()

    def is_inside(self, blocks: Blocks) -> bool:
        """Return whether this caller runs inside one of the blocks."""
        # A pool's thread enters one caller's block after another at one instruction.
        return any(
            id(frame) in self.stack and frame.f_lasti != entered_at
            for frame, entered_at in blocks.items()
        )


def caller_in(task: object) -> Caller:
    """Return the caller of the lock's method that calls this."""
    frames = [frame for frame, _ in walk_stack(sys._getframe(1))][1:]
    users = frames[:1]
    # Between a generator and its user is the ``__enter__`` of ``@contextmanager``.
    for wrapper, user in zip(frames[1::2], frames[2::2], strict=False):
        if not _is_generator(users[-1]) or wrapper.f_code.co_name not in _ENTER:
            break
        users.append(user)
    blocks = {it: it.f_lasti for it in users if _is_safe_to_keep(it.f_code)}
    stack = frozenset(map(id, frames))
    return Caller(ref(task), blocks, stack, any(map(_is_generator, users)))


def _is_generator(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & _GENERATOR)


def _is_safe_to_keep(code: CodeType) -> bool:
    """Return whether the frame of this code is sure to leave the block itself."""
    # After an explicit call, as in an ExitStack, any other code may leave the block.
    is_explicit = not _ENTER.isdisjoint(code.co_names)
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
    except LookupError, ValueError:
        task = _Task()
    task.token = _current.set(task)
    return task
