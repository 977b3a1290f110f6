"""
Generates a history, in random phases.

Events that are chosen one by one rarely add up to several changes of leader. So most
phases help one server to be elected, and let it reach only some of its peers. Old
messages, reads and crashes interrupt every phase.
"""

from collections.abc import Hashable, Iterator
from random import Random

from hraftd.course.cluster import Cluster
from hraftd.course.turns import Event, Message, common_length, end_of


class Faults:
    """The network, the timers and the clients of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._judge = cluster, cluster.judge
        self._names, self._step = cluster.names, cluster.step
        self._random = Random()
        #: Every message so far, and those of this phase that are still on their way.
        self._sent: list[Message] = []
        self._waiting: list[Message] = []
        #: The servers that can reach each other.
        self._group = self._names
        self._focus = ""
        #: The chance of an interruption before each message.
        self._noise = 0.0

    def play_phase(self, seed: int, focus: str) -> None:
        """Play one phase, in which the server ``focus`` is likely to take part."""
        self._focus = focus
        random, self._waiting = self._random, []
        random.seed(seed)
        self._noise = random.choice((0, 0, 0, 0.1, 0.4))
        leaders = [*self._judge.leaders.values()][-3:]
        # Step 2 has a single leader, so that no log needs repair.
        likely = [*self._names, *leaders, *focus * random.choice((0, 9))]
        names = [*self._names, *filter(self._is_electable, likely * 3)]
        name = "a" if self._step == 2 else random.choice(names)
        if self._step != 2 and random.random() < 0.2:
            # A contested election, or the heartbeats of a rival leader.
            self._time_out(random.choice(self._names))
        for attempt in range(3):
            is_latest = self._judge.terms[name] == max(self._judge.terms.values())
            if is_latest and self._judge.has_won(name):
                break
            self._time_out(name)
            self._interrupt(name)
            self._partition(name, least=len(self._names) // 2 + attempt * 2)
            self._deliver(name, only_votes=not self._judge.has_won(name))
        self._partition(name)
        for _ in range(random.choice((1, 1, 2, 3))):
            self._lead(name)
            for other in filter(self._judge.has_won, self._names.replace(name, "")):
                self._interrupt(other)

    def _is_electable(self, name: str) -> bool:
        ends = sorted(map(end_of, self._judge.disks.values()))
        return end_of(self._judge.disks[name]) >= ends[len(ends) // 2]

    def _lead(self, name: str) -> None:
        """Give a server some work, and let it talk to some of its peers."""
        random = self._random
        for _ in range(random.choice((0, 0, 1, 1, 2, 4)) if self._step >= 2 else 0):
            if random.random() < 0.7:
                self._waiting.clear()
            self._play(Event("command", name))
        self._interrupt(name)
        if self._judge.has_won(name) and (not self._waiting or random.random() < 0.3):
            self._time_out(name)
        if random.random() < 0.5:
            self._partition(name)
        self._deliver(name)

    def _partition(self, name: str, least: int = 0) -> None:
        """Choose the peers that a server can reach: just enough or too few, mostly."""
        peers, needed = self._names.replace(name, ""), len(self._names) // 2
        count = self._random.choice((needed - 1, needed - 1, needed, len(peers)))
        ranked = self._random.sample(peers, len(peers))
        if self._random.random() < 0.7:
            ranked.sort(key=lambda peer: peer != self._focus)
        self._group = name + "".join(ranked[: max(count, least)])

    def _play(self, event: Event) -> list[Message]:
        sent = self._cluster.play(event)
        self._sent += sent
        self._waiting += sent
        return sent

    def _time_out(self, name: str) -> None:
        # A server may count many short timeouts before it acts.
        for _ in range(50):
            if self._play(Event("timer", name)):
                break

    def _deliver(self, name: str, only_votes: bool = False) -> None:
        """Deliver messages within the group, until there are none or it is cut off."""
        random, group = self._random, self._group
        for _ in range(30 if only_votes else random.choice((4, 30, 30))):
            if random.random() < self._noise:
                self._interrupt(random.choice(self._names))
            ready = [
                position
                for position, each in enumerate(self._waiting)
                if each.sender in group and each.receiver in group
                if not only_votes or "Vote" in each.kind
            ]
            if not ready or (only_votes and self._judge.has_won(name)):
                break
            message = self._waiting.pop(random.choice(ready))
            entries = message.request.entries if message.kind == "AppendEntries" else ()
            if entries and random.random() < 0.25:
                self._play(message.arrival(random.choice((1, len(entries)))))
            self._play(message.arrival())

    def _interrupt(self, name: str) -> None:
        """Perhaps surprise a server with a crash, a client, or some old messages."""
        random, step = self._random, self._step
        if step >= 5 and random.random() < self._noise:
            self._play(Event("crash", name))
        if step >= 2 and random.random() < self._noise / 2:
            self._play(Event("command", name))
        if step >= 6 and random.random() < 0.4:
            self._play(Event("read", name))
        old = [each for each in self._sent if each.receiver == name]
        # Of each peer's replies in a term, the last yes claims the most.
        yeses = {
            (it.sender, it.request.term): it for it in old if it.response and it.is_yes
        }
        some = random.sample(old, min(len(old), 4))
        claims = [*yeses.values()][-12:]
        # Other messages would keep repairing the logs, so quiet phases have none.
        choices = ([], claims, old[-4:], some) if self._noise else ([], claims)
        for message in random.choice(choices):
            self._play(message.arrival())

    def situations(self) -> Iterator[tuple[str, Hashable]]:
        """Describe each server coarsely, so that the marker can seek rare states."""
        judge, commits = self._judge, self._judge.commits
        rivals = [judge.disks[name] for name in self._names if self._is_electable(name)]
        for name, disk in judge.disks.items():
            terms = commits.confirmed[name].values()
            confirmed = max((max(peers.values()) for peers in terms), default=0)
            # No leader can overwrite this many of its entries.
            safe = min(common_length(disk, rival) for rival in rivals)
            situation = (
                len(self._names),
                judge.has_won(name),
                self._is_electable(name),
                confirmed > safe + 1,
                confirmed > len(disk.log),
                any(a != b for a, b in zip(disk.log, commits.log, strict=False)),
                any(read[0] == name for read in commits.reads.values()),
            )
            yield name, situation
