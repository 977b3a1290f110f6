"""The classes that represent a node's responses about the lasting history."""

from __future__ import annotations

# Imported at run time, because responses are converted by the types of their fields.
from datetime import datetime  # noqa: TC003

from attrs import frozen


@frozen
class Change:
    """What one write has done to one key."""

    #: The name of the write for ``undo``: its index, or ``"318.2"`` if that is shared.
    write: str
    index: int
    time: datetime | None
    #: The user who made the write or, without users, the client's IP address.
    user: str | None
    address: str | None
    key: str
    #: The permanent value before the write, if there was one.
    old_value: str | None
    #: The value after the write; ``None`` if the key was deleted.
    value: str | None
    #: Whether that value has a TTL or is ephemeral, so that its end is not recorded.
    temporary: bool


@frozen
class History:
    """The recorded changes of some keys, oldest first. It is false if it has none."""

    changes: tuple[Change, ...]
    #: No change after this index is missing. Earlier changes may be.
    complete_after: int
    #: The time of that index, if it is known.
    complete_after_time: datetime | None

    def __bool__(self) -> bool:
        return bool(self.changes)


@frozen
class Undone:
    """The result of undoing a write."""

    #: The index of the write that has undone it; ``None`` after a dry run.
    index: int | None
    #: The original changes. Each key is back at its ``old_value``.
    changes: tuple[Change, ...]


@frozen
class PastValues:
    """One page of the values that some keys had at an index."""

    values: dict[str, str]
    next: str | None
