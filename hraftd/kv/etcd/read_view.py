"""The view of a read-only request, whose response may be far larger than a write's."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from hraftd.kv.etcd.view import View, response_too_large, shown_size

if TYPE_CHECKING:
    from hraftd.kv.etcd.layout import KeyValue

#: The most that a key's metadata takes in JSON.
_KEY_OVERHEAD = 200


class Room(Protocol):
    """The memory for one response, in bytes of JSON."""

    #: The size of the largest response that could ever fit.
    limit: int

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

    def ends_page(self, found: KeyValue, *, keys_only: bool) -> bool:
        is_full = self._size + _in_json(shown_size(found, keys_only)) > self._room.limit
        if is_full:
            self._room.record_short_page()
        return is_full

    def show(self, found: KeyValue, *, keys_only: bool = False) -> msgspec.Raw:
        fields = super().show(found, keys_only=keys_only)
        return msgspec.Raw(msgspec.json.encode(fields))


def _in_json(size: int) -> int:
    return size * 4 // 3 + _KEY_OVERHEAD
