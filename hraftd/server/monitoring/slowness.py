"""
Detects slow disks and links, and reports them in the status and the log.

Every server times its own disk and knows whether it can reach the leader. The leader
also monitors its links to the followers, and each follower reports the speed of its
disk in its heartbeat responses. This module only reports problems;
:mod:`hraftd.server.leadership.failover` acts on them.
"""

from __future__ import annotations

from collections import deque
from enum import Enum
from typing import TYPE_CHECKING

from attrs import define, field, frozen
from twisted.logger import Logger

from hraftd.raft.log import size_of
from hraftd.server.problems import Advise, OneWayLink
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.leader import Leader
    from hraftd.raft.ready import Ready
    from hraftd.server.monitoring.round_trips import RoundTripTimes

#: A disk is slow if ``SLOW_SYNCS`` consecutive syncs each take this many seconds, or if
#: the running sync has taken ``LONG_SYNC_SECONDS``.
SLOW_SYNC_SECONDS = 0.1
SLOW_SYNCS = 3
LONG_SYNC_SECONDS = 1.0

#: Large saves are allowed one extra second per this many bytes.
_BYTES_PER_SECOND = 5_000_000

#: The slow syncs of an idle disk are forgotten after this many seconds.
_REMEMBERED_SECONDS = 60.0

#: A link is reported when it has held a member back for this many seconds.
LINK_SECONDS = 3.0

#: A server is in contact with the leader if the leader's last request is at most this
#: many seconds old.
_HEARD_SECONDS = 1.0

#: A round trip should take less than this fraction of the election timeout.
_ROUND_TRIP_SHARE = 0.25

#: A disk or link must be healthy for this many seconds before its recovery is logged,
#: so that an intermittent problem is logged only once.
RECOVERED_SECONDS = 10.0


class Symptom(Enum):
    """What is wrong with a disk or a link."""

    SLOW_DISK = "slow_disk"
    HUNG_DISK = "hung_disk"
    #: The member receives entries more slowly than it needs them.
    SLOW_LINK = "slow_link"
    #: The member answers heartbeats, but confirms no entries.
    BLOCKED_LINK = "blocked_link"
    #: A round trip is too long for the election timeout.
    LONG_LINK = "long_link"
    #: The leader reaches this server, but this server does not reach the leader.
    ONE_WAY_LINK = "one_way_link"

    @property
    def part(self) -> str:
        """The affected component: ``disk`` or ``link``."""
        return str(self.value).rpartition("_")[2]


@frozen
class SlowPart:
    """A disk or a link that is slow or does not work."""

    problem: Symptom
    #: The owner of the disk, or the server at the other end of the link.
    server_id: str
    #: The duration of a sync or a round trip, the lag, or how long this has lasted.
    seconds: float
    #: A human-readable description: what is slow, how slow, and the consequences.
    message: str


@frozen
class _Backlog:
    """A responsive member's progress at the time it was first seen to be lagging."""

    tick: int
    #: What the member had confirmed by then.
    match_index: int
    answered_bytes: int


