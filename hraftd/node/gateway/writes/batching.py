"""
Batches the writes of many clients into a few log entries.

Each entry has a fixed cost: space in the log, a share of a sync on each disk,
replication to each follower, and perhaps forwarding to the leader. A hundred clients
that write at the same moment need not pay that cost a hundred times. So
:class:`WriteBatcher` combines their writes into one command, which is then proposed or
forwarded like any other.

All writes in a batch get the same index. A client may use that index in a condition or
watch from it, so the index must identify a single value of each key. Hence the rule:
*no write in a batch may change a key that another write in it changes or reads.* A
conflicting write goes into another batch.

Sets that have no TTL or idempotency key are merged into one ``Set`` command, which is
the quickest to apply. Any other combination needs a
:class:`~hraftd.node.kv.commands.Batch`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.writes.batches import PendingWrite, WriteBatch
from hraftd.node.kv.codec.weights import share_of_batch, weight_of_etcd
from hraftd.node.kv.commands import Set
from hraftd.node.kv.declarations import keys_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.common.overload.concurrency_limit import ConcurrencyLimit
    from hraftd.common.timeouts import TimeoutQueue
    from hraftd.node.gateway.pending import Pending
    from hraftd.node.gateway.writes.batches import Send
    from hraftd.node.gateway.writes.outcomes import Written
    from hraftd.node.gateway.writes.user_check import Writer
    from hraftd.node.kv.commands import Write
    from hraftd.node.kv.etcd.commands import EtcdCommand
    from hraftd.server.raft_server import RaftServer


#: The longest that writes wait, in seconds: for the entry in flight, measured from when
#: it was sent, and for that entry's clients to write again. The reactor's timers have a
#: resolution of one millisecond.
FLIGHT_SECONDS = 0.005
RETURN_SECONDS = 0.001

#: The longest wait for an entry that several of etcd's writes share. Clients spread
#: those over all nodes, and many small entries would leave little time for the writes.
BUSY_FLIGHT_SECONDS = 0.02

# Looking up a member of an enumeration is slow.
_FORWARD = OnFollower.FORWARD


@define(eq=False)
class WriteBatcher:
    """
    Collects writes into batches, on the leader and on followers that forward them.

    1. While an entry is in flight, new writes wait until it is applied, but for at most
       5 ms (``FLIGHT_SECONDS``), or 20 ms for a batch of etcd's writes.
    2. With nothing in flight, new writes are held back briefly, because clients that
       have just received a response usually write again immediately. The wait ends once
       as many further writes have arrived as there are such clients, or after 1 ms
       (``RETURN_SECONDS``).
    3. If there is only one client, its writes never wait.
    4. If the round trip to a majority of the voters is long, these rules do not apply.
       Entries are then sent at the short interval given by
       :mod:`hraftd.server.monitoring.round_trips`.

    Once the wait is over, the batches are sent the next time that the Raft server
    processes its pending work.
    """

    server: RaftServer
    _clock: IReactorTime
    _concurrency_limit: ConcurrencyLimit
    #: The timeout of each write.
    deadline: TimeoutQueue
    #: Proposes an encoded command; with ``FORWARD``, forwards it if necessary. The
    #: outcome has the index that clients see.
    send: Send
    #: Converts an error into the refusal that a client sees.
    refusal: Callable[[Exception, OnFollower], Exception]
    #: See the ``batch_`` fields of :class:`~hraftd.common.tuning.Tuning`.
    _max_keys: int
    _max_bytes: int
    result_bytes: int
    _max_open: int
    #: The unsent batches, those that may still take writes, and the number of writes.
    _open: list[WriteBatch] = field(factory=list, init=False)
    _latest: list[WriteBatch] = field(factory=list, init=False)
    _count: int = field(default=0, init=False)
    #: Rises whenever the open batches stop taking writes.
    generation: int = field(default=0, init=False)
    #: How many writes are worth waiting for (rule 2).
    _expected: int = field(default=1, init=False)
    #: How many batches are in flight, and when the last one was sent.
    _in_flight: int = field(default=0, init=False)
    _sent_at: float = field(default=0.0, init=False)
    #: How long to wait for them (rule 1).
    _flight_seconds: float = field(default=FLIGHT_SECONDS, init=False)
    #: How many clients have had a response since nothing was last in flight.
    _answered: int = field(default=0, init=False)
    _timer: IDelayedCall | None = field(default=None, init=False)
    #: Whether the open batches will be sent in the next turn.
    _is_due: bool = field(default=False, init=False)

    def add(
        self,
        write: Write,
        idempotency_key: str | None,
        since: int | None,
        size: int,
        on_follower: OnFollower,
        user: Writer | None,
        address: str,
    ) -> Pending[Written] | None:
        """
        Add a write to a batch that will be sent soon.

        :param size: the approximate size of the write, in bytes.
        :return: the pending write, or ``None`` if the write is too large for a batch or
            if this node would refuse it.
        """
        changed, read = keys_of(write)
        keys = len(changed) + len(read)
        is_plain = (
            idempotency_key is None and isinstance(write, Set) and write.ttl is None
        )
        forwards = on_follower is _FORWARD
        for batch in self._latest:
            if (
                batch.forwards is forwards
                and batch.size + size <= self._max_bytes
                and batch.keys + keys <= self._max_keys
                and batch.changed.isdisjoint(changed)
                and ((is_plain and batch.is_plain) or batch.can_add(changed, read))
            ):
                break
        else:
            if (
                size > self._max_bytes
                or keys > self._max_keys
                or not self.serves(forwards)
            ):
                return None
            batch = self.open_batch(WriteBatch(self, forwards))
            self._latest = [*self._latest, batch][-self._max_open :]
        pending = PendingWrite(
            write, idempotency_key, since, on_follower, batch, user, address
        )
        batch.writes.append(pending)
        batch.size += size
        batch.keys += keys
        batch.changed.update(changed)
        if not is_plain:
            batch.is_plain = False
            batch.read.update(read)
        self.count_write(share_of_batch(keys), size)
        return pending

    def add_alone(
        self, command: EtcdCommand, on_follower: OnFollower, user: Writer | None
    ) -> Pending[Written] | None:
        """
        Queue a command that needs an entry of its own, to be sent with the batches.

        Entries that are sent together share a sync and a message to each follower.

        :return: the pending write, or ``None`` if this node would refuse it.
        """
        forwards = on_follower is _FORWARD
        if not self.serves(forwards):
            return None
        batch = self.open_batch(WriteBatch(self, forwards, is_plain=False))
        pending = PendingWrite(command, None, None, on_follower, batch, user)
        batch.writes.append(pending)
        self.count_write(weight_of_etcd(command), 0)
        return pending

    def serves(self, forwards: bool) -> bool:
        """Return whether this node would propose or forward a batch."""
        server = self.server
        is_usable = availability.refusal(server, Need.CONSENSUS) is None
        return is_usable and (forwards or server.leads)

    def open_batch(self, batch: WriteBatch) -> WriteBatch:
        """Start a batch's timeout, and queue it to be sent with the others."""
        self.deadline.begin(batch)
        self._open.append(batch)
        return batch

    def count_write(self, weight: float, size: int) -> None:
        """Count a new write, and send the open batches if it ends their wait."""
        self._concurrency_limit.reserve(weight, size)
        self._count += 1
        if not self._is_due and (self._timer is None or self._count >= self._expected):
            self._schedule()

    def _schedule(self) -> None:
        """Send the open batches now, or set a timer to send them later."""
        gap = self.server.batch_gap
        if gap is not None:
            left = self._sent_at + gap - self._clock.seconds() if gap else 0.0
        elif self._in_flight:
            left = self._sent_at + self._flight_seconds - self._clock.seconds()
        else:
            left = RETURN_SECONDS if self._count < self._expected else 0.0
        if left <= 0:
            self._send_soon()
        elif self._timer is None:
            self._timer = self._clock.callLater(left, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._send_soon()

    def _send_soon(self) -> None:
        self._is_due = True
        self.server.at_next_turn(self._send_open)

    def _send_open(self) -> None:
        self._is_due = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._sent_at = self._clock.seconds()
        batches, self._open = self._open, []
        self.close_batches()
        self._count = 0
        self._in_flight += len(batches)
        self._flight_seconds = FLIGHT_SECONDS
        for batch in batches:
            if batch.is_etcd_batch and len(batch.writes) > 1:
                self._flight_seconds = BUSY_FLIGHT_SECONDS
            batch.send()
        self._concurrency_limit.release()

    def close_batches(self) -> None:
        """Stop adding writes to the batches that are currently open."""
        self._latest = []
        self.generation += 1

    def record_completion(self, answered: int) -> None:
        """
        Record that a batch is no longer in flight.

        :param answered: how many clients were still waiting for the batch's outcome.
        """
        self._in_flight -= 1
        self._answered += answered
        if self._in_flight:
            return
        self._expected = self._answered + self._count
        self._answered = 0
        if self._timer is not None and self.server.batch_gap is None:
            self._timer.reset(RETURN_SECONDS)
