"""
Generates a history, in random phases.

Events that are chosen one by one rarely add up to several changes of leader. So most
phases help one server to be elected, and let it reach only some of its peers. Old
messages, reads, crashes, compactions and changes of membership interrupt every phase.
"""

from collections.abc import Iterator
from random import Random

from msgspec import Struct

from hraftd.course.judging.rules import (
    CRASH_STEP,
    MEMBERSHIP_STEP,
    READ_STEP,
    REPLICATION_STEP,
    SNAPSHOT_STEP,
)
from hraftd.course.judging.turns import Event, Message, common_length
from hraftd.course.marking.cluster import Cluster

# One value is drawn from each of these tuples, so a repeated value is more likely.
_NOISE_LEVELS = (0, 0, 0, 0.1, 0.4)
_ROUNDS_PER_PHASE = (1, 1, 2, 3)
_COMMANDS_PER_ROUND = (0, 0, 1, 1, 2, 4)
_FOCUS_WEIGHTS = (0, 9)
_DELIVERY_LIMITS = (4, 30, 30)
#: The chances that a server compacts its log whenever it has applied entries.
_COMPACTION_CHANCES = (0, 0.3, 0.8)
#: The chances of a membership change in each round.
_CHANGE_CHANCES = (0, 0, 0.7)

#: How many peers a partition leaves a server, for a majority: too few in half of the
#: cases. Each entry is equally likely.
_REACHABLE_PEERS = ("too few", "too few", "just enough", "all")

# The chance of each event, whenever it is possible.
_RIVAL_TIMEOUT_CHANCE = 0.2
_LOST_MESSAGES_CHANCE = 0.7
_HEARTBEAT_CHANCE = 0.3
_NEW_PARTITION_CHANCE = 0.5
_FOCUS_IS_REACHABLE_CHANCE = 0.7
_LOST_ENTRIES_CHANCE = 0.25
_READ_CHANCE = 0.4
_UNFINISHED_CHANGE_CHANCE = 0.4
_OVERWRITE_CHANCE = 0.6
_OUTSIDER_IS_REACHABLE_CHANCE = 0.7

#: How many of the latest leaders count as recent.
_RECENT_LEADERS = 3
#: How much an electable server's chance of being chosen is raised.
_ELECTABLE_WEIGHT = 3
#: How often an election is attempted.
_ELECTION_ATTEMPTS = 3
_UNUSUAL_WEIGHT = 6
#: How many old messages of any kind may arrive in a row.
_OLD_MESSAGES = 4
#: The same for those that say yes.
_OLD_YESES = 12
#: A server may count this many short timeouts before it acts.
_MAX_TICKS = 50


class Phase(Struct, frozen=True):
    seed: int
    focus: str | None  #: A server that is likely to take part.


class Situation(Struct, frozen=True):
    """A coarse description of a server, by which the examiner seeks rare states."""

    cluster_size: int
    has_won: bool
    is_electable: bool
    #: Peers have confirmed several entries that another leader could overwrite.
    has_unsafe_match_index: bool
    has_match_index_beyond_log: bool
    conflicts_with_committed_log: bool
    has_waiting_read: bool
    has_only_a_snapshot: bool
    has_deleted_its_configuration: bool


