"""
Knows whether a node's cluster has etcd's users, and keeps it from forgetting that.

A node that has never heard of users serves everyone, even without a leader. One that
has heard of them checks each request against a fresh state. So authentication is safe
to enable only if no member is of the first kind, and none can become one:

- A node takes a snapshot as soon as it has applied the first user or role. It then
  knows of them after a restart, and older releases refuse its data.
- ``auth enable`` needs every member to have reported that snapshot
  (:mod:`hraftd.node.etcd_api.auth.changes`).
- A node that joins later, or has lost its data, learns it from the handshake
  (:mod:`hraftd.peers.hello`), before it can receive a key or forward a write.
- So does a node that was removed without noticing: the leader closes its connection
  when it forwards a request.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.errors import SnapshotImpossible, Stopped

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer


class AccountsMonitor:
    """
    One node's knowledge of the accounts.

    :ivar exist: whether the cluster is known to have accounts, enabled or not. This
        never becomes false again.
    :ivar listeners: called when :attr:`exist` or the store's accounts have changed,
        possibly while an entry is being applied.
    """

    def __init__(self, server: RaftServer, store: KeyValueStore) -> None:
        self._server = server
        self._store = store
        self.exist = store.accounts is not None
        self.listeners: list[Callable[[], object]] = []
        #: An index at which this node's state had accounts.
        self._seen_at = server.last_applied if self.exist else None
        self._saving: Deferred[object] | None = None
        store.on_accounts_change = self._changed
        server.on_change(self._save)

    def record_peer_report(self) -> None:
        """Record that a peer knows of accounts."""
        if not self.exist:
            self._changed()

    def _changed(self) -> None:
        self.exist = True
        for listener in self.listeners:
            listener()
        if self._seen_at is None:
            self._server.at_next_turn(self._save)

    @property
    def is_enabled(self) -> bool:
        """Whether authentication is enabled in the state that this node has applied."""
        accounts = self._store.accounts
        return accounts is not None and accounts.is_enabled

    @property
    def is_saved(self) -> bool:
        """Whether this node's latest snapshot has accounts."""
        if self._seen_at is None or self._store.accounts is None:
            return False
        return self._server.consensus.log.snapshot_index >= self._seen_at

    def _save(self) -> None:
        """Take a snapshot if one is needed. After a failure, the next poll retries."""
        if self._store.accounts is None:
            # A recovery can replace the state with an older one.
            self._seen_at = None
            return
        if self._saving or self.is_saved:
            return
        if self._seen_at is None:
            self._seen_at = self._server.last_applied
        saving = self._saving = self._server.take_snapshot().addCallback(lambda _: None)
        saving.addErrback(lambda failure: failure.trap(SnapshotImpossible, Stopped))
        saving.addBoth(self._saved)

    def _saved(self, outcome: object) -> object:
        self._saving = None
        return outcome
