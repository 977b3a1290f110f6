"""Checks that a cluster works once the faults end (Raft 5.2, 5.6), or says why not."""

from collections import deque
from collections.abc import Callable

from hraftd.course.cluster import MAX_TIMER, Cluster
from hraftd.course.rules import READ_STEP, REPLICATION_STEP, Broken
from hraftd.course.turns import Event, Message

#: Seconds that a message takes.
_LATENCY = 0.002

#: A wait fails after this many of the longest timeouts, however many turns that takes.
_MAX_TIMEOUTS = 40

#: The longest timeout is taken to be at least this many seconds.
_MIN_TIMEOUT = 0.3

#: Messages are multiplying if there are more than repairs and timers can account for,
#: and if they also pile up in the network.
_REPAIR_MESSAGES, _MESSAGES_PER_TIMER, _BACKLOG = 5000, 20, 20


class Calm:
    """The end of a history, in which a clock orders the events, and nothing is lost."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._judge, turns = cluster, cluster.judge, cluster.turns
        self._first_turn = len(turns)
        away = {turn.event.server for turn in turns if turn.event.kind == "leave"}
        timers = [(turn.event.server, turn.timer) for turn in turns if turn.timer]
        #: When the timer fires, for each server that is not cut off.
        self._deadlines = {name: time for name, time in timers if name not in away}
        self._longest_timeout = max(_MIN_TIMEOUT, *(time for _, time in timers))
        #: The messages on their way, each after the time at which it arrives.
        self._network = deque[tuple[float, Message]]()
        #: The leader of the highest term, if there is one, and since when it has led.
        self._leader = ""
        self._now = self._leader_since = 0.0
        self._message_budget = _REPAIR_MESSAGES

    def play(self) -> None:
        """Expect a lasting leader, which then serves a command and a read."""
        cluster, commits = self._cluster, self._judge.commits
        min_tenure = 2 * self._longest_timeout
        if not self._wait(lambda: self._now > self._leader_since + min_tenure):
            raise self._diagnose_election()
        if cluster.step >= REPLICATION_STEP:
            self._play(Event("command", self._leader))
            command = cluster.turns[-1].command
            if not self._wait(lambda: not self._yet_to_apply(command)):
                raise self._diagnose_command(command)
        if cluster.step >= READ_STEP:
            self._play(Event("read", self._leader))
            read = cluster.turns[-1].event.number
            if not self._wait(lambda: read not in commits.reads):
                reason = "the leader has not answered a read"
                raise self._failure(reason, "on_read", "commit")

    def _wait(self, is_done: Callable[[], bool]) -> bool:
        """Play events until a condition holds, and return whether it did in time."""
        started = self._now
        while not is_done():
            self._play_next_event()
            if self._message_budget < 0 and len(self._network) > _BACKLOG:
                reason = "messages keep causing more messages"
                raise self._failure(reason, "on_append_response")
            # The timers of a server that counts ticks do not reveal its timeout.
            timeout = MAX_TIMER if self._judge.counts_ticks else self._longest_timeout
            if self._now > started + _MAX_TIMEOUTS * timeout:
                return False
        return True

    def _failure(self, reason: str, *suspects: str) -> Broken:
        reason = f"After {self._now:.1f} s without faults, {reason}."
        return Broken("progress", reason, *suspects)

    def _play_next_event(self) -> None:
        """Advance the clock to the next message or timer, whichever comes first."""
        name = min(self._deadlines, key=lambda name: self._deadlines[name])
        if self._network and self._network[0][0] <= self._deadlines[name]:
            self._now, message = self._network.popleft()
            self._message_budget -= 1
            self._play(message.arrival())
        else:
            self._now = self._deadlines[name]
            self._message_budget += _MESSAGES_PER_TIMER
            self._play(Event("timer", name))

    def _play(self, event: Event) -> None:
        """Play an event, schedule its messages and its timer, and see who leads."""
        reachable = self._deadlines.keys()
        for sent in self._cluster.play(event):
            if sent.receiver in reachable:
                self._network.append((self._now + _LATENCY, sent))
        if timer := self._cluster.turns[-1].timer:
            self._deadlines[event.server] = self._now + timer
        term = max(self._judge.terms[name] for name in reachable)
        self._leader = self._judge.leaders.get(term, "")
        if self._leader not in reachable or not self._judge.has_won(self._leader):
            self._leader_since = self._now

    def _yet_to_apply(self, command: bytes) -> list[str]:
        """Return the servers that have not applied a command."""
        log = [entry.payload for entry in self._judge.commits.log]
        applied = self._judge.commits.last_applied
        return [name for name in self._deadlines if command not in log[: applied[name]]]

    def _diagnose_election(self) -> Broken:
        """Find out why no leader has lasted, from the second half of the calm."""
        turns = self._cluster.turns[self._first_turn :]
        turns = turns[len(turns) // 2 :]
        heartbeats = [turn for turn in turns if turn.event.kind == "AppendEntries"]
        votes = [sent for turn in turns for sent in turn.sent if sent.response]
        if any(turn.timer for turn in heartbeats):
            reason = "heartbeats stop, or come too late"
            return self._failure(reason, "broadcast", "on_timer")
        if heartbeats:
            reason = "heartbeats do not reset the followers' timers"
            return self._failure(reason, "on_append_entries")
        if not votes:
            reason = "no server asks for votes or sends heartbeats"
            return self._failure(reason, "on_timer", "broadcast")
        if any(self._judge.has_won(vote.receiver, vote.request.term) for vote in votes):
            reason = "the winner of an election does not lead"
            return self._failure(reason, "on_vote_response")
        if len({turn.timer for turn in turns if turn.timer}) == 1:
            reason = "equal timeouts keep splitting the vote"
            return self._failure(reason, "reset_election_timer")
        reason = "every candidate is refused"
        return self._failure(reason, "on_request_vote", "observe_term")

    def _diagnose_command(self, command: bytes) -> Broken:
        """Find out where a command is stuck, on its way from log to state machine."""
        behind, text = self._yet_to_apply(command), command.decode()
        lacking = [
            name
            for name in behind
            if all(entry.payload != command for entry in self._judge.disks[name].log)
        ]
        if self._leader in lacking:
            return self._failure(f"the leader has not saved {text}", "on_command")
        if lacking:
            follower = lacking[0]
            last_sent = self._cluster.machines[follower].turn.sent
            if any(sent.response and not sent.is_yes for sent in last_sent):
                reason = f"{follower} still says no"
                return self._failure(reason, "on_append_response", "on_append_entries")
            reason = f"the leader has not sent {text} to {follower}"
            return self._failure(reason, "replicate")
        if self._leader in behind:
            reason = f"a majority has {text}, but the leader has not applied it"
            suspects = "count_replicas", "on_append_response", "commit"
            return self._failure(reason, *suspects)
        reason = f"{behind[0]} has not learned that {text} is committed"
        return self._failure(reason, "on_append_entries", "replicate")
