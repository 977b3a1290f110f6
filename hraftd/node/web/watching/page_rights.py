"""Tells the status page who its user is, and which keys it can ask for."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.etcd.layout import KEYS, LAST_CHARACTER

if TYPE_CHECKING:
    from hraftd.security.rights import Rights
    from hraftd.security.users import User


def rights_event(user: User, secure_directory: str | None) -> dict[str, object]:
    """
    Return the prefixes for hraftd's own API, and what etcd's API will show.

    Only an administrator learns where the node keeps its security directory.
    """
    own = user.rights.own_api
    return {
        "kind": "rights",
        "user": user.name if user.is_known else None,
        "read": own.read,
        "write": own.write,
        "deny": own.deny,
        "etcd": _etcd_ranges(user.rights),
        "leases": user.rights.covers_leases(is_write=False),
        "secureDirectory": secure_directory if user.is_admin else None,
    }


def _etcd_ranges(rights: Rights) -> list[tuple[str, str]]:
    """Return the first key and the exclusive end of each readable range, in order."""
    scope = rights.scope(is_write=False)
    ranges = []
    for item in (KEYS,) if scope is None else scope:
        # An item is a prefix, or a range as hraftd.node.kv.etcd.leases encodes it.
        first, _, end = item.partition(LAST_CHARACTER)
        end = end or first + LAST_CHARACTER
        ranges.append((first.removeprefix(KEYS), end.removeprefix(KEYS)))
    return sorted(ranges)
