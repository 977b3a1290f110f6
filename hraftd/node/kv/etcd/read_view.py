"""
The view of a read-only request, whose response may be far larger than a write's.

A page takes one pass: its records are fetched together, and encoded directly in the
client's format. The keys beyond the page are counted leaf by leaf, not one by one.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate, islice
from typing import TYPE_CHECKING, Any, Protocol, cast

from hraftd.node.kv.etcd.view import CHANGE_WORK, View, names_in, response_too_large

if TYPE_CHECKING:
    from collections.abc import Sized

    from hraftd.node.kv.etcd.layout import Span
    from hraftd.node.kv.etcd.requests import Range
    from hraftd.node.kv.etcd.view import BulkState, Steps

#: The most that a key's metadata takes in JSON.
_KEY_OVERHEAD = 200

#: How many runs of keys are encoded in a step. Fewer would slow down pages beside other
#: clients' writes, and so would one long run, which needs fresh memory each time.
_RUNS_FACTOR = 6


class KeyEncoder(Protocol):
    def __call__(
        self, names: list[str], records: list[bytes], *, keys_only: bool
    ) -> Sized:
        """Encode consecutive items of a range's ``kvs``, in the client's format."""


class Room(Protocol):
    """The memory for one response, in bytes."""

    #: The size of the largest response that could ever fit.
    limit: int
    encode_keys: KeyEncoder

    def require(self, size: int) -> None:
        """Hold ``size`` bytes in all, or raise an error that ends the evaluation."""

    def record_short_page(self) -> None:
        """Record that a page has ended early, at :attr:`limit`."""


class ReadView(View):
    """Encodes keys straight from their records, in memory that a ``Room`` provides."""

    def __init__(
        self,
        room: Room,
        step_bytes: int,
        is_one_range: bool,
        *arguments: Any,
        **options: Any,
    ) -> None:
        super().__init__(*arguments, **options)
        self._room = room
        self._step_bytes = step_bytes
        self._is_one_range = is_one_range
        self._size = 0

    def count_bytes(self, size: int) -> None:
        self._size += size * 4 // 3 + _KEY_OVERHEAD
        if self._size > self._room.limit:
            raise response_too_large(self._room.limit)
        self._room.require(self._size)

    def first_names(
        self, span: Span, wanted: int | None, at: BulkState | None, is_descending: bool
    ) -> Steps[tuple[list[str], int]]:
        """List only the names that are wanted, and merely count the others."""
        if wanted is None or span.is_one_key:
            return (yield from super().first_names(span, wanted, at, is_descending))
        self.count_range()
        state = at or cast("BulkState", self.state)
        count = state.count(span)
        names: list[str] = []
        rest = names_in(state, span, min(wanted, count), is_descending)
        while some := [*islice(rest, self.bulk_step)]:
            if names:
                yield
            names += some
        self.count_bulk(len(names))
        return names, count

    def show_all(
        self, names: list[str], fields: Range, at: BulkState | None
    ) -> Steps[tuple[list[object], int]]:
        """
        Encode the keys in runs, each of which becomes one item.

        If the response is full, a range with a limit ends early, and any other fails.
        """
        room = self._room
        most = self.step
        runs: list[object] = []
        shown = attempts = 0
        while shown < len(names):
            some = names[shown : shown + self.bulk_step]
            records = self.records(some, at)
            if self._is_one_range and shown + len(some) == len(names):
                # Records never change, so the rest needs no frozen copy of the state.
                self.needs_state = False
            sizes = [*accumulate(map(len, records), initial=0)]
            start = 0
            while start < len(some):
                end = bisect_left(sizes, sizes[start] + self._step_bytes, start + 1)
                end = min(end, start + most, len(some))
                run = some[start:end], records[start:end]
                encoded = room.encode_keys(*run, keys_only=fields.keys_only)
                if self._size + len(encoded) <= room.limit:
                    self._size += len(encoded)
                    room.require(self._size)
                    runs.append(encoded)
                    self.count((end - start) * CHANGE_WORK)
                    shown = shown + end - start
                    start = end
                elif end - start > 1:
                    most = (end - start) // 2
                elif fields.limit > 0 and shown:
                    room.record_short_page()
                    return runs, shown
                else:
                    raise response_too_large(room.limit)
                attempts += 1
                if shown < len(names):
                    # The first step is short, because many reads may take it at once.
                    if attempts % _RUNS_FACTOR == 1:
                        yield
                elif (attempts > 1 or self.needs_state) and self.should_yield():
                    # A range of one run ends in its first step, because a read that
                    # pauses has to queue with the long ones.
                    yield
        return runs, shown