@define(eq=False)
class SlowParts:
    """Detects and logs the slow disks and links that one server can observe."""

    _log = Logger()

    _core: ConsensusModule
    _round_trips: RoundTripTimes
    _is_linked: Callable[[str], bool]
    #: Returns whether this server withholds its snapshot from a member.
    _withholds_from: Callable[[str], bool]
    _advise: Advise
    #: The result of the latest :meth:`poll`.
    found: tuple[SlowPart, ...] = field(default=(), init=False)
    #: The durations of the latest consecutive slow syncs, and when the last of them
    #: ended.
    _slow_syncs: deque[float] = field(
        factory=lambda: deque(maxlen=SLOW_SYNCS), init=False
    )
    _synced_at: int = field(default=0, init=False)
    #: By server id: the ticks of the first and last request declined for a hung disk.
    _declined: dict[str, tuple[int, int]] = field(factory=dict, init=False)
    _backlogs: dict[str, _Backlog] = field(factory=dict, init=False)
    _unlinked_since: int | None = field(default=None, init=False)
    #: By part and server id: the problems that were logged, and the tick at which any
    #: of them was last seen.
    _logged: dict[tuple[str, str], tuple[set[Symptom], int]] = field(
        factory=dict, init=False
    )

    def record_sync(self, seconds: float, ready: Ready) -> None:
        """Record how long a write to this server's disk took."""
        if seconds < SLOW_SYNC_SECONDS:
            self._slow_syncs.clear()
            return
        size = sum(map(size_of, ready.entries))
        size += sum(len(chunk.data) for chunk in ready.pieces)
        if seconds >= SLOW_SYNC_SECONDS + size / _BYTES_PER_SECOND:
            self._slow_syncs.append(seconds)
            self._synced_at = self._core.now

    def record_hung(self, server_id: str) -> None:
        """Record that another server declined a request because its disk is hung."""
        now = self._core.now
        first, _ = self._declined.get(server_id, (now, now))
        self._declined[server_id] = first, now

    @property
    def sync_seconds(self) -> float | None:
        """The time in seconds that a disk sync takes, or ``None`` if syncs are fast."""
        running = self._core.ticks_saving * TICK
        if (
            len(self._slow_syncs) == SLOW_SYNCS
            and self._since(self._synced_at) < _REMEMBERED_SECONDS
        ):
            return max(running, min(self._slow_syncs))
        return running if running >= LONG_SYNC_SECONDS else None

    @property
    def hung(self) -> set[str]:
        """The ids of the peers that have just declined RPCs for a hung or full disk."""
        return set(self._declined)

    def _since(self, tick: int) -> float:
        return (self._core.now - tick) * TICK

    def poll(self) -> None:
        """Update :attr:`found` and log changes. Call this about twice a second."""
        core = self._core
        self._declined = {
            server_id: (first, last)
            for server_id, (first, last) in self._declined.items()
            if core.now - last < core.timing.election_timeout
        }
        found = [*self._own_disk(), *self._link_to_leader()]
        backlogs, self._backlogs = self._backlogs, {}
        if core.led_term is not None:
            leader = core.check_leader()
            for server_id in leader.progress:
                found += self._member(leader, server_id, backlogs.get(server_id))
        self.found = tuple(found)
        self._log_changes()

    # Disks.

    def _own_disk(self) -> Iterator[SlowPart]:
        core = self._core
        seconds = self.sync_seconds
        if core.is_stalled:
            yield self._hung_disk(core.server_id, core.ticks_saving * TICK)
        elif seconds is not None:
            yield self._slow_disk(core.server_id, seconds)

    def _slow_disk(self, server_id: str, seconds: float) -> SlowPart:
        message = f"disk syncs on {server_id} are taking {seconds:.2f} s or more"
        return SlowPart(Symptom.SLOW_DISK, server_id, seconds, message + self._effect())

    def _hung_disk(self, server_id: str, seconds: float) -> SlowPart:
        message = (
            f"a disk sync on {server_id} has been stalled for {seconds:.0f} s, so "
            f"{server_id} counts as failed until the sync finishes"
        )
        return SlowPart(Symptom.HUNG_DISK, server_id, seconds, message + self._effect())

    def _effect(self) -> str:
        """
        Describe whether slow disks are delaying writes.

        Return an empty string unless this server is the leader.
        """
        core = self._core
        if core.led_term is None:
            return ""
        leader = core.check_leader()
        fast = {
            server_id
            for server_id, progress in leader.progress.items()
            if progress.sync_ms is None and leader.has_contact(server_id)
        }
        if self.sync_seconds is None:
            fast.add(core.server_id)
        if core.configuration.is_majority(fast):
            return "; writes are not delayed"
        return "; writes are delayed, because the faster nodes do not form a majority"

    # Other members and links.

    def _member(
        self, leader: Leader, server_id: str, backlog: _Backlog | None
    ) -> Iterator[SlowPart]:
        """Yield any problems with a follower's disk or link."""
        core = self._core
        progress = leader.progress[server_id]
        if server_id in self._declined:
            first, _ = self._declined[server_id]
            seconds = self._since(first - core.timing.stall_timeout)
            # A hung disk is slow at first, and then its member declines heartbeats too.
            is_responsive = progress.heard and leader.has_contact(server_id)
            if is_responsive and progress.sync_ms is None:
                what = "entries" if progress.sending is None else "snapshot"
                # A node whose disk is full says itself whether deleting keys helps.
                other = ", or delete keys" if progress.free_bytes is None else ""
                message = (
                    f"{server_id} has no room for the leader's {what}, and cannot "
                    f"catch up; enlarge its disk{other}"
                )
                yield SlowPart(Symptom.HUNG_DISK, server_id, seconds, message)
            else:
                yield self._hung_disk(server_id, seconds)
            return
        if not leader.has_contact(server_id):
            return
        yield from self._long_link(server_id)
        lag = leader.ticks_behind(server_id)
        if progress.sync_ms is not None:
            yield self._slow_disk(server_id, progress.sync_ms / 1000)
        elif self._withholds_from(server_id):
            # The link is not why the member is behind.
            return
        elif lag is None or lag >= 2 * core.timing.election_timeout:
            backlog = self._backlogs[server_id] = backlog or _Backlog(
                core.now, progress.match_index, progress.answered_bytes
            )
            if self._since(backlog.tick) >= LINK_SECONDS:
                yield self._backlogged_link(leader, server_id, backlog)

    def _backlogged_link(
        self, leader: Leader, server_id: str, backlog: _Backlog
    ) -> SlowPart:
        me = self._core.server_id
        progress = leader.progress[server_id]
        elapsed = self._since(backlog.tick)
        lag = max(elapsed, (leader.ticks_behind(server_id) or 0) * TICK)
        received = progress.answered_bytes - backlog.answered_bytes
        has_advanced = received > 0 or progress.match_index > backlog.match_index
        if progress.is_stuck or not has_advanced:
            return SlowPart(
                Symptom.BLOCKED_LINK,
                server_id,
                lag,
                f"{server_id} responds to heartbeats from {me} but is {lag:.0f} s "
                "behind and is not acknowledging entries; the link between them is "
                "very slow, or drops large packets (check its MTU)",
            )
        rate = f" at {received / elapsed / 1000:,.0f} kB/s" if received else ""
        return SlowPart(
            Symptom.SLOW_LINK,
            server_id,
            lag,
            f"{server_id} is {lag:.0f} s behind {me}, and is catching up{rate}",
        )

    def _long_link(self, server_id: str) -> Iterator[SlowPart]:
        core = self._core
        seconds = self._round_trips.round_trip(server_id)
        timeout = core.timing.election_timeout * TICK
        if seconds is not None and seconds > _ROUND_TRIP_SHARE * timeout:
            yield SlowPart(
                Symptom.LONG_LINK,
                server_id,
                seconds,
                f"a round trip between {core.server_id} and {server_id} takes "
                f"{seconds:.2f} s, too long for an election timeout of {timeout:g} s; "
                "raise --election-timeout",
            )

    def _link_to_leader(self) -> Iterator[SlowPart]:
        core = self._core
        leader = core.configuration.get(core.leader_id or "")
        silence = core.ticks_since_leader
        # With a long election timeout, a dead leader is still known for a while.
        is_heard = silence is not None and silence * TICK < _HEARD_SECONDS
        if (
            leader is None
            or not is_heard
            or core.led_term is not None
            or self._is_linked(leader.id)
        ):
            self._unlinked_since = None
            return
        if self._unlinked_since is None:
            self._unlinked_since = core.now
        seconds = self._since(self._unlinked_since)
        if seconds >= LINK_SECONDS:
            yield SlowPart(
                Symptom.ONE_WAY_LINK,
                leader.id,
                seconds,
                self._advise(OneWayLink(core.server_id, leader)),
            )

    # Logging.

    def _log_changes(self) -> None:
        core = self._core
        for slow in self.found:
            key = slow.problem.part, slow.server_id
            problems, _ = self._logged.get(key, (set(), 0))
            self._logged[key] = problems | {slow.problem}, core.now
            if slow.problem not in problems:
                self._log.warn(
                    "slow {part}: {what}", part=slow.problem.part, what=slow.message
                )
        for (part, server_id), (problems, seen_at) in list(self._logged.items()):
            if self._since(seen_at) >= RECOVERED_SECONDS:
                del self._logged[part, server_id]
                if self._can_see(server_id, problems):
                    self._log.info(
                        "the {part} {id} is no longer slow",
                        part="disk of" if part == "disk" else "link to",
                        id=server_id,
                    )
        for server_id, index in reversed(core.take_rolled_back().items()):
            self._log.warn(
                "{id} has lost entries that it had acknowledged, up to index "
                "{index}; was its data directory restored from an old copy? The "
                "entries will be resent, and the node does not count towards fault "
                "tolerance until it has caught up",
                id=server_id,
                index=index,
            )

    def _can_see(self, server_id: str, problems: set[Symptom]) -> bool:
        """Whether this server would notice if ``server_id`` still had the problems."""
        core = self._core
        if server_id == core.server_id:
            return True
        silence = core.ticks_since_contact(server_id)
        if silence is not None:
            return silence < core.timing.election_timeout
        return problems == {Symptom.ONE_WAY_LINK} and server_id == core.leader_id
