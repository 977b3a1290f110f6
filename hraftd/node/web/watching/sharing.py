"""
Lets watchers that are alike share the work of reading and encoding.

The first watcher to reach a position in the history records what it was sent, and the
others send the same bytes. If it needs several steps for one large message, they wait
for it.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Hashable

#: What a result counts for besides its chunks. This also bounds their number.
_OVERHEAD = 2000


class Sent(msgspec.Struct, frozen=True, gc=False):
    """What a watcher was sent from a position in the history."""

    #: The index of the change at that position.
    index: int
    chunks: tuple[bytes, ...]
    #: The bytes in those chunks, and whether they need no room in the output budget.
    size: int
    is_small: bool
    #: The watcher's next position, and whether the history ended there at the time.
    rest: int
    was_last: bool
    #: The index up to which it has then been sent everything.
    after: int


class SentCache:
    """
    What watchers were recently sent, up to a total size.

    :ivar results: by the likeness and the position of the watcher, oldest first.
    :ivar is_used: whether a result was added or sent since the last :meth:`poll`.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self.results: OrderedDict[Hashable, Sent] = OrderedDict()
        self.is_used = False
        self._bytes = self._term = 0

    def add(self, key: Hashable, sent: Sent) -> None:
        """Record a result. The latest is kept however large it is."""
        results = self.results
        self.is_used = True
        if (replaced := results.pop(key, None)) is not None:
            self._bytes -= replaced.size + _OVERHEAD
        self._bytes += sent.size + _OVERHEAD
        while results and self._bytes > self._max_bytes:
            _, oldest = results.popitem(last=False)
            self._bytes -= oldest.size + _OVERHEAD
        results[key] = sent

    def poll(self, term: int) -> None:
        """Drop the results if they are unused, or if their headers name an old term."""
        if term != self._term or not self.is_used:
            self.clear()
        self._term = term
        self.is_used = False

    def clear(self) -> None:
        self.results.clear()
        self._bytes = 0
