"""
Sends the writes of etcd's API in lists.

A write that cannot share an entry (:mod:`.shared_entries`) still waits with the batches
of :mod:`hraftd.gateway.writes.batching`, because entries that are sent together share a
sync and a message to each follower. A follower forwards those that put one key in a
single request.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeAlias, cast

import msgspec
from attrs import define, field
from twisted.python.failure import Failure

from hraftd.gateway.etcd.shared_entries import SharedEntries
from hraftd.gateway.forwarding import OnFollower
from hraftd.gateway.writes.batches import PendingWrite, WriteBatch
from hraftd.gateway.writes.outcomes import Written, undecodable_result
from hraftd.interfaces import Applied
from hraftd.kv.codec import STAMP_BYTES, encode_command
from hraftd.kv.commands import Set, Timestamped
from hraftd.kv.etcd.commands import EtcdCommand, Evaluated
from hraftd.kv.etcd.layout import name_of
from hraftd.kv.etcd.shortcuts import only_put

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hraftd.gateway.pending import Pending
    from hraftd.gateway.writes.batching import WriteBatcher
    from hraftd.kv.store import KeyValueStore

    _SendList: TypeAlias = Callable[[list[bytes]], Deferred[list[Applied | Exception]]]

# Looking up a member of an enumeration is slow.
_FORWARD = OnFollower.FORWARD

#: Any command that needs a timestamp.
_STAMPED = encode_command(Timestamped(0, Set((("key", ""),))))


@define(eq=False)
class WriteLists:
    """Collects one node's etcd writes into lists."""

    _batcher: WriteBatcher
    _store: KeyValueStore
    #: See :meth:`hraftd.gateway.forwarding.Forwarding.send_list`.
    _forward: _SendList
    #: A list has the same limits as a batch.
    _max_keys: int
    _max_bytes: int
    #: The latest list, which may still take writes.
    _listed: ListedWrites | None = field(default=None, init=False)
    _shared: SharedEntries = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._shared = SharedEntries(self._batcher, self._store.tuning)

    def add(
        self, command: EtcdCommand, on_follower: OnFollower
    ) -> Pending[Written] | None:
        """
        Queue a command, to be sent with the batches.

        :return: the pending write, or ``None`` if this node would refuse it.
        """
        if self._store.tuning.etcd_batches and (
            shared := self._shared.add(command, on_follower)
        ):
            self._listed = None
            return shared
        forwards = on_follower is _FORWARD
        listed, generation = self._listed, self._batcher.generation
        if listed and (listed.forwards, listed.generation) != (forwards, generation):
            self._listed = None
        if self._listed is None and not self._batcher.serves(forwards):
            return None
        batch: WriteBatch | None = self._add_to_list(command, forwards)
        if batch is None:
            # No later write should overtake this one.
            self._listed = None
            batch = self._batcher.open_batch(
                WriteBatch(self._batcher, forwards, is_plain=False)
            )
        pending = PendingWrite(command, None, None, on_follower, batch)
        batch.writes.append(pending)
        self._batcher.count_write()
        return pending

    def _add_to_list(self, command: EtcdCommand, forwards: bool) -> ListedWrites | None:
        """Add a command to a list, unless it has to go alone."""
        size = self._forwarded_size(command) if forwards else 0
        if size is None or size > self._max_bytes:
            return None
        listed = self._listed
        if (
            listed is None
            or listed.size + size > self._max_bytes
            or len(listed.writes) >= self._max_keys
        ):
            if not self._may_list(forwards):
                return None
            batcher = self._batcher
            listed = self._listed = ListedWrites(
                batcher,
                forwards,
                generation=batcher.generation,
                send_list=self._forward if forwards else batcher.server.propose_each,
            )
            self._batcher.open_batch(listed)
        # The leader fills in the time.
        listed.encoded.append(_STAMPED[:STAMP_BYTES] + encode_command(command))
        listed.size += size
        return listed

    def _forwarded_size(self, command: EtcdCommand) -> int | None:
        """Return a command's share of a forwarded list, if it may be in one."""
        request = command.put or command.txn
        if request is None or (put := only_put(request)) is None:
            return None
        size = len(put.key) + len(put.value)
        if put is not request:
            # A failed comparison may read the key, and all results share one response.
            size += len(self._store.record(name_of(put.key)) or b"")
        return size

    def _may_list(self, forwards: bool) -> bool:
        """Return whether the leader accepts a list, and would postpone none of it."""
        if forwards:
            return self._batcher.server.leader_accepts_lists
        return self._batcher.server.admission.stamped(_STAMPED) is not None


@define(eq=False, kw_only=True)
class ListedWrites(WriteBatch):
    """
    Etcd writes that share a timeout, and any request to the leader, but no entry.

    Nothing is retried here. A write that has had no effect is refused, and
    :mod:`hraftd.etcd_api.execution` decides whether to submit it again.
    """

    #: The batcher's generation, during which the list takes writes.
    generation: int
    _send_list: _SendList
    #: The command of each write.
    encoded: list[bytes] = field(factory=list)

    def _submit(self, writes: list[PendingWrite]) -> None:
        request = self._send_list(self.encoded)
        self._commands.append(request)
        request.addBoth(self._responded, writes)

    def _responded(
        self, outcomes: list[Applied | Exception] | Failure, writes: list[PendingWrite]
    ) -> None:
        self._commands.clear()
        # The latest list is still referenced, and must not keep its data in memory.
        self.encoded = []
        self._batcher.record_completion(len(writes) - self._cancellations)
        self._finish()
        if isinstance(outcomes, Failure):
            outcomes = [cast("Exception", outcomes.value)] * len(writes)
        for write, outcome in zip(writes, outcomes, strict=True):
            if isinstance(outcome, Applied):
                write.resolve(_evaluated(outcome))
            else:
                self._failed([write], Failure(outcome))


def _evaluated(applied: Applied) -> Written | Failure:
    """Convert the leader's outcome of a listed write into what its client sees."""
    try:
        result = msgspec.convert(applied.result, Evaluated)
    except msgspec.ValidationError:
        return Failure(undecodable_result())
    return Written(applied.index + (applied.index_offset or 0), result)
