"""
Refuses the writes under ``etcd/`` whose result etcd's API could not show.

The check is made here rather than in the store, so that earlier logs replay unchanged.
Such keys may therefore exist. They can be read and deleted, and etcd's reads omit them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.kv.commands import Set, SetKeepingTTL, Transaction
from hraftd.node.kv.declarations import keys_of
from hraftd.node.kv.etcd.layout import (
    KEYS,
    LEASED,
    LEASES,
    LINE,
    RESERVED,
    is_key_name,
    is_lease_name,
    split_attachment,
)
from hraftd.node.web.parsing.target import quote_briefly
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from hraftd.node.kv.commands import Operation, Write

#: No header line is longer than this.
_LINE_LENGTH = 80


def check_etcd_names(write: Write | Operation) -> None:
    """Raise a ``Refusal`` if a write may store something that etcd cannot represent."""
    if isinstance(write, Set):
        for name, value in write.pairs:
            if name.startswith("etcd/"):
                _check(name, value)
    elif isinstance(write, SetKeepingTTL):
        _check(write.key, write.value)
    elif isinstance(write, Transaction):
        for operation in (*write.then, *write.otherwise):
            check_etcd_names(operation)


def check_markable(write: Write) -> None:
    """Raise a ``Refusal`` if a write that marks its keys may change one of etcd's."""
    changed, _ = keys_of(write)
    if any(key.startswith(RESERVED) for key in changed):
        raise invalid("etcd's keys cannot be ephemeral; attach them to a lease instead")


def _check(name: str, value: str) -> None:
    if name.startswith(KEYS):
        line = LINE.match(value[:_LINE_LENGTH].encode())
        numbers = map(int, line.groups()[:3]) if line else ()
        is_valid = is_key_name(name) and all(-(2**63) <= it < 2**63 for it in numbers)
        rule = (
            f"{KEYS} must be followed by one character up to U+00FF for each byte of "
            "the key, and the numbers in a value's header line must fit into 64 bits"
        )
    elif name.startswith(LEASED):
        lease, key = split_attachment(name)
        is_valid = is_lease_name(LEASES + lease) and is_key_name(key)
        rule = f"{LEASED} must be followed by a lease's id, a slash and an etcd key"
    else:
        is_valid = is_lease_name(name) or not name.startswith(LEASES)
        rule = f"{LEASES} must be followed by a lease's id"
    if not is_valid:
        raise invalid(
            f"etcd's API could not show {quote_briefly(name)}: {rule}. Write it "
            "through etcd's API, or choose a name outside etcd/"
        )
