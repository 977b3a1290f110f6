"""
The cluster's clock, which determines when keys expire.

Cluster time is defined solely by timestamped log entries. Applying such an entry also
removes the keys that have expired; see :mod:`hraftd.node.kv.ttl`. This module proposes
those entries. Wall clocks, and changes to them, do not matter: a node only measures how
much time has *elapsed* since the last timestamped entry.

Only the leader assigns timestamps. It stamps each write that has a TTL as the write
enters the log (:meth:`Expiry.stamp`), whichever node received it. While any keys have a
TTL, the leader also proposes a *clock entry*, which holds only a timestamp, when the
next key is due to expire, and at least every :data:`TIMESTAMP_SECONDS`. If nothing can
expire, it proposes nothing. Many large leases of etcd's API that expire together are
revoked first (:mod:`hraftd.node.gateway.etcd.lease_crowds`).

All other nodes set their clocks from these entries. A new leader continues from the
last timestamp that it received, plus the time elapsed since then, so its clock is never
ahead of the previous leader's. It is behind by at most the time that the entry took to
arrive, plus any time that its own process was suspended.

A new leader cannot know the latest timestamp until it has applied all entries from
earlier terms. Until then it assigns no timestamps, so any write that has a TTL must
wait. Since cluster time can fall behind real time but never runs ahead of it, a key
lives for its TTL or slightly longer, and never less, apart from hardware clock drift.
While no node is running, cluster time stands still.

Unlike the other nodes, the leader does not reset its clock when it applies a
timestamped entry. Doing so would lose the time that it took to replicate the entry.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from twisted.application.service import Service
from twisted.logger import Logger

from hraftd.errors import LeadershipLost, Overloaded, Stopped
from hraftd.node.gateway.etcd.lease_crowds import leases_to_revoke
from hraftd.node.kv.codec import encode_command, needs_stamp, stamped
from hraftd.node.kv.codec.authors import envelope_size
from hraftd.node.kv.commands import Timestamped
from hraftd.node.kv.etcd import leases
from hraftd.node.kv.etcd.commands import EtcdCommand
from hraftd.node.kv.etcd.requests import Revoke
from hraftd.raft.errors import NotLeader, TransferInProgress
from hraftd.server.requests.proposals import DeferredProposer

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IDelayedCall, IReactorTime
    from twisted.python.failure import Failure

    from hraftd.interfaces import Applied
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

#: The maximum seconds between clock entries while any keys have a TTL. etcd leases need
#: them more often (:mod:`hraftd.node.kv.etcd.leases`).
TIMESTAMP_SECONDS = 1.0

#: Seconds between checks of whether a clock entry is due. A key may outlive its TTL by
#: this long.
POLL_SECONDS = 0.1

_REFUSALS = NotLeader, TransferInProgress, Overloaded, Stopped


class Expiry(Service):
    """Expires keys by advancing the cluster's clock while this node is the leader."""

    _log = Logger()

    def __init__(
        self, server: RaftServer, store: KeyValueStore, clock: IReactorTime
    ) -> None:
        """Arrange to timestamp the server's proposals. ``clock`` must be monotonic."""
        self._server = server
        self._store = store
        self._clock = clock
        self._set_to(store.clock)
        self._poll_timer: IDelayedCall | None = None
        #: Whether a clock entry is in flight.
        self._is_proposing = False
        store.on_clock_advance = self._clock_advanced
        store.estimate_clock_with(self._now)
        server.admission.stamp_with(self.stamp)

    def _now(self) -> int:
        """Return this node's estimate of the cluster time, in milliseconds."""
        passed = max(0.0, self._clock.seconds() - self._time_at)
        return self._time + int(passed * 1000)

    def _set_to(self, time: int, age: float = 0.0) -> None:
        """Set this node's clock from a timestamp that is ``age`` seconds old."""
        self._time = time
        self._time_at = self._clock.seconds() - age

    def stamp(self, command: bytes) -> bytes | None:
        """
        Add a timestamp to a command, if it needs one.

        :return: the command, or ``None`` if it has to wait until this node knows the
            cluster time.
        """
        start = envelope_size(command)
        if not needs_stamp(command[start : start + 1]):
            return command
        if self._server.leads and not self._server.is_established_leader:
            return None
        return command[:start] + stamped(command[start:], self._now())

    def _clock_advanced(self) -> None:
        log_time = self._store.clock
        if not self._server.is_established_leader:
            self._set_to(log_time, self._server.age_of_applied())
        elif log_time > self._now():
            self._set_to(log_time)
        self._poll_soon()

    def startService(self) -> None:
        Service.startService(self)
        self._poll_soon()

    def stopService(self) -> None:
        """
        Stop proposing log entries that advance the cluster clock.

        This does not wait for an entry that is in flight.
        """
        Service.stopService(self)
        if self._poll_timer is not None:
            self._poll_timer.cancel()
            self._poll_timer = None

    def _poll_soon(self, seconds: float = 0.0) -> None:
        """Schedule an expiry check, unless one is pending or nothing can be due."""
        if (
            self.running
            and self._store.deadlines
            and self._poll_timer is None
            and not self._is_proposing
        ):
            self._poll_timer = self._clock.callLater(seconds, self._poll)

    def _poll(self) -> None:
        """Propose a clock entry if one is due; otherwise schedule another check."""
        self._poll_timer = None
        due = self._store.next_due
        if due is None or not self._server.is_established_leader:
            self._poll_soon(POLL_SECONDS)
            return
        now = self._now()
        seconds = (
            leases.TIMESTAMP_SECONDS if self._store.has_leases else TIMESTAMP_SECONDS
        )
        next_entry_at = min(due, self._store.clock + int(seconds * 1000))
        if now < next_entry_at:
            self._poll_soon(min((next_entry_at - now) / 1000, POLL_SECONDS))
            return
        self._is_proposing = True
        proposed = self._revoke_crowd(now) if self._store.has_leases else None
        if proposed is None:
            proposed = self._server.propose(encode_command(Timestamped(now)))
        proposed.addCallbacks(self._written, self._not_written)

    def _revoke_crowd(self, now: int) -> Deferred[Applied] | None:
        """
        Revoke the expired leases, if they are too large to end in one revision.

        :return: the outcome of the last revocation; ``None`` if there is none.
        """
        last: Deferred[Applied] | None = None
        # If the log takes no revocation, the leases still have to end.
        with suppress(*_REFUSALS):
            for lease in leases_to_revoke(self._server, self._store, now):
                command = Timestamped(now, EtcdCommand(revoke=Revoke(lease)))
                proposer = DeferredProposer()
                # Unlike propose(), this never lets a renewal go first.
                self._server.propose_for(proposer, encode_command(command))
                if last is not None:
                    last.addErrback(lambda _: None)
                last = proposer.answer
        return last

    def _written(self, _: object) -> None:
        self._is_proposing = False
        self._poll_soon()

    def _not_written(self, failure: Failure) -> None:
        self._is_proposing = False
        if not failure.check(LeadershipLost, *_REFUSALS):
            self._log.failure(
                "{id} failed to expire keys", failure, id=self._server.server_id
            )
        self._poll_soon(POLL_SECONDS)
