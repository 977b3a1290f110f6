"""
Lets an attempt of a write run once or refuses it, however late it arrives.

An idempotency key that is missing from the table (:mod:`hraftd.node.kv.idempotency`)
may be new or forgotten. So an attempt comes with an index, called ``since``, with the
claim that *the write has not run at or before that index*. A client can take any index
that it saw before its first attempt. If the table has forgotten nothing after that
index, a missing key is new. The index is not stored in the log.

A restore, a recovery or an import may lose any key. So an index from before the latest
of these, :attr:`Attempts.history_start`, proves nothing.

The node that receives an attempt checks it against its own table, and moves an old
``since`` up to its applied index. The leader checks again just before it appends the
command, because a forwarded command may have been delayed too.

Entries that are not applied yet may still push a key out of the table, and nobody knows
the size of their results in advance. The leader therefore never appends a checked
command whose key it has seen before. It answers from the record instead.

Dissertation 6.3 solves the same problem with sessions, which would cost each client a
log entry. Remote calls have their own table; see
:mod:`hraftd.replicated.runtime.attempts`.
"""

from __future__ import annotations

from collections import deque
from math import inf, isinf
from typing import TYPE_CHECKING

from attrs import define, field
from twisted.internet.defer import succeed

from hraftd.errors import Overloaded
from hraftd.interfaces import Applied
from hraftd.node.kv.codec import (
    STAMP_BYTES,
    idempotency_keys_in,
    kind_of,
    needs_stamp,
    without_authors,
)
from hraftd.node.kv.codec.headers import KINDS
from hraftd.node.kv.commands import Batch, JournalEntry, Set
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.idempotency import digest_of
from hraftd.node.kv.results import plain
from hraftd.server.identity.cluster_ids import ClusterId
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.node.gateway.application import ApplicationSlot
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

#: Why the leader refuses a command that was checked against an older state.
DELAYED = (
    "the request was delayed while the cluster forgot earlier idempotency keys; "
    "try again"
)


