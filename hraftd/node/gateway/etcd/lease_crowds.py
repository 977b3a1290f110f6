"""
Finds the expired leases that must end in revisions of their own.

One clock entry ends up to a thousand leases in one revision, which a watch receives as
one message. If their keys are too large for that, the leader first revokes each of
these leases. It appends a large batch in each round trip, because every other key that
is due has to wait for all of them. But a batch has a limited number of keys, because
renewals have to wait for it in the log.

Unlike a clock entry, a revocation does not check the deadline. So it is proposed only
for a lease that has expired in the applied state, and that no later entry renews. The
caller must append it at once, so that no renewal can come in between. A renewal that
follows it finds no lease, as it would after a clock entry.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hraftd.node.kv.codec import decode_command, kind_of
from hraftd.node.kv.commands import RenewLeases, unwrap
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.layout import LEASES
from hraftd.node.kv.etcd.leases import events_exceed, expired_ids, first_leases

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

#: A batch deletes this many times as many keys as a clock entry may expire.
_BATCH_FACTOR = 10

#: Ordinary transactions renew leases too (``hraftd.node.etcd_api.renewals``).
_STORED_LEASE = re.compile(LEASES.encode() + rb"(-?[0-9]{1,19})")


def leases_to_revoke(server: RaftServer, store: KeyValueStore, now: int) -> list[int]:
    """Return the ids of the leases to revoke before a clock entry may be proposed."""
    due = [name for name in store.peek_due(now) if name.startswith(LEASES)]
    state = store.etcd_state
    max_bytes = store.tuning.fragment_bytes
    expired = [*expired_ids(state, due, now)]
    if len(expired) < 2 or not events_exceed(state, expired, max_bytes):
        return []
    renewed = set(_renewed_in_log(server))
    ended = (lease for lease in expired if lease not in renewed)
    max_keys = _BATCH_FACTOR * store.tuning.shared.expired_at_once
    return [*first_leases(state, ended, max_keys)]


def _renewed_in_log(server: RaftServer) -> Iterator[int]:
    """Yield every lease that an unapplied entry may renew or grant."""
    log = server.consensus.log
    for entry in log.between(server.last_applied + 1, log.last_index):
        if isinstance(entry.payload, bytes):
            yield from _leases_in(entry.payload)


def _leases_in(encoded: bytes) -> Iterator[int]:
    """Yield the leases that a command names, by their ids or by their stored keys."""
    for digits in _STORED_LEASE.findall(encoded):
        # The bytes that follow a key may look like further digits.
        while digits.lstrip(b"-"):
            yield int(digits)
            digits = digits[:-1]
    if kind_of(encoded) not in (RenewLeases, EtcdBatch, EtcdCommand):
        return
    command = unwrap(decode_command(encoded))
    if isinstance(command, RenewLeases):
        yield from command.leases
        return
    for each in command.commands if isinstance(command, EtcdBatch) else [command]:
        assert isinstance(each, EtcdCommand)
        if request := each.keep_alive or each.grant:
            yield request.ID
