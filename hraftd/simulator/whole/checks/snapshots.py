"""
Checks every snapshot that a node writes or loads.

A store is compared with the timeline after each entry. So a snapshot is right if it
holds the state that its store had, and if loading it gives that state again.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.node.kv.store import KeyValueStore
from hraftd.simulator.whole.checks.states import State

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable

    from hraftd.common.tuning import Tuning
    from hraftd.interfaces import Restoration


def load(chunks: Iterable[bytes], tuning: Tuning) -> KeyValueStore:
    """Return a new store with the state in a snapshot."""
    store = KeyValueStore(tuning)
    restoration = store.restore()
    for chunk in chunks:
        restoration.add(chunk)
    restoration.finish()
    return store


def checked_snapshot(
    chunks: Generator[bytes],
    store: KeyValueStore,
    fail: Callable[[str], None],
) -> Generator[bytes]:
    """Pass on the chunks of a snapshot that has just begun; check them at the end."""

    def pass_on(expected: State) -> Generator[bytes]:
        written = []
        with closing(chunks):
            yield b""
            for chunk in chunks:
                written.append(chunk)
                yield chunk
        if difference := State.of_snapshot(written).difference(expected, is_copy=True):
            fail(f"wrote a snapshot with {difference}")
            return
        loaded = State.of(load(written, store.tuning))
        if difference := loaded.difference(expected, is_copy=True):
            fail(f"wrote a snapshot that loads with {difference}")

    checked = pass_on(State.of(store))
    # From here on, closing it closes the store's own iterator.
    next(checked)
    return checked


@define(eq=False)
class CheckedRestoration:
    """Checks that a store which loads a snapshot ends up with exactly its state."""

    _restoration: Restoration
    _store: KeyValueStore
    _fail: Callable[[str], None]
    _on_finish: Callable[[], object]
    _chunks: list[bytes] = field(factory=list)

    def add(self, piece: bytes) -> None:
        self._restoration.add(piece)
        self._chunks.append(piece)

    def abandon(self) -> None:
        getattr(self._restoration, "abandon", lambda: None)()

    def finish(self) -> None:
        self._restoration.finish()
        expected = State.of_snapshot(self._chunks)
        if difference := State.of(self._store).difference(expected, is_copy=True):
            self._fail(f"loaded a snapshot, and has {difference}")
        self._on_finish()
