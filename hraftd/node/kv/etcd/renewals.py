"""Renews many leases in one command, as a ``KeepAlive`` for each would."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

import msgspec

from hraftd.node.kv.etcd.commands import Evaluated
from hraftd.node.kv.etcd.layout import LEASES, PAUSED, parse_numbers
from hraftd.node.kv.etcd.leases import lease_value
from hraftd.node.kv.records import INDEX_BYTES, record_of
from hraftd.node.kv.ttl import MAX_MILLISECONDS

if TYPE_CHECKING:
    from hraftd.node.kv.commands import RenewLeases
    from hraftd.node.kv.state import StoreState


def renew_leases(contents: StoreState, index: int, command: RenewLeases) -> Evaluated:
    """Apply the command. The result's text lists each TTL, or 0 for a missing lease."""
    names = [f"{LEASES}{lease}" for lease in command.leases]
    records = contents.records.get_all([PAUSED, *names])
    (paused, _), *found = [
        parse_numbers((0, record[INDEX_BYTES:]) if record else None)
        for record in records
    ]
    # Most leases have one of a few values.
    groups: defaultdict[tuple[int, int], dict[str, None]] = defaultdict(dict)
    for name, numbers in zip(names, found, strict=True):
        groups[numbers][name] = None
    for (seconds, paused_before), group in groups.items():
        # hraftd's own API can store a TTL that is out of range.
        ttl = min(seconds * 1000, MAX_MILLISECONDS)
        if seconds and paused == paused_before:
            # This changes no key, so it pushes nothing out of the history.
            contents.ttl_table.set_ttl(group, ttl)
        elif seconds:
            record = record_of(index, lease_value(seconds, paused))
            contents.put(index, [*group], [record] * len(group), ttl)
    text = msgspec.json.encode([seconds for seconds, _ in found]).decode()
    return Evaluated(200, 0, text, ran_else=False)
