"""
Keeps the tests that use a test store away from real clusters.

A client that is older than the store, as one that was created at import, has not seen
the store's environment variables. While the store is in use, such a client may not be
used, unless its addresses are those of a test store too.

This is not a part of the client, because starting a store must not import that.
"""

from __future__ import annotations

from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

#: Returns a higher number at each call, which orders clients and stores. Thread-safe.
next_serial = count().__next__

#: The address of each store that is in use, by the serial number of that use.
_stores: dict[int, str | None] = {}


class OutsideTestStore(RuntimeError):
    """A test that has a test store has used a client of another cluster."""


@contextmanager
def isolated(store: str | None) -> Iterator[None]:
    """
    Refuse the existing clients of other clusters inside a block.

    :param store: the test store's address; ``None`` if it has yet to start.
    """
    serial = next_serial()
    _stores[serial] = store
    try:
        yield
    finally:
        del _stores[serial]


def check_isolation(serial: int, addresses: Sequence[str]) -> None:
    """Raise :exc:`OutsideTestStore` if a client may not be used now."""
    if not _stores:
        return
    stores = _stores.copy()
    if serial < max(stores, default=0) and not set(addresses) <= set(stores.values()):
        raise OutsideTestStore(
            "this test has a test store, but uses an earlier client of "
            f"{addresses[0]}, which may be a real cluster; create the client in the "
            "test, or create it with from_env() and set hraftd_shared_store = true in "
            "pytest's options"
        )
