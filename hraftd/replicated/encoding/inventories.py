"""
Computes an object's *inventory*: a checksum of what a program can see at each path.

It covers types, values and the order of lists and dicts, and knows fields and enum
members by name (:mod:`hraftd.replicated.encoding.columns`). It does not depend on the
encoding, on the record library or on the version of Python. So the inventories of two
copies can be compared even if they belong to different versions of the class
(:mod:`hraftd.replicated.upgrades.edits`).

Inventories are stored. Every detail of how they are computed is therefore part of a
format, and a different computation needs a new field in the report.
"""

from __future__ import annotations

import zlib
from itertools import islice
from typing import TYPE_CHECKING

from msgspec.msgpack import encode

from hraftd.replicated.encoding.columns import Walk, visible

if TYPE_CHECKING:
    from collections.abc import Generator

    from hraftd.replicated.encoding.columns import Column, OnGroup


def take_inventory(
    state: object, on_group: OnGroup | None = None
) -> Generator[None, None, dict[str, int]]:
    """
    Return an object's checksums by path, in steps between which it must not change.

    :param on_group: sees every value on the way, and may raise :exc:`TypeError`.
    """
    walk = Walk(on_group) if on_group else Walk()
    checksums: dict[str, int] = {}
    # The first column is the object itself, which has no path.
    for column in islice(walk.columns([state]), 1, None):
        so_far = checksums.get(column.path, 0)
        checksums[column.path] = zlib.crc32(_encode(column), so_far)
        yield
    return checksums


def _encode(column: Column) -> bytes:
    """Encode the values of each class, and the order in which the classes occur."""
    groups = column.groups
    numbers = {cls: number for number, cls in enumerate(groups)}
    order = [*map(numbers.get, column.kinds)] if len(groups) > 1 else []
    return encode((order, [*map(visible, groups, groups.values(), strict=False)]))
