"""
Leads a cluster through a script, whatever the style of its servers.

A script never names a message, since a leader may send entries at once or with its
heartbeats, singly or together. It says who may talk, and the director repeats that
until nothing changes. If a server does not play along, the history is still a legal
one, so a script cannot blame a correct server.
"""

from hraftd.course.judging.turns import Event, Message
from hraftd.course.marking.cluster import Cluster

#: Limits for a server that does not play along.
_MAX_ELECTIONS = 4
_MAX_HEARTBEATS = 20
_MAX_MESSAGES = 100
_MAX_TICKS = 200


class Director:
    """Plays the lines of one script. A group of servers is a string, such as "bc"."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._judge = cluster.judge
        self._in_flight: list[Message] = []

    def play(self, kind: str, servers: str, subject: str = "") -> None:
        """Play an event at each of these servers."""
        for name in servers:
            self._in_flight += self._cluster.play(Event(kind, name, subject=subject))

    def deliver(self, messages: list[Message]) -> None:
        """Let messages arrive, late or again."""
        for message in messages:
            self._in_flight += self._cluster.play(message.arrival())

    def time_out(self, name: str) -> None:
        """Fire a server's timer until it sends something."""
        before = len(self._in_flight)
        for _ in range(_MAX_TICKS):
            self.play("timer", name)
            if len(self._in_flight) > before:
                return

    def elect(self, candidate: str, voters: str) -> None:
        """Hold elections until a candidate wins. Its first entries do not arrive."""
        for attempt in range(_MAX_ELECTIONS):
            if attempt == 1:
                # A voter may ignore candidates until it misses its leader.
                for voter in voters:
                    self.time_out(voter)
            self._in_flight.clear()
            self.time_out(candidate)
            # A former leader first learns from its heartbeats that its term is over.
            held = () if self._judge.has_won(candidate) else ("AppendEntries",)
            self._exchange(candidate + voters, held)
            if self._judge.has_won(candidate):
                return

    def write(self, leader: str, followers: str, commands: int = 1) -> list[Message]:
        """Give a leader commands, and :meth:`replicate` them."""
        self.play("command", leader * commands)
        return self.replicate(leader, followers)

    def replicate(self, leader: str, followers: str, *held: str) -> list[Message]:
        """
        Let a leader talk to followers, until its heartbeats have nothing new to say.

        :param held: kinds of messages that do not arrive.
        :return: the messages that have not arrived, for whatever reason.
        """
        group = leader + followers
        previous = None
        undelivered = self._exchange(group, held)
        for _ in range(_MAX_HEARTBEATS):
            if not self._judge.has_won(leader):
                break
            self.time_out(leader)
            requests = [it.request for it in self._in_flight if it.receiver in group]
            undelivered += self._exchange(group, held)
            if requests == previous:
                break
            previous = requests
        return undelivered

    def _exchange(self, group: str, held: tuple[str, ...]) -> list[Message]:
        """Deliver the messages within a group in order, and return the others."""
        undelivered = []
        for _ in range(_MAX_MESSAGES):
            if not self._in_flight:
                break
            message = self._in_flight.pop(0)
            is_inside = message.sender in group and message.receiver in group
            if is_inside and message.kind not in held:
                self.deliver([message])
            else:
                undelivered.append(message)
        return undelivered