@define(eq=False)
class Attempts:
    """The checks of one node, both for its own clients and as the leader."""

    _server: RaftServer
    _store: KeyValueStore
    _application: ApplicationSlot
    #: The term in which this server has appended the following.
    _term: int = field(default=0, init=False)
    #: The log index of every idempotency key in the entries after ``_recent_from``,
    #: and the same by entry. That includes all unapplied entries.
    _recent: dict[str, int] = field(factory=dict, init=False)
    _recent_from: int = field(default=0, init=False)
    _keyed_entries: deque[tuple[int, list[str]]] = field(factory=deque, init=False)
    #: The log index and the size of each unapplied journal entry.
    _journal_entries: deque[tuple[int, int]] = field(factory=deque, init=False)

    def __attrs_post_init__(self) -> None:
        # An estimate is best if it is made early, and the next snapshot then keeps it.
        self._server.on_change(lambda: self.history_start)

    @property
    def history_start(self) -> int:
        """The store's :attr:`~.KeyValueStore.history_start`, or an upper bound."""
        store = self._store
        if (start := store.history_start) is None:
            cluster = ClusterId.parse(self._server.cluster_id or "")
            start = cluster.start
            if store.was_restored or cluster.is_imported:
                # That has happened at or before the snapshot that this node loaded.
                applied = store.client_index(self._server.last_applied)
                start = store.history.complete_after(applied)
            store.start_history(start)
        return start

    def seconds_unbroken(self, since: int) -> float:
        """Return a lower bound on the age of any break in history after an index."""
        if since >= self.history_start:
            return inf
        return self._store.idempotency_table.seconds_in_use()

    def _remembers(self, since: int) -> bool:
        """Return whether the table has every key that was recorded after an index."""
        forgotten = self._store.idempotency_table.forgotten_index
        return since >= forgotten and since >= self.history_start

    # On the node that receives an attempt.

    def is_ahead(self, since: int) -> bool:
        """Return whether an index is beyond this node's log."""
        return since > self._store.client_index(self._server.consensus.log.last_index)

    def renew(self, idempotency_key: str, since: int | None) -> int | None:
        """
        Return a recent index up to which a write is known not to have run.

        :param since: the client's index; ``None`` to assume that a missing key is new.
        :return: ``None`` if this node cannot tell.
        """
        store = self._store
        applied = store.client_index(self._server.last_applied)
        is_covered = since is None or (self._remembers(since) and since <= applied)
        recent = store.tuning.recent_entries
        if since is not None and is_covered and applied - since < recent:
            return since
        if (known := store.idempotency_table.find(idempotency_key)) is not None:
            return known.index - 1
        if since is None or is_covered:
            return applied
        return since if since > applied and not self.is_ahead(since) else None

    def refusal(self, since: int) -> Refusal:
        """Return the refusal of an attempt that :meth:`renew` has just rejected."""
        applied = self._store.client_index(self._server.last_applied)
        seconds = self._store.idempotency_table.remembered_seconds()
        return self.too_old(since, applied, seconds)

    def too_old(self, since: int, index: int, remembered_seconds: float) -> Refusal:
        """
        Return the refusal of an attempt whose key is missing, but may be forgotten.

        :param index: the index up to which this node has looked for the key.
        :param remembered_seconds: the table has dropped no key that is this recent.
        """
        seconds = min(remembered_seconds, self.seconds_unbroken(since))
        return Refusal(
            ErrorCode.ATTEMPT_TOO_OLD,
            "the index in Hraftd-Since is too old or belongs to another cluster, so "
            "this node cannot tell whether an earlier attempt has run; this attempt "
            "has not",
            index=index,
            remembered_seconds=None if isinf(seconds) else seconds,
        )

    # On the leader.

    def admit(
        self, command: bytes, since: int | None, users_revision: int | None = None
    ) -> Deferred[Applied] | None:
        """See :meth:`hraftd.server.requests.admission.Admission.guard_commands`."""
        if KINDS.get(command[:1]) is Set:
            # The most common command has no envelope, and so no idempotency key.
            return None
        inner = without_authors(command)
        if (kind := kind_of(inner)) is EtcdCommand:
            return None
        keys = idempotency_keys_in(inner)
        if not keys and kind is not JournalEntry:
            return None
        self._drop_old()
        log_index = self._server.consensus.log.last_index + 1
        if kind is JournalEntry:
            hosted = self._application.hosted
            if since is not None and hosted is not None:
                sizes = [size for _, size in self._journal_entries]
                hosted.check_journal_entry(command, since, sizes)
            self._journal_entries.append((log_index, len(command)))
            return None
        if since is not None and not self._are_new(keys, since):
            if any(map(self._is_used, keys)):
                if kind is Batch:
                    # The sender then submits the writes one by one.
                    raise Overloaded("the batch contains a retry; try again")
                return self._replay(command, keys[0], since, users_revision)
            if self._was_delayed(since):
                raise Overloaded(DELAYED)
        self._recent.update(dict.fromkeys(keys, log_index))
        self._keyed_entries.append((log_index, keys))
        return None

    def _was_delayed(self, since: int) -> bool:
        """Return whether keys were forgotten after the sender had checked an index."""
        # The sender passes on a recent index unchanged, and may have a lower estimate
        # of the history's start. On an idle cluster, no retry would then succeed. The
        # margin hides no restore, because that makes the index jump much further.
        store = self._store
        is_undone = since + store.tuning.recent_entries <= self.history_start
        return is_undone or since < store.idempotency_table.forgotten_index

    def _are_new(self, keys: list[str], since: int) -> bool:
        """Return whether the recent entries alone show that no key has been used."""
        is_recent = since >= self._store.client_index(self._recent_from)
        return is_recent and self._recent.keys().isdisjoint(keys)

    def _is_used(self, key: str) -> bool:
        """Return whether a key is in the table or in an unapplied entry."""
        is_unapplied = self._recent.get(key, 0) > self._server.last_applied
        return is_unapplied or self._store.idempotency_table.find(key) is not None

    def _replay(
        self, command: bytes, key: str, since: int, users_revision: int | None
    ) -> Deferred[Applied]:
        """Answer a retry from the record, once the earlier attempt is applied."""
        server = self._server
        inner = without_authors(command)
        digest = digest_of(inner[STAMP_BYTES:] if needs_stamp(inner) else inner)
        result = self._store.idempotency_table.replay(key, digest)
        if result is None:
            return server.flush().addCallback(
                lambda _: server.propose(command, since, users_revision)
            )
        return succeed(Applied(server.last_applied, plain(result)))

    def _drop_old(self) -> None:
        """Forget the entries that are no longer recent, or of an earlier term."""
        applied = self._server.last_applied
        consensus = self._server.consensus
        if consensus.current_term != self._term:
            # A command with an index to check waits until earlier terms are applied.
            self._term = consensus.current_term
            self._recent_from = consensus.log.last_index
            self._recent.clear()
            self._keyed_entries.clear()
            self._journal_entries.clear()
        while self._journal_entries and self._journal_entries[0][0] <= applied:
            self._journal_entries.popleft()
        oldest = applied - self._store.tuning.recent_entries
        while self._keyed_entries and self._keyed_entries[0][0] <= oldest:
            self._recent_from, keys = self._keyed_entries.popleft()
            for key in keys:
                # An unchecked retry may have the same key in a later entry.
                if self._recent.get(key) == self._recent_from:
                    del self._recent[key]
