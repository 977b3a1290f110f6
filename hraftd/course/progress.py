"""Checks that a cluster does its job once the faults end, and says where it stalls."""

from collections import deque
from collections.abc import Callable

from hraftd.course.cluster import MAX_TIMER, Cluster
from hraftd.course.rules import Broken
from hraftd.course.turns import Event, Message

#: Seconds that a message takes.
_LATENCY = 0.002

#: A wait fails after this many of the longest timeouts, however many turns that takes.
_TIMEOUTS = 40

#: Messages are multiplying if there are more than repairs and timers can account for,
#: and if they also pile up in the network.
_REPAIR_MESSAGES, _MESSAGES_PER_TIMER, _BACKLOG = 5000, 20, 20


class Calm:
    """The end of a history, in which a clock orders the events, and nothing is lost."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._judge, turns = cluster, cluster.judge, cluster.turns
        self._start = len(turns)
        away = {turn.event.server for turn in turns if turn.event.kind == "leave"}
        timers = [(turn.event.server, turn.timer) for turn in turns if turn.timer]
        self._due = {name: time for name, time in timers if name not in away}
        self._timeout = max(0.3, *(time for _, time in timers))
        self._network = deque[tuple[float, Message]]()
        #: The leader of the highest term, if there is one, and since when it has led.
        self._leader = ""
        self._now = self._since = 0.0
        self._message_budget = _REPAIR_MESSAGES

    def play(self) -> None:
        cluster, commits = self._cluster, self._judge.commits
        self._wait(lambda: self._now > self._since + 2 * self._timeout, self._no_leader)
        if cluster.step >= 2:
            self._play(Event("command", self._leader))
            command = cluster.turns[-1].command
            self._wait(lambda: not self._behind(command), lambda: self._stall(command))
        if cluster.step >= 6:
            self._play(Event("read", self._leader))
            read = cluster.turns[-1].event.number
            unanswered = "the leader has not answered a read", "on_read", "commit"
            self._wait(lambda: read not in commits.reads, lambda: unanswered)

    def _wait(
        self, done: Callable[[], bool], why: Callable[[], tuple[str, ...]]
    ) -> None:
        started = self._now
        while not done():
            name = min(self._due, key=self._due.__getitem__)
            if self._network and self._network[0][0] <= self._due[name]:
                self._now, message = self._network.popleft()
                self._message_budget -= 1
                self._play(message.arrival())
            else:
                self._now = self._due[name]
                self._message_budget += _MESSAGES_PER_TIMER
                self._play(Event("timer", name))
            is_flood = self._message_budget < 0 and len(self._network) > _BACKLOG
            # The timers of a server that counts ticks do not reveal its timeout.
            timeout = MAX_TIMER if self._judge.counts_ticks else self._timeout
            if is_flood or self._now > started + _TIMEOUTS * timeout:
                flood = "messages keep causing more messages", "on_append_response"
                what, *methods = flood if is_flood else why()
                what = f"After {self._now:.1f} s without faults, {what}."
                raise Broken("progress", what, *methods)

    def _play(self, event: Event) -> None:
        for sent in self._cluster.play(event):
            if sent.receiver in self._due:
                self._network.append((self._now + _LATENCY, sent))
        if timer := self._cluster.turns[-1].timer:
            self._due[event.server] = self._now + timer
        term = max(self._judge.terms[name] for name in self._due)
        self._leader = self._judge.leaders.get(term, "")
        if self._leader not in self._due or not self._judge.has_won(self._leader):
            self._since = self._now

    def _behind(self, command: bytes) -> list[str]:
        """Return the servers that have not applied a command."""
        commits = self._judge.commits
        log = [entry.payload for entry in commits.log]
        return [it for it in self._due if command not in log[: commits.applied[it]]]

    def _no_leader(self) -> tuple[str, ...]:
        """Return why no leader has lasted, and the methods to look at."""
        turns = self._cluster.turns[self._start :]
        turns = turns[len(turns) // 2 :]
        if beats := [turn for turn in turns if turn.event.kind == "AppendEntries"]:
            if not any(turn.timer for turn in beats):
                return (
                    "heartbeats do not reset the followers' timers",
                    "on_append_entries",
                )
            return "heartbeats stop, or come too late", "broadcast", "on_timer"
        votes = [sent for turn in turns for sent in turn.sent if sent.response]
        if not votes:
            return (
                "no server asks for votes or sends heartbeats",
                "on_timer",
                "broadcast",
            )
        if any(self._judge.has_won(it.receiver, it.request.term) for it in votes):
            return "the winner of an election does not lead", "on_vote_response"
        if len({turn.timer for turn in turns if turn.timer}) == 1:
            return "equal timeouts keep splitting the vote", "reset_election_timer"
        return "every candidate is refused", "on_request_vote", "observe_term"

    def _stall(self, command: bytes) -> tuple[str, ...]:
        """Return where a command has got stuck, and the methods to look at."""
        behind, text = self._behind(command), command.decode()
        logs = {name: self._judge.disks[name].log for name in behind}
        lacking = [it for it in logs if all(e.payload != command for e in logs[it])]
        if self._leader in lacking:
            return f"the leader has not saved {text}", "on_command"
        for name in lacking:
            last = self._cluster.machines[name].turn.sent
            if any(sent.response and not sent.is_yes for sent in last):
                return (
                    f"{name} still says no",
                    "on_append_response",
                    "on_append_entries",
                )
            return f"the leader has not sent {text} to {name}", "replicate"
        if self._leader in behind:
            what = f"a majority has {text}, but the leader has not applied it"
            return what, "count_replicas", "on_append_response", "commit"
        what = f"{behind[0]} has not learned that {text} is committed"
        return what, "on_append_entries", "replicate"
