"""
What a snapshot says about the past, which a node can do without.

That is the past of etcd's keys, and the index at which the cluster's history starts.

These items would be optional chunks (:mod:`hraftd.node.kv.snapshot`), but releases up
to 0.7.0 refuse every unknown kind and name. So they come first among the items of kind
R, each named ``done``. An older release takes them for the name of the last restore,
which an empty item then clears. This release does the same with the lock repairs in
the snapshots of 2.0.0.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.etcd import deletions, revisions
from hraftd.node.kv.records import INDEX_BYTES

if TYPE_CHECKING:
    from hraftd.node.kv.state import StoreState

#: Begins the history's start, followed by the number of its format, and then 64 bits.
_START_MARK = b"\0history start "
_START_FORMAT = _START_MARK + b"1\n"

_MARKS = deletions.MARK, revisions.MARK, _START_MARK


def _uses_etcd(state: StoreState) -> bool:
    return bool(state.history.deletions) or any(state.records.items("etcd/", None))


def items_of(state: StoreState) -> list[tuple[str, bytes]]:
    """Return the items for a snapshot; none if the cluster has not needed any."""
    history = state.history
    parts = []
    uses_etcd = _uses_etcd(state)
    if history.deletions.start is not None and uses_etcd:
        parts.append(history.deletions.encode())
    last = history.revisions.last
    announced = history.revisions.announced
    if last > revisions.FIRST or (last and (uses_etcd or announced)):
        parts.append(history.revisions.encode())
    if state.history_start:
        parts.append(_START_FORMAT + state.history_start.to_bytes(INDEX_BYTES))
    return [("done", part) for part in (*parts, b"")] if parts else []


def mark_of(name: bytes, part: bytes) -> bytes | None:
    """Return the mark with which an item begins, if it is one of these."""
    marks = _MARKS if name == b"done" else ()
    return next(filter(part.startswith, marks), None)


def load(state: StoreState, found: dict[bytes, bytes]) -> None:
    """Take over a snapshot's items, given by their marks, after its state."""
    history = state.history
    history.deletions.load(found.get(deletions.MARK, b""))
    if not _uses_etcd(state):
        history.revisions.resume(revisions.FIRST)
    history.revisions.load(found.get(revisions.MARK, b""))
    start = found.get(_START_MARK, b"").removeprefix(_START_FORMAT)
    state.history_start = int.from_bytes(start) if len(start) == INDEX_BYTES else None
