"""The view of a read-only request, whose response may be far larger than a write's."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

import msgspec
from msgspec.structs import replace

from hraftd.kv.etcd.view import CHANGE_WORK, View, response_too_large

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.kv.etcd.layout import KeyValue

#: The most that a key's metadata takes in JSON.
_KEY_OVERHEAD = 200


class Room(Protocol):
    """The memory for one response, in bytes of JSON."""

    #: The size of the largest response that could ever fit.
    limit: int
    #: Encodes a key in the format that the client receives.
    encode_key: Callable[[KeyValue], bytes]

    def require(self, size: int) -> None:
        """Hold ``size`` bytes in all, or raise an error that ends the evaluation."""

    def record_short_page(self) -> None:
        """Record that a page has ended early, at :attr:`limit`."""


class ReadView(View):
    """Encodes each key as soon as it is read, in memory that a ``Room`` provides."""

    def __init__(self, room: Room, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._room = room
        self._size = 0

    def count_bytes(self, size: int) -> None:
        self._size += _in_json(size)
        if self._size > self._room.limit:
            raise response_too_large(self._room.limit)
        self._room.require(self._size)

    def show(
        self, found: KeyValue, *, keys_only: bool = False, may_stop: bool = False
    ) -> msgspec.Raw | None:
        room = self._room
        if keys_only:
            found = replace(found, value=b"")
        size = len(found.key) + len(found.value)
        if may_stop and self._size + _in_json(size) > room.limit:
            room.record_short_page()
            return None
        self.count_bytes(size)
        self.count(CHANGE_WORK)
        return msgspec.Raw(room.encode_key(found))


def _in_json(size: int) -> int:
    return size * 4 // 3 + _KEY_OVERHEAD
