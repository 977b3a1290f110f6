"""
The clock of the cluster, by which keys expire.

What time it is for the cluster is said by entries of the log alone, and what is due is
removed by such an entry, see :mod:`hraftd.kv.ttl`. This module proposes these
entries. It does not matter what wall clocks show or who sets them: a node only measures
how much time has *passed* since the last entry that told the time.

Only the leader tells the time. It puts the time on each write with a lifetime when the
write enters the log (:meth:`Expiry.stamp`), whichever node received it. While there are
keys that will expire, the leader also proposes an entry with the time when the next key
is due, and otherwise every :data:`TELL_SECONDS`. With nothing to expire it proposes
nothing.

All other nodes set their clocks by these entries. A new leader goes on from the last
time that it was told, plus what has passed since it received that entry. So its time is
never ahead of the time of the leader before. It is late by no more than the time that
the entry took to reach it, and the time for which its own process stood still. A new
leader knows which entry was the last one when it has applied all entries before its own
term. Until then it tells no time, and writes with a lifetime wait. Hence a key lives
for its lifetime or somewhat longer, and never shorter, except for the error of the
processors' clocks. While no node runs, no time passes.

The leader itself goes by what it measures, not by its entries: otherwise its time would
stand still while an entry is on its way.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.application.service import Service
from twisted.logger import Logger

from hraftd.errors import LeadershipLost, Overloaded, Stopped
from hraftd.etcd import leases
from hraftd.kv.codec import encode_command, needs_stamp, stamped
from hraftd.kv.commands import Timestamped
from hraftd.raft.errors import NotLeader, TransferInProgress

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall, IReactorTime
    from twisted.python.failure import Failure

    from hraftd.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

#: Seconds between two entries that tell the time, at most, while there are keys that
#: will expire. Leases of etcd's API need them more often (:mod:`hraftd.etcd.leases`).
TELL_SECONDS = 1.0

#: Seconds after which a node checks again whether such an entry is due. A key may exist
#: for so long after it has expired.
POLL_SECONDS = 0.1


class Expiry(Service):
    """Tells the cluster the time while this node leads, and so lets keys expire."""

    _log = Logger()

    def __init__(
        self, server: RaftServer, store: KeyValueStore, clock: IReactorTime
    ) -> None:
        """Put the time on what this server proposes. The clock only goes forward."""
        self._server = server
        self._store = store
        self._clock = clock
        self._set_to(store.clock)
        self._poll_timer: IDelayedCall | None = None
        #: Whether an entry with the time is in flight.
        self._proposes = False
        store.on_clock_advance = self._clock_advanced
        store.estimate_clock = self._now
        server.stamp_with(self.stamp)

    def _now(self) -> int:
        """Return the milliseconds of the cluster's clock, as far as this node knows."""
        passed = max(0.0, self._clock.seconds() - self._time_at)
        return self._time + int(passed * 1000)

    def _set_to(self, time: int, age: float = 0.0) -> None:
        """Take note that it was that time so many seconds ago."""
        self._time, self._time_at = time, self._clock.seconds() - age

    def stamp(self, command: bytes) -> bytes | None:
        """
        Put the time on a command that needs it.

        :return: ``None`` if the command has to wait until the time is known.
        """
        if not needs_stamp(command):
            return command
        if self._server.leads and not self._server.is_established_leader:
            return None
        return stamped(command, self._now())

    def _clock_advanced(self) -> None:
        told = self._store.clock
        if not self._server.is_established_leader:
            self._set_to(told, self._server.age_of_applied())
        elif told > self._now():
            self._set_to(told)
        self._poll_soon()

    def startService(self) -> None:
        Service.startService(self)
        self._poll_soon()

    def stopService(self) -> None:
        """Propose nothing any more. Nothing waits for an entry in flight."""
        Service.stopService(self)
        if self._poll_timer is not None:
            self._poll_timer.cancel()
            self._poll_timer = None

    def _poll_soon(self, seconds: float = 0.0) -> None:
        """Check in so many seconds, unless one is due or nothing can expire."""
        if (
            self.running
            and self._store.deadlines
            and self._poll_timer is None
            and not self._proposes
        ):
            self._poll_timer = self._clock.callLater(seconds, self._poll)

    def _poll(self) -> None:
        """Propose an entry with the time if one is due, or else check again later."""
        self._poll_timer = None
        due = self._store.next_due
        if due is None or not self._server.is_established_leader:
            self._poll_soon(POLL_SECONDS)
            return
        now = self._now()
        seconds = leases.TELL_SECONDS if self._store.has_leases else TELL_SECONDS
        tell_at = min(due, self._store.clock + int(seconds * 1000))
        if now < tell_at:
            self._poll_soon(min((tell_at - now) / 1000, POLL_SECONDS))
            return
        self._proposes = True
        proposed = self._server.propose(encode_command(Timestamped(now)))
        proposed.addCallbacks(self._written, self._not_written)

    def _written(self, _: object) -> None:
        self._proposes = False
        self._poll_soon()

    def _not_written(self, failure: Failure) -> None:
        self._proposes = False
        if not failure.check(
            NotLeader, LeadershipLost, TransferInProgress, Overloaded, Stopped
        ):
            self._log.failure(
                "{id} cannot expire keys", failure, id=self._server.server_id
            )
        self._poll_soon(POLL_SECONDS)
