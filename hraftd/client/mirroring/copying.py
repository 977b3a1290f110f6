"""
Makes ``dict(mirror)`` copy a single state.

``dict(mirror)``, ``{**mirror}`` and ``dict.update`` iterate over ``keys()``, and then
look up each key, while another thread may be updating the mirror. Python does not tell
a mapping that it is being copied. But the whole copy is one instruction of the program,
whereas a program that looks up keys itself, and must get their latest values, has gone
on to another instruction.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import KeysView
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from types import CodeType

    from hraftd.client.mirroring.state import MirrorState


def _instruction() -> tuple[CodeType, int]:
    """Return the instruction that has called this function's caller's caller."""
    frame = sys._getframe(2)
    frame = frame.f_back or frame
    return frame.f_code, frame.f_lasti


class Copy(threading.local):
    """The copy of a mirror that the current thread may be making."""

    #: The items that have yet to be looked up; ``None`` if there is no copy.
    items: Iterator[tuple[str, str]] | None = None

    def begin(self, values: dict[str, str]) -> None:
        """Record that the caller of the calling method iterates over some keys."""
        self._instruction = _instruction()
        self.items = iter(values.items())

    def next_value(self, key: str) -> str | None:
        """Return a key's value if that lookup continues the copy, or else end it."""
        if self.items is not None and self._instruction == _instruction():
            expected, value = next(self.items, (None, None))
            if key is expected:
                return value
        self.items = None
        return None


class MirrorKeys(KeysView[str]):
    """A live view of a mirror's keys, each iteration of which may begin a copy."""

    def __init__(
        self, mirror: Mapping[str, str], now: Callable[[], MirrorState], copy: Copy
    ) -> None:
        super().__init__(mirror)
        self._now = now
        self._copy = copy

    def __iter__(self) -> Iterator[str]:
        values = self._now().as_dict()
        self._copy.begin(values)
        return iter(values)
