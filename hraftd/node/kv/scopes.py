"""One key, or all keys with a prefix: what a request about history concerns."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from hraftd.node.kv.etcd.layout import common_prefix

if TYPE_CHECKING:
    from collections.abc import Sequence


class Scope(msgspec.Struct, frozen=True, array_like=True):
    """A set of keys. Its fields are part of the log's format."""

    text: str
    #: Whether it has every key that begins with the text, or only that key.
    is_prefix: bool = True

    @classmethod
    def around(cls, texts: Sequence[str]) -> Scope:
        """Return the longest prefix that some keys or prefixes share."""
        return cls(common_prefix(min(texts), max(texts)))

    def includes(self, key: str) -> bool:
        return key.startswith(self.text) if self.is_prefix else key == self.text

    def overlaps(self, other: Scope) -> bool:
        return self.includes(other.text) or other.includes(self.text)
