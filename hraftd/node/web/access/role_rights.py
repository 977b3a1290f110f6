"""The :class:`~hraftd.security.rights.Rights` that etcd's roles grant."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.etcd.layout import KEYS, LAST_CHARACTER, bounds_of
from hraftd.node.kv.etcd.leases import encode_range
from hraftd.security.key_ranges import KeyRange, KeyRanges
from hraftd.security.rights import NO_RIGHTS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.node.kv.accounts import RangeGrant
    from hraftd.node.kv.etcd.leases import Prefixes


class RoleRights:
    """Ranges of etcd's keys. As in etcd, writing does not include reading."""

    own_api = NO_RIGHTS
    may_use_etcd = True
    may_maintain = False

    def __init__(self, grants: Sequence[RangeGrant]) -> None:
        readable = KeyRanges.union(_range(it) for it in grants if it.access != "WRITE")
        writable = KeyRanges.union(_range(it) for it in grants if it.access != "READ")
        #: Both are looked up by ``is_write``.
        self._keys = {False: readable, True: writable}
        self._scopes = {False: _encoded(readable), True: _encoded(writable)}

    def covers_leases(self, *, is_write: bool) -> bool:
        return True

    def covers_name(self, name: str, *, is_write: bool) -> bool:
        return self._keys[is_write].covers(name, name + "\0")

    def covers_range(self, keys: KeyRange, prefix: str, *, is_write: bool) -> bool:
        return self._keys[is_write].covers(*keys)

    def scope(self, *, is_write: bool) -> Prefixes:
        return self._scopes[is_write]


def _range(grant: RangeGrant) -> KeyRange:
    first, end = bounds_of(grant.key, grant.range_end)
    # No key is empty, so a range from the smallest key begins with the prefix of all.
    return KeyRange(KEYS if first == KEYS + "\0" else first, end)


def _encoded(keys: KeyRanges) -> Prefixes:
    if keys.covers(KEYS, KEYS + LAST_CHARACTER):
        return None
    return tuple(encode_range(*each) for each in keys.ranges)
