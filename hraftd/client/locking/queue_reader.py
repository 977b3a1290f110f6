"""Reads the queue of a lock, at a cost that hardly depends on the queue's length."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from hraftd.client.keys import KeyIterators
    from hraftd.client.responses import Item

#: An entry's name: the log index of its arrival, and a random suffix.
_ENTRY_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]+)")

#: The most keys that a node lists in one response.
_MAX_PAGE = 1000

#: How many entries each step of a search reads, and the most steps that it takes.
_SEARCH_PAGE = 32
_MAX_SEARCH_STEPS = 40

#: A search first looks back by this many log indexes, and then by as many times more.
_GALLOP = 16


@frozen
class QueueReader:
    """Reads entries linearizably, and skips any other keys under their prefix."""

    _client: KeyIterators
    _prefix: str

    async def entries(self, count: int, after: str | None = None) -> list[Item]:
        """Return the first ``count`` entries after a key, or all if there are fewer."""
        found: list[Item] = []
        limit = min(count, _MAX_PAGE)
        while len(found) < count:
            page = await self._client.list(
                self._prefix, after=after, limit=limit, level="linearizable"
            )
            found += [item for item in page.items if self._parse(item.key)]
            if not (page.more and page.items):
                break
            after, limit = page.items[-1].key, _MAX_PAGE
        return found[:count]

    async def predecessor(self, key: str, after: str) -> str:
        """
        Return the last entry before ``key``, given an earlier entry ``after``.

        Keys can only be listed forwards, so this looks back further and further, and
        then bisects the names until a page reaches ``key``. If the queue drains
        meanwhile, the result may have left it.
        """
        low, high = self._position(after), self._position(key)
        best, distance = after, _GALLOP << 64
        for _ in range(_MAX_SEARCH_STEPS):
            start = max(low, high - distance) if best == after else (low + high) // 2
            distance *= _GALLOP
            name = f"{start >> 64:016x}-{start % 2**64:016x}"
            page = await self.entries(_SEARCH_PAGE, self._prefix + name)
            earlier = [item.key for item in page if after < item.key < key]
            if earlier:
                low, best = start, earlier[-1]
                if len(page) < _SEARCH_PAGE or page[-1].key >= key:
                    break
            elif start == low:
                break
            else:
                high = start
        return best

    def _parse(self, key: str) -> re.Match[str] | None:
        return _ENTRY_NAME.fullmatch(key, len(self._prefix))

    def _position(self, key: str) -> int:
        """Return a 128-bit number that sorts like an entry's key."""
        name = self._parse(key)
        assert name is not None
        return int(name[1] + name[2][:16].ljust(16, "0"), 16)
