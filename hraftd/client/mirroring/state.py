"""The keys of a mirror at one moment, which a change does not have to copy."""

from __future__ import annotations

from collections.abc import Iterator, Mapping


class MirrorState(Mapping[str, str]):
    """
    An immutable mapping, which any thread may read without a lock.

    It consists of a dictionary that it shares with earlier states, and the changes
    since. They are merged once copying the changes has cost as much as a merge does,
    or when a reader goes through all keys anyway.
    """

    def __init__(
        self, base: dict[str, str], changes: dict[str, str | None] | None = None
    ) -> None:
        #: Replaced as a whole. A change to ``None`` is a deletion.
        self._layers = base, changes or {}
        self._length = len(base)

    def updated(self, changes: Mapping[str, str | None]) -> MirrorState:
        """Return a state with some changes, or this one if they have no effect."""
        changes = {key: new for key, new in changes.items() if self.get(key) != new}
        if not changes:
            return self
        base, earlier = self._layers
        result = MirrorState(base, earlier | changes)
        result._length = self._length + sum(
            (new is not None) - (key in self) for key, new in changes.items()
        )
        if (len(earlier) + len(changes)) ** 2 > len(base):
            result.as_dict()
        return result

    def as_dict(self) -> dict[str, str]:
        """Return all keys and values in a dictionary, which must not be changed."""
        merged, changes = self._layers
        if changes:
            merged = merged.copy()
            for key, value in changes.items():
                if value is None:
                    merged.pop(key, None)
                else:
                    merged[key] = value
            self._layers = merged, {}
        return merged

    def __getitem__(self, key: str) -> str:
        base, changes = self._layers
        value = changes[key] if key in changes else base[key]
        if value is None:
            raise KeyError(key)
        return value

    def __iter__(self) -> Iterator[str]:
        return iter(self.as_dict())

    def __len__(self) -> int:
        return self._length
