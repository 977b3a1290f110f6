"""
Decides which keys a restore takes from the backup, and which from the cluster.

An *ephemeral* key belongs to a running program, and its writer has marked it as such
(:class:`~hraftd.node.kv.records.Mark`). The backup shows only which programs ran when
it was taken, so its ephemeral keys are left out. The cluster's own stay, with their
indexes and deadlines. etcd's leases are treated alike
(:func:`hraftd.node.kv.etcd.state.keep_live_leases`).

Any other key with a TTL is data, and comes back unless its deadline has passed. The
node that receives the backup has brought the deadlines forward by the backup's age.

These rules apply from wire version 8. Restores in older logs replace every key.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from attrs import define

from hraftd.node.kv.etcd.layout import LEASED, LEASES
from hraftd.node.kv.records import MARKED_RECORDS, mark_of
from hraftd.node.kv.ttl import deadlines_until

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator

    from hraftd.node.kv.records import Leaf
    from hraftd.node.kv.state import StoreState


@define
class LeftOut:
    """How many keys of a backup a restore leaves out, for each reason."""

    #: Ephemeral keys that the cluster does not have.
    released: int = 0
    #: Keys whose TTL has ended.
    expired: int = 0
    #: etcd's keys that no longer have their lease.
    leased: int = 0
    #: Data whose key is now ephemeral.
    occupied: int = 0


def keep_ephemeral_keys(
    live: StoreState, restored: StoreState, now: int
) -> Generator[None]:
    """Apply the rules to a backup's state, for a restore at the time ``now``."""

    # No reader sees that state yet, so its changes are not recorded in the history.
    def drop(records: Leaf) -> None:
        restored.ttl_table.clear_ttl(restored.records.remove_all([*records]))

    yield from _in_steps(_marked(restored), drop)
    yield from _in_steps(_expired(restored, now), drop)
    yield from _in_steps(_marked(live), partial(restored.adopt_keys, live))


def count_left_out(
    live: StoreState, restored: StoreState, now: int
) -> Generator[None, None, LeftOut]:
    """Count what a restore would leave out. Either state may change between steps."""
    counts = LeftOut()

    def count_released(records: Leaf) -> None:
        counts.released += sum(not _is_marked(live, key) for key in records)

    def count_expired(deadlines: Leaf) -> None:
        counts.expired += sum(not _is_marked(restored, key) for key in deadlines)

    def count_occupied(records: Leaf) -> None:
        for key in restored.records.find_all([*records]):
            deadline = restored.ttl_table.deadlines.get(key)
            is_expired = deadline is not None and int.from_bytes(deadline) <= now
            counts.occupied += not (is_expired or _is_marked(restored, key))

    def count_leased(attachments: Leaf) -> None:
        counts.leased += len(attachments) - len(live.records.find_all([*attachments]))

    yield from _in_steps(_marked(restored), count_released)
    yield from _in_steps(_expired(restored, now), count_expired)
    yield from _in_steps(_marked(live), count_occupied)
    yield from _in_steps(_attachments(restored), count_leased)
    return counts


def _in_steps(
    batches: Iterable[Leaf], action: Callable[[Leaf], None]
) -> Generator[None]:
    for number, batch in enumerate(batches):
        if number:
            yield
        action(batch)


def _is_marked(state: StoreState, key: str) -> bool:
    record = state.records.get(key)
    return record is not None and mark_of(record) is not None


def _marked(state: StoreState) -> Iterator[Leaf]:
    return state.records.select(*MARKED_RECORDS)


def _expired(state: StoreState, now: int) -> Iterator[Leaf]:
    for due in state.ttl_table.deadlines.select(*deadlines_until(now)):
        yield {key: due[key] for key in due if not key.startswith(LEASES)}


def _attachments(state: StoreState) -> Iterator[Leaf]:
    """Yield the items that attach etcd's keys to their leases."""
    after = None
    step = state.tuning.step_keys
    while batch := dict(islice(state.records.items(LEASED, after), step)):
        yield batch
        after = max(batch)
