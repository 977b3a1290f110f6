"""
Compares a file with the store, and builds a transaction for the differences.

To detect concurrent writes, the transaction has a condition for each key, and these
count towards its size limit. If they do not all fit, the conditions for unchanged keys
are omitted. An import that changes more than 5,000 keys omits all conditions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.cli.config_files.stored import is_ephemeral, is_setting, read_keys
from hraftd.cli.config_files.tree import InvalidFile, quoted
from hraftd.client import Absent, ChangedAt, Delete, Set
from hraftd.client.transactions import as_body
from hraftd.node.gateway.limits import Limits

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hraftd.client import Client, Item
    from hraftd.client.transactions import Condition, Operation

_LIMITS = Limits()


class TooManyChanges(InvalidFile):
    """The changes do not fit into one transaction."""

    def __init__(self) -> None:
        super().__init__(
            f"a single import can change at most {_LIMITS.max_operations:,} keys and "
            f"{_LIMITS.max_body_bytes >> 20} MiB; split the file"
        )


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
    #: The keys with a TTL that pruning keeps, although the files lack them.
    overrides: list[str]

    @property
    def deleted(self) -> int:
        return sum(change.new is None for change in self.changes)

    @property
    def existing(self) -> int:
        """How many stored keys the import covers."""
        return self.unchanged + sum(change.old is not None for change in self.changes)


async def make_plan(
    client: Client,
    values: Mapping[str, str],
    prune_prefix: str | None,
    is_excluded: Callable[[str], bool],
) -> Plan:
    """
    Read the current keys, and work out the changes needed to import ``values``.

    :param prune_prefix: if given, the settings with this prefix are deleted, unless
        they are in ``values`` or excluded.
    :raises InvalidFile: if the changes do not fit into a transaction, or would replace
        an ephemeral key.
    """
    overrides: list[str] = []
    if prune_prefix is None:
        stored = await read_keys(client, values)
    else:
        stored, overrides = await _read_prefix(
            client, prune_prefix, values, is_excluded
        )
    changes = []
    unchanged = []
    for key in sorted(values.keys() | stored.keys()):
        old = stored.get(key)
        new = values.get(key)
        if old is not None and old.value == new and old.ttl is None:
            unchanged.append(ChangedAt(key, old.index))
        elif old is not None and old.ephemeral is not None:
            raise InvalidFile(f"{quoted(key)} is in use as a {old.ephemeral}")
        else:
            changes.append(Change(key, old, new))
    operations = [_operation(change) for change in changes]
    guards = [_guard(change) for change in changes]
    # Conditions count towards the limits, so a large import gets fewer of them.
    choices: list[list[Condition]] = [[*guards, *unchanged], guards, []]
    for conditions in choices:
        if _fits(conditions, operations):
            return Plan(changes, len(unchanged), conditions, operations, overrides)
    raise TooManyChanges


async def _read_prefix(
    client: Client,
    prefix: str,
    values: Mapping[str, str],
    is_excluded: Callable[[str], bool],
) -> tuple[dict[str, Item], list[str]]:
    """
    List the keys under a prefix that are imported or may be pruned, and the overrides.

    :raises TooManyChanges: as soon as there are too many to prune in one transaction.
    """
    stored = {}
    overrides = []
    async for item in client.items(prefix, level="linearizable"):
        if item.key in values or (is_setting(item) and not is_excluded(item.key)):
            stored[item.key] = item
        elif not (is_ephemeral(item) or is_excluded(item.key)):
            overrides.append(item.key)
        if len(stored) - len(values) > _LIMITS.max_operations:
            raise TooManyChanges
    return stored, overrides


def _guard(change: Change) -> Condition:
    if change.old is None:
        return Absent(change.key)
    return ChangedAt(change.key, change.old.index)


def _operation(change: Change) -> Operation:
    return Delete(change.key) if change.new is None else Set(change.key, change.new)


def _fits(conditions: list[Condition], operations: list[Operation]) -> bool:
    return (
        len(conditions) + len(operations) <= _LIMITS.max_operations
        and len(as_body(conditions, operations, ())) <= _LIMITS.max_body_bytes
    )
