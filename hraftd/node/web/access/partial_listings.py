"""
Listings that leave out what their user may not read, instead of being refused.

Only a request with ``Hraftd-Partial: true`` gets one, because a program that acts on a
whole prefix would take the missing keys for deleted ones. It is a header so that the
nodes of 2.0.0 ignore it, and still serve a listing that the user may read as a whole.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from functools import cached_property
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.common.parsing import quote_briefly
from hraftd.security.key_ranges import just_before

if TYPE_CHECKING:
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.security.rights import PrefixRights

PARTIAL = b"Hraftd-Partial"

_LAST = chr(sys.maxunicode)

#: How many prefixes of each kind a description names.
_NAMED = 20


def accepts_part(request: AnyRequest) -> bool:
    """Return whether a listing may leave out the keys that its user may not read."""
    return request.requestHeaders.getRawHeaders(PARTIAL) == [b"true"]


@frozen
class ReadablePart:
    """The keys with a prefix that some rights allow reading."""

    rights: PrefixRights
    prefix: str

    def _is_readable(self, key: str) -> bool:
        return self.rights.covers_name(key, is_write=False)

    def _outermost(self) -> list[str]:
        """Return the prefixes outside of which nothing is readable."""
        found: list[str] = []
        for each in sorted({self.prefix, *self.rights.read}):
            is_new = not (found and each.startswith(found[-1]))
            if is_new and each.startswith(self.prefix) and self._is_readable(each):
                found.append(each)
        return found

    @property
    def is_empty(self) -> bool:
        return not self._outermost()

    def skip(self, key: str) -> str | None:
        """
        Return ``None`` for a readable key, or else after which text to look for one.

        So the work of a listing does not depend on how many keys it leaves out.
        """
        if self._is_readable(key):
            return None
        ends = [it + _LAST for it in self.rights.denied_above(key)]
        later = bisect_right(self._granted, key)
        starts = map(just_before, self._granted[later : later + 1])
        return max(key, min([*ends, *starts, self.prefix + _LAST]))

    @cached_property
    def _granted(self) -> list[str]:
        return sorted(self.rights.read)

    def left_out(self) -> str | None:
        """Describe the other keys, whether or not any exist; ``None`` if none can."""
        outermost = self._outermost()
        denied = self.rights.denied_under(self.prefix)
        parts = []
        if outermost != [self.prefix]:
            parts.append(f"outside {_named(outermost)}")
        if holes := [it for it in denied if it.startswith(tuple(outermost))]:
            parts.append(f"under {_named(holes)}")
        if not parts:
            return None
        return f"the keys that you may not read, {' and '.join(parts)}"


def _named(prefixes: list[str]) -> str:
    others = len(prefixes) - _NAMED
    named = ", ".join(map(quote_briefly, prefixes[:_NAMED]))
    return f"{named} and {others} more" if others > 0 else named
