"""Checks that a cluster works once the faults end (Raft 5.2, 5.6), or says why not."""

from collections import deque
from collections.abc import Callable
from math import inf

from hraftd.course.judging.membership import MIN_MEMBERS
from hraftd.course.judging.rules import (
    MEMBERSHIP_STEP,
    READ_STEP,
    REPLICATION_STEP,
    Broken,
)
from hraftd.course.judging.turns import Event, Message, log_end, term_at
from hraftd.course.marking.cluster import HANDLERS, MAX_TIMER, Cluster

#: Seconds that a message takes.
_LATENCY = 0.002

#: A wait fails after this many of the longest timeouts, however many turns that takes.
PATIENCE = 40

#: The longest timeout is taken to be at least this many seconds.
_MIN_TIMEOUT = 0.3

#: Messages are multiplying if there are more than repairs and timers can account for.
#: Repairs account for this many.
_REPAIR_MESSAGES = 5000
#: Each timer accounts for this many.
_MESSAGES_PER_TIMER = 20
#: More than this many must also pile up in the network.
_BACKLOG = 20


class Calm:
    """The end of a history, in which a clock orders the events, and nothing is lost."""

    def __init__(self, cluster: Cluster, patience: int) -> None:
        self._cluster = cluster
        self._judge = cluster.judge
        turns = cluster.turns
        self._first_turn = len(turns)
        self._patience = patience
        self._away = {turn.event.server for turn in turns if turn.event.kind == "leave"}
        timers = [(turn.event.server, turn.timer) for turn in turns if turn.timer]
        #: When each server's timer fires.
        self._deadlines = dict.fromkeys(cluster.names, inf)
        self._deadlines |= {
            it: time for it, time in timers if it in cluster.judge.has_timer
        }
        self._running = self._find_running()
        self._longest_timeout = max(_MIN_TIMEOUT, *(time for _, time in timers))
        #: The messages on their way, each after the time at which it arrives.
        self._network = deque[tuple[float, Message]]()
        #: The leader of the highest term, if there is one, and since when it has led.
        self._leader = ""
        self._now = self._leader_since = 0.0
        self._message_budget = _REPAIR_MESSAGES

    def play(self) -> None:
        """Expect the cluster to serve clients, before and after changes of members."""
        if self._cluster.step < MEMBERSHIP_STEP:
            self._expect_service()
            return
        if self._away and not self._has_every_majority():
            return
        # A leader that is removing itself cannot last, so let it finish. If this fails,
        # what follows finds the reason.
        self._wait(self._is_settled, prompt=self._begin_term)
        self._expect_service()
        if self._away:
            return  # A further change might cost the majority.
        membership = self._judge.membership
        if outsiders := set(self._cluster.names) - membership.committed():
            self._expect_change("add", min(outsiders))
        if len(membership.committed()) > MIN_MEMBERS:
            self._expect_change("remove", former_leader := self._leader)
            self._cut_off(former_leader)
        if len(membership.committed()) > MIN_MEMBERS:
            self._cut_off(min(membership.committed()))
        self._expect_service()

    def _has_every_majority(self) -> bool:
        """Return whether the running servers suffice, whichever configuration wins."""
        rosters = [roster for it in self._judge.disks.values() for roster in it.rosters]
        return all(roster.has_majority(self._running) for roster in rosters)

    def _is_settled(self) -> bool:
        """Return whether the leader has committed its members, and in its own term."""
        if self._leader not in self._running:
            return False
        disk = self._judge.disks[self._leader]
        applied = self._judge.commits.last_applied[self._leader]
        is_in_term = term_at(disk, applied) == disk.current_term
        return is_in_term and applied >= disk.rosters[-1].index

    def _begin_term(self, leader: str) -> None:
        """Send a command to a leader that has no entry of its own term yet."""
        disk = self._judge.disks[leader]
        if log_end(disk).term < disk.current_term:
            self._play(Event("command", leader))

    def _expect_change(self, kind: str, subject: str) -> None:
        """Keep asking the leader to add or remove a server, until that is committed."""
        committed = self._judge.membership.committed
        before = subject in committed()

        def ask(leader: str) -> None:
            self._begin_term(leader)
            self._play(Event(kind, leader, subject=subject))

        if not self._wait(lambda: (subject in committed()) != before, prompt=ask):
            reason = f"the request to {kind} {subject} has not been committed"
            raise self._failure(reason, HANDLERS[kind], "broadcast", "count_replicas")

    def _cut_off(self, name: str) -> None:
        self._away.add(name)
        self._play(Event("leave", name))

    def _find_running(self) -> list[str]:
        """
        Return the servers whose timers run.

        One that is no longer a member would disrupt the others (dissertation 4.2.3).
        """
        names = [name for name in self._cluster.names if name not in self._away]
        judge = self._judge
        if self._cluster.step < MEMBERSHIP_STEP:
            return names
        members = judge.membership.committed()
        if judge.leaders:
            members |= judge.disks[judge.leaders[max(judge.leaders)]].members
        return [name for name in names if name in members]

    def _expect_service(self) -> None:
        """Expect a lasting leader, which then serves a command and a read."""
        cluster = self._cluster
        commits = self._judge.commits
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

    def _wait(
        self, is_done: Callable[[], bool], prompt: Callable[[str], None] | None = None
    ) -> bool:
        """
        Play events until a condition holds, and return whether it did in time.

        :param prompt: called with whichever server leads, once in each timeout.
        """
        started = next_request = self._now
        while not is_done():
            if prompt and self._now >= next_request and self._leader in self._running:
                prompt(self._leader)
                next_request = self._now + self._longest_timeout
            self._play_next_event()
            if self._message_budget < 0 and len(self._network) > _BACKLOG:
                reason = "messages keep causing more messages"
                raise self._failure(reason, "on_append_response")
            # The timers of a server that counts ticks do not reveal its timeout.
            timeout = MAX_TIMER if self._judge.counts_ticks else self._longest_timeout
            if self._now > started + self._patience * timeout:
                return False
        return True

    def _failure(self, reason: str, *suspects: str) -> Broken:
        reason = f"After {self._now:.1f} s without faults, {reason}."
        return Broken("progress", reason, *suspects)

    def _play_next_event(self) -> None:
        """Advance the clock to the next message or timer, whichever comes first."""
        name = min(self._running, key=lambda name: self._deadlines[name])
        if self._network and self._network[0][0] <= self._deadlines[name]:
            self._now, message = self._network.popleft()
            self._message_budget -= 1
            self._play(message.arrival())
        else:
            # A timer is overdue if it has not been running.
            self._now = max(self._now, self._deadlines[name])
            self._deadlines[name] = inf
            self._message_budget += _MESSAGES_PER_TIMER
            self._play(Event("timer", name))

    def _play(self, event: Event) -> None:
        """Play an event, schedule its messages and its timer, and see who leads."""
        turns = self._cluster.turns
        position = len(turns)
        for sent in self._cluster.play(event):
            if self._away.isdisjoint((sent.sender, sent.receiver)):
                self._network.append((self._now + _LATENCY, sent))
        for turn in turns[position:]:
            if turn.timer:
                self._deadlines[event.server] = self._now + turn.timer
        running = self._running = self._find_running()
        term = max(self._judge.terms[name] for name in running)
        self._leader = self._judge.leaders.get(term, "")
        if self._leader not in running or not self._judge.has_won(self._leader):
            self._leader_since = self._now

    def _yet_to_apply(self, command: bytes) -> list[str]:
        """Return the servers that have not applied a command."""
        log = [entry.payload for entry in self._judge.commits.log]
        applied = self._judge.commits.last_applied
        return [name for name in self._running if command not in log[: applied[name]]]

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
        running = self._running
        electable = [it for it in running if self._judge.is_electable(it, running)]
        if electable and not any(vote.receiver in electable for vote in votes):
            reason = f"only {' or '.join(electable)} can win, but starts no election"
            return self._failure(reason, "on_timer")
        # Ticks are all equal, whatever the timeouts. Then only the votes show a split.
        may_split = not (self._judge.counts_ticks and any(it.is_yes for it in votes))
        if may_split and len({turn.timer for turn in turns if turn.timer}) == 1:
            reason = "equal timeouts keep splitting the vote"
            return self._failure(reason, "reset_election_timer")
        reason = "every candidate is refused"
        if electable:
            reason += f", even {electable[0]}, whose log is up-to-date for a majority"
        return self._failure(reason, "on_request_vote", "observe_term")

    def _diagnose_command(self, command: bytes) -> Broken:
        """Find out where a command is stuck, on its way from log to state machine."""
        behind = self._yet_to_apply(command)
        text = command.decode()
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
