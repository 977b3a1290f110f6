"""Reads the stored keys that an import compares with its files."""

from __future__ import annotations

from bisect import bisect_right
from itertools import groupby, takewhile
from operator import itemgetter
from typing import TYPE_CHECKING

from hraftd.client import NotAllowed
from hraftd.node.kv.etcd.layout import LEASED, LEASES, KeyValue, is_key_name
from hraftd.security.key_ranges import just_before

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.client import Client, Item


def is_ephemeral(item: Item) -> bool:
    """Return whether a key belongs to a running program, by its mark or its lease."""
    if is_key_name(item.key):
        return KeyValue.read(item.key, (item.index, item.value.encode())).lease != 0
    return item.ephemeral is not None or item.key.startswith((LEASES, LEASED))


def is_setting(item: Item) -> bool:
    """Return whether a key is neither ephemeral nor has a TTL."""
    return item.ttl is None and not is_ephemeral(item)


def _common_prefix(keys: list[str]) -> str:
    columns = map(set, zip(*keys, strict=False))
    return "".join(map(set.pop, takewhile(lambda column: len(column) == 1, columns)))


async def read_keys(client: Client, keys: Iterable[str]) -> dict[str, Item]:
    """
    Fetch the given keys, from one state of the store if the user may list them at once.

    Otherwise they are read in groups with longer prefixes, or one by one. The import's
    conditions detect a change between those reads.
    """
    stored: dict[str, Item] = {}
    groups = [sorted(keys)]
    while groups:
        group = groups.pop()
        try:
            stored |= await _read_together(client, group)
        except NotAllowed:
            length = len(_common_prefix(group))
            if length == len(group[0]):
                # A denied prefix may begin with this key.
                stored |= await _read_alone(client, group.pop(0))
            branches = groupby(group, itemgetter(length))
            groups += [list(branch) for _, branch in branches]
    return stored


async def _read_alone(client: Client, key: str) -> dict[str, Item]:
    """Fetch a key with a listing, since only that shows whether it is ephemeral."""
    page = await client._list_readable(key, limit=1, level="linearizable")
    found = {item.key: item for item in page.items if item.key == key}
    if not found:
        # This raises an error if the key was left out.
        await client.get(key, level="linearizable")
    return found


async def _read_together(client: Client, ordered: list[str]) -> dict[str, Item]:
    """
    Fetch sorted keys with one listing of their common prefix.

    Each page starts just before the next wanted key, and is no longer than the number
    of keys that are still wanted, so unrelated keys are mostly skipped.
    """
    wanted = set(ordered)
    reader = client._page_reader(_common_prefix(ordered), "linearizable")
    stored: dict[str, Item] = {}
    position = 0
    last = ""
    while position < len(ordered):
        after = max(last, just_before(ordered[position])) or None
        page = await reader.read(after, len(ordered) - position)
        stored |= {item.key: item for item in page.items if item.key in wanted}
        if not page.more or not page.items:
            break
        last = page.items[-1].key
        position = bisect_right(ordered, last)
    return stored
