"""
Compares a file with the store, and builds a transaction for the differences.

To detect concurrent writes, the transaction has a condition for each key, and these
count towards its size limit. If they do not all fit, the conditions for unchanged keys
are omitted. An import that changes more than 5,000 keys omits all conditions.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.cli.config_files.tree import InvalidFile
from hraftd.client import Absent, ChangedAt, Delete, Set
from hraftd.client.transactions import as_body
from hraftd.gateway.limits import Limits

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from hraftd.client import Client, Item
    from hraftd.client.transactions import Condition, Operation

_LIMITS = Limits()
#: The TTL to keep for a key that is about to expire, since a TTL cannot be 0.
_SHORTEST_TTL = 0.001


@frozen
class Change:
    """A key's value before and after an import; ``None`` if the key is absent."""

    key: str
    old: Item | None
    new: str | None

    @property
    def kind(self) -> str:
        if self.old is None:
            return "added"
        return "deleted" if self.new is None else "changed"


@frozen
class Plan:
    """An import's changes, sorted by key, and the transaction that applies them."""

    changes: list[Change]
    unchanged: int
    conditions: list[Condition]
    operations: list[Operation]


async def make_plan(
    client: Client, values: Mapping[str, str], prune_prefix: str | None
) -> Plan:
    """
    Read the current keys, and work out the changes needed to import ``values``.

    :param prune_prefix: if given, keys with this prefix that are not in ``values`` are
        deleted.
    :raises InvalidFile: if the changes do not fit into a transaction.
    """
    if prune_prefix is None:
        stored = await _read_keys(client, values)
    else:
        stored = await _read_prefix(client, prune_prefix, len(values))
    changes = []
    unchanged = []
    for key in sorted(values.keys() | stored.keys()):
        old = stored.get(key)
        new = values.get(key)
        if old is not None and old.value == new:
            unchanged.append(ChangedAt(key, old.index))
        else:
            changes.append(Change(key, old, new))
    operations = [_operation(change) for change in changes]
    guards = [_guard(change) for change in changes]
    # Conditions count towards the limits, so a large import gets fewer of them.
    choices: list[list[Condition]] = [[*guards, *unchanged], guards, []]
    for conditions in choices:
        if _fits(conditions, operations):
            return Plan(changes, len(unchanged), conditions, operations)
    raise _too_large()


async def _read_keys(client: Client, keys: Iterable[str]) -> dict[str, Item]:
    """
    Fetch the given keys by listing one state of the store, a page at a time.

    Each page starts just before the next wanted key, so long runs of unrelated keys are
    skipped.
    """
    ordered = sorted(keys)
    wanted = set(ordered)
    reader = client._page_reader(_common_prefix(ordered), "linearizable")
    stored: dict[str, Item] = {}
    position = 0
    last = ""
    while position < len(ordered):
        # A key without its last character sorts before the key.
        after = max(last, ordered[position][:-1]) or None
        page = await reader.read(after)
        stored |= {item.key: item for item in page.items if item.key in wanted}
        if not page.more or not page.items:
            break
        last = page.items[-1].key
        position = bisect_right(ordered, last)
    return stored


def _common_prefix(ordered: list[str]) -> str:
    """Return the longest common prefix of these sorted keys."""
    if not ordered:
        return ""
    first, last = ordered[0], ordered[-1]
    for position, (one, other) in enumerate(zip(first, last, strict=False)):
        if one != other:
            return first[:position]
    return first


async def _read_prefix(client: Client, prefix: str, kept: int) -> dict[str, Item]:
    """
    List the keys under a prefix.

    :param kept: the number of keys in the imported file.
    :raises InvalidFile: as soon as there are too many keys to prune in one transaction.
    """
    stored = {}
    async for item in client.items(prefix, level="linearizable"):
        stored[item.key] = item
        if len(stored) - kept > _LIMITS.max_operations:
            raise _too_large()
    return stored


def _guard(change: Change) -> Condition:
    if change.old is None:
        return Absent(change.key)
    return ChangedAt(change.key, change.old.index)


def _operation(change: Change) -> Operation:
    if change.new is None:
        return Delete(change.key)
    if change.old is None or change.old.ttl is None:
        return Set(change.key, change.new)
    # Avoid keep_ttl, which a cluster refuses while any member is older than 0.4.0.
    return Set(change.key, change.new, max(change.old.ttl, _SHORTEST_TTL))


def _fits(conditions: list[Condition], operations: list[Operation]) -> bool:
    return (
        len(conditions) + len(operations) <= _LIMITS.max_operations
        and len(as_body(conditions, operations, ())) <= _LIMITS.max_body_bytes
    )


def _too_large() -> InvalidFile:
    return InvalidFile(
        f"a single import can change at most {_LIMITS.max_operations:,} keys and "
        f"{_LIMITS.max_body_bytes >> 20} MiB; split the file"
    )
