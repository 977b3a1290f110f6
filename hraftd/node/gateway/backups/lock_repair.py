"""
Makes the lock repairs (:mod:`hraftd.node.kv.locks`) the first commands after a restore.

Until then, the store has the locks of the backup, so a write could take a lock that is
held. The leader therefore postpones all writes from when it appends the last chunk
until it has applied the repairs. Every node works them out, and keeps them in its
snapshots, so a new leader continues where its predecessor stopped.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.node.kv.codec import decode_command, kind_of
from hraftd.node.kv.commands import BackupChunk, unwrap
from hraftd.raft.errors import TransferInProgress

if TYPE_CHECKING:
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer


def _ends_restore(payload: object) -> bool:
    if not isinstance(payload, bytes) or kind_of(payload) is not BackupChunk:
        return False
    command = unwrap(decode_command(payload))
    return isinstance(command, BackupChunk) and not command.chunk


@define(eq=False)
class LockRepair:
    """One node's part in this, for whenever it leads."""

    _server: RaftServer
    _store: KeyValueStore
    #: The log index of the latest last chunk or repair that this node has appended.
    _awaited: int = field(default=0, init=False)
    #: A term of this leader, and whether it may have begun between a restore and the
    #: repairs.
    _inherited: tuple[int, bool] = field(default=(0, False), init=False)

    def poll(self) -> bool:
        """Append any repairs that are due, and return whether writes must wait."""
        server = self._server
        if not server.is_established_leader:
            return server.leads and self._may_inherit_repairs()
        core = server.consensus
        if server.last_applied < self._awaited <= core.log.last_index:
            return True
        if not self._store.lock_repairs:
            return False
        # This skips the leader's checks: a full quota must not stop a repair.
        with suppress(TransferInProgress):
            for repair in self._store.lock_repairs:
                self._awaited = core.propose(repair).index
            server.wake()
        return True

    def record(self, command: bytes) -> None:
        """Record a command that the leader is about to append."""
        if self._store.is_restoring and _ends_restore(command):
            self._awaited = self._server.consensus.log.last_index + 1

    def _may_inherit_repairs(self) -> bool:
        core = self._server.consensus
        if self._inherited[0] != core.current_term:
            self._inherited = core.current_term, self._has_unapplied_restore()
        return self._inherited[1] or bool(self._store.lock_repairs)

    def _has_unapplied_restore(self) -> bool:
        """Return whether an entry that is not applied yet may end a restore."""
        log = self._server.consensus.log
        try:
            entries = log.between(self._server.last_applied + 1, log.last_index)
        except LookupError:
            return True
        return any(_ends_restore(entry.payload) for entry in entries)
