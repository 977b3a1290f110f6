"""
The conditions of a transaction.

A condition tests one key at the moment the entry is applied, so it has the same outcome
on every node. ``ChangedAt`` and ``NotChangedAt`` implement the HTTP headers
``If-Match`` and ``If-None-Match`` with ETags. As with :mod:`hraftd.node.kv.commands`,
the classes' tags and fields are part of the log's format.
"""

from __future__ import annotations

from typing import assert_never

import msgspec

from hraftd.node.kv.records import INDEX_BYTES, index_in


class Exists(msgspec.Struct, frozen=True, array_like=True, tag="E"):
    """The key exists."""

    key: str


class Absent(msgspec.Struct, frozen=True, array_like=True, tag="A"):
    """The key does not exist."""

    key: str


class HasValue(msgspec.Struct, frozen=True, array_like=True, tag="V"):
    """The key exists and has this value."""

    key: str
    value: str


class ChangedAt(msgspec.Struct, frozen=True, array_like=True, tag="I"):
    """The key exists, and was last changed at one of the given log indexes."""

    key: str
    indexes: tuple[int, ...]


class NotChangedAt(msgspec.Struct, frozen=True, array_like=True, tag="N"):
    """The key does not exist, or the index of its last change is not in ``indexes``."""

    key: str
    indexes: tuple[int, ...]


Condition = Exists | Absent | HasValue | ChangedAt | NotChangedAt


def holds(condition: Condition, record: bytes | None) -> bool:
    """
    Return whether a condition is met.

    :param record: the record of the condition's key; ``None`` if the key does not
        exist.
    """
    match condition:
        case ChangedAt():
            return record is not None and index_in(record) in condition.indexes
        case Exists():
            return record is not None
        case Absent():
            return record is None
        case HasValue():
            if record is None:
                return False
            # Compare lengths first: many conditions may test the same large value.
            expected = condition.value.encode()
            size = len(record) - INDEX_BYTES
            return size == len(expected) and record.endswith(expected)
        case NotChangedAt():
            return record is None or index_in(record) not in condition.indexes
        case _:
            assert_never(condition)