class Faults:
    """The network, the timers and the clients of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._judge = cluster.judge
        self._names = cluster.names
        self._step = cluster.step
        self._random = Random()
        #: Every message so far, and those of this phase that are still on their way.
        self._sent: list[Message] = []
        self._in_flight: list[Message] = []
        #: The servers that can reach each other.
        self._connected = set(self._names)
        self._focus: str | None = None
        #: The chance of an interruption before each message.
        self._noise = 0.0
        self._compaction_chance = self._change_chance = 0.0

    def play_phase(self, phase: Phase) -> None:
        """Try to elect a server, and then let it lead for a few rounds."""
        self._random.seed(phase.seed)
        self._focus = phase.focus
        self._in_flight.clear()
        self._noise = self._random.choice(_NOISE_LEVELS)
        leader = self._choose_leader()
        if self._step >= SNAPSHOT_STEP:
            self._plan_later_faults(leader)
        if self._step != REPLICATION_STEP and self._happens(_RIVAL_TIMEOUT_CHANCE):
            # A contested election, or the heartbeats of a rival leader.
            self._time_out(self._random.choice(self._names))
        self._elect(leader)
        self._partition(leader)
        for _ in range(self._random.choice(_ROUNDS_PER_PHASE)):
            self._lead(leader)
            for rival in self._cluster.machines[leader].peers:
                if self._judge.has_won(rival):
                    self._interrupt(rival)
        if self._step >= MEMBERSHIP_STEP and self._happens(_UNFINISHED_CHANGE_CHANCE):
            self._abandon_a_change(leader)

    def _happens(self, chance: float) -> bool:
        return self._random.random() < chance

    def _choose_leader(self) -> str:
        """Draw any server, but favour recent leaders and the focus if they can win."""
        recent_leaders = list(self._judge.leaders.values())[-_RECENT_LEADERS:]
        favourites = [*self._names, *recent_leaders]
        focus_weight = self._random.choice(_FOCUS_WEIGHTS)
        if self._step == REPLICATION_STEP:
            return "a"  # With a single leader, no log needs repair.
        favourites += self._find_unusual_candidates() * _UNUSUAL_WEIGHT
        if self._focus:
            favourites += [self._focus] * focus_weight
        electable = [name for name in favourites if self._is_electable(name)]
        return self._random.choice(self._names + electable * _ELECTABLE_WEIGHT)

    def _find_unusual_candidates(self) -> list[str]:
        """Return the servers that have lost a configuration, or removed themselves."""
        applied = self._judge.commits.last_applied
        return [
            name
            for name, disk in self._judge.disks.items()
            if name in self._judge.membership.deleted
            or (name not in disk.members and disk.rosters[-1].index > applied[name])
        ]

    def _is_electable(self, name: str) -> bool:
        return self._judge.is_electable(name, self._names)

    def _elect(self, candidate: str) -> None:
        """Hold elections, with more voters each time, until a candidate leads."""
        judge = self._judge
        for attempt in range(_ELECTION_ATTEMPTS):
            has_latest_term = judge.terms[candidate] == max(judge.terms.values())
            if has_latest_term and judge.has_won(candidate):
                return
            self._time_out(candidate)
            self._interrupt(candidate)
            self._partition(candidate, spare_peers=2 * attempt)
            self._deliver(candidate, only_votes=not judge.has_won(candidate))

    def _lead(self, leader: str) -> None:
        """Play a round: give a server commands, and let it talk to some peers."""
        if self._step >= REPLICATION_STEP:
            for _ in range(self._random.choice(_COMMANDS_PER_ROUND)):
                if self._happens(_LOST_MESSAGES_CHANCE):
                    self._in_flight.clear()
                self._play(Event("command", leader))
        if self._change_chance and self._happens(self._change_chance):
            self._change_members(leader)
        self._interrupt(leader)
        has_won = self._judge.has_won(leader)
        is_idle = not self._in_flight
        if has_won and (is_idle or self._happens(_HEARTBEAT_CHANCE)):
            self._time_out(leader)
        if self._happens(_NEW_PARTITION_CHANCE):
            self._partition(leader)
        self._deliver(leader)

    def _plan_later_faults(self, leader: str) -> None:
        """Draw how much a phase compacts logs and changes members."""
        self._compaction_chance = self._random.choice(_COMPACTION_CHANCES)
        if self._step >= MEMBERSHIP_STEP:
            self._change_chance = self._random.choice(_CHANGE_CHANCES)
            if leader not in self._judge.disks[leader].members:
                # If it has removed itself, it must now be elected as an outsider.
                self._play(Event("crash", leader))

    def _compact(self, name: str) -> None:
        """Compact a log, and let a leader send its snapshot to lagging peers."""
        self._play(Event("compact", name))
        if self._judge.has_won(name):
            self._time_out(name)

    def _change_members(self, leader: str) -> None:
        """Ask a server to add or to remove any server, and especially itself."""
        subject = self._random.choice([*self._names, leader])
        kind = "remove" if subject in self._judge.disks[leader].members else "add"
        self._play(Event(kind, leader, subject=subject))

    def _abandon_a_change(self, leader: str) -> None:
        """
        Let a leader begin a change, which a rival may then overwrite.

        The scripts alone miss several mistakes of servers that cache a configuration.
        """
        before = self._judge.disks[leader].members
        self._change_members(leader)
        rivals = [
            name for name in sorted(before - {leader}) if self._is_electable(name)
        ]
        has_begun = self._judge.disks[leader].members != before
        if has_begun and rivals and self._happens(_OVERWRITE_CHANCE):
            self._in_flight.clear()
            self._focus = leader
            self._change_chance = 0
            self._elect(rival := self._random.choice(rivals))
            self._partition(rival, spare_peers=len(before))
            self._deliver(rival)

    def _partition(self, name: str, spare_peers: int | None = None) -> None:
        """
        Choose the peers that a server can reach.

        :param spare_peers: if given, it reaches at least a majority and so many more.
        """
        members = self._judge.disks[name].members
        peers = sorted(members - {name})
        enough = len(members) // 2 if name in members else len(members) // 2 + 1
        min_peers = 0 if spare_peers is None else enough + spare_peers
        counts = {"too few": enough - 1, "just enough": enough, "all": len(peers)}
        count = counts[self._random.choice(_REACHABLE_PEERS)]
        shuffled = self._random.sample(peers, len(peers))
        if self._happens(_FOCUS_IS_REACHABLE_CHANCE):
            shuffled.sort(key=lambda peer: peer == self._focus, reverse=True)
        self._connected = {name, *shuffled[: max(count, min_peers)]}
        for outsider in self._names:
            if outsider not in members and self._happens(_OUTSIDER_IS_REACHABLE_CHANCE):
                self._connected.add(outsider)

    def _play(self, event: Event) -> list[Message]:
        sent = self._cluster.play(event)
        self._sent += sent
        self._in_flight += sent
        return sent

    def _time_out(self, name: str) -> None:
        """Fire a server's timer until it sends something."""
        is_member = name in self._judge.disks[name].members
        # A server that is not a member may rightly stay silent.
        for _ in range(_MAX_TICKS if is_member or self._judge.counts_ticks else 1):
            if self._play(Event("timer", name)):
                break

    def _deliver(self, name: str, only_votes: bool = False) -> None:
        """Deliver messages in random order, or only votes until a server has won."""
        random = self._random
        connected = self._connected
        limit = max(_DELIVERY_LIMITS) if only_votes else random.choice(_DELIVERY_LIMITS)
        for _ in range(limit):
            if self._happens(self._noise):
                self._interrupt(random.choice(self._names))
            deliverable = [
                position
                for position, message in enumerate(self._in_flight)
                if message.sender in connected and message.receiver in connected
                if not only_votes or message.kind.startswith("RequestVote")
            ]
            if not deliverable or (only_votes and self._judge.has_won(name)):
                break
            message = self._in_flight.pop(random.choice(deliverable))
            entries = message.request.entries if message.kind == "AppendEntries" else ()
            if entries and self._happens(_LOST_ENTRIES_CHANCE):
                # A copy arrives first, without its last entry or without any.
                self._play(message.arrival(random.choice((1, len(entries)))))
            self._play(message.arrival())
            may_compact = self._compaction_chance and self._cluster.turns[-1].applied
            if may_compact and self._happens(self._compaction_chance):
                self._compact(message.receiver)

    def _interrupt(self, name: str) -> None:
        """Perhaps surprise a server with a crash, a client, or some old messages."""
        if self._step >= CRASH_STEP and self._happens(self._noise):
            self._play(Event("crash", name))
        if self._step >= REPLICATION_STEP and self._happens(self._noise / 2):
            self._play(Event("command", name))
        if self._step >= READ_STEP and self._happens(_READ_CHANCE):
            self._play(Event("read", name))
        if self._change_chance and self._happens(self._noise):
            self._change_members(name)
        if self._compaction_chance and self._happens(self._noise):
            self._compact(name)
        for message in self._choose_old_messages(name):
            self._play(message.arrival())

    def _choose_old_messages(self, receiver: str) -> list[Message]:
        """Draw messages that arrive late or again, which may be none."""
        old = [message for message in self._sent if message.receiver == receiver]
        # Of each peer's responses in a term, the last yes claims the most.
        last_yeses = {
            (message.sender, message.request.term): message
            for message in old
            if message.response and message.is_yes
        }
        sample = self._random.sample(old, min(len(old), _OLD_MESSAGES))
        choices = [[], list(last_yeses.values())[-_OLD_YESES:]]
        # Other messages would keep repairing the logs, so quiet phases have none.
        if self._noise:
            choices += [old[-_OLD_MESSAGES:], sample]
        return self._random.choice(choices)

    def situations(self) -> Iterator[tuple[str, Situation]]:
        """Yield each server's name and its present situation."""
        disks = self._judge.disks
        commits = self._judge.commits
        electable = [name for name in self._names if self._is_electable(name)]
        readers = {read.server for read in commits.reads.values()}
        for name, disk in disks.items():
            match_index = commits.highest_match_index(name)
            # No leader can overwrite this many of its entries.
            safe = min(common_length(disk, disks[rival]) for rival in electable)
            overlap = zip(disk.log, commits.log, strict=False)
            situation = Situation(
                cluster_size=len(self._names),
                has_won=self._judge.has_won(name),
                is_electable=name in electable,
                has_unsafe_match_index=match_index > safe + 1,
                has_match_index_beyond_log=match_index > len(disk.log),
                conflicts_with_committed_log=any(a != b for a, b in overlap),
                has_waiting_read=name in readers,
                has_only_a_snapshot=bool(disk.log) and not disk.saved.log,
                has_deleted_its_configuration=name in self._judge.membership.deleted,
            )
            yield name, situation
