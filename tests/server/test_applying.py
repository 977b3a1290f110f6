"""Long commands: a server applies them in steps, and does other work in between."""

from typing import TYPE_CHECKING

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.errors import LeadershipLost
from hraftd.interfaces import Applied, ReadConfirmation
from hraftd.raft import outbox
from hraftd.raft.outbox import MAX_COMMITTED
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from tests.server.journal import Journal
from tests.tools.servers import ServerGroup

if TYPE_CHECKING:
    from collections.abc import Generator

    from twisted.internet.defer import Deferred


#: Seconds between steps. A reactor waits for whole milliseconds.
STEP = 0.001


class SlowJournal(Journal):
    """A journal that takes one step per byte of a command that starts with ``long``."""

    #: The number of commands that were abandoned.
    given_up = 0

    #: The number of steps per byte.
    pace = 1

    def apply_in_steps(
        self, index: int, command: bytes
    ) -> Generator[None, None, object] | None:
        """Record a long command in the last of many steps."""
        return self._steps(index, command) if command.startswith(b"long") else None

    def _steps(self, index: int, command: bytes) -> Generator[None, None, object]:
        try:
            for letter in command * self.pace:
                if letter == ord("!"):
                    raise ValueError("it cannot be applied")
                yield
        except GeneratorExit:
            self.given_up += 1
            raise
        return self.apply(index, command)

    @property
    def commands(self) -> list[bytes]:
        return [command for _, command in self.applied]


class LongCommandTests(SynchronousTestCase):
    """A cluster whose state machines apply in steps."""

    def setUp(self) -> None:
        policy = SnapshotPolicy(trailing_entries=0)
        self.group = ServerGroup(policy=policy, make_store=SlowJournal)
        self.server = self.group.first("a")
        self.journal = self.group.stores["a"]
        self.clock = self.group.machines["a"].running.clock

    def propose(self, *commands: bytes) -> list[Deferred[Applied]]:
        answers = [self.server.propose(command) for command in commands]
        self.group.turn()
        self.take_steps(5)
        return answers

    def take_steps(self, count: int = 200) -> None:
        for _ in range(count):
            self.group.clock.advance(STEP)

    def test_commands_wait_for_a_long_running_command_and_keep_their_order(
        self,
    ) -> None:
        answers = self.propose(b"before", b"long" * 5, b"behind", b"long", b"end")
        [before, *others] = answers
        self.successResultOf(before)
        for other in others:
            self.assertNoResult(other)
        assert self.journal.commands == [b"before"]
        others.append(self.server.propose(b"later"))
        self.take_steps()
        results = [self.successResultOf(other) for other in others]
        first = results[0].index
        assert results == [Applied(first + number, 2 + number) for number in range(5)]
        assert self.server.counts.entries_applied == self.server.status().last_applied

    def test_read_waits_for_a_long_running_command_to_finish(self) -> None:
        [answer] = self.propose(b"long" * 5)
        index = self.server.status().last_applied + 1
        applied = self.server.until_applied(index)
        fresh = self.server.read_barrier(ReadConfirmation.MAJORITY)
        self.assertNoResult(applied)
        assert not self.server.is_fresh()
        self.take_steps()
        self.successResultOf(answer)
        self.successResultOf(applied)
        self.successResultOf(fresh)
        assert self.server.is_fresh()

    def test_snapshot_excludes_a_command_that_is_only_partly_applied(self) -> None:
        self.propose(b"before", b"long" * 300)
        before = self.server.status().last_applied
        taken = self.server.take_snapshot()
        self.group.turn()
        assert self.successResultOf(taken).last_index == before
        assert self.journal.commands == [b"before"]

    def test_installing_a_snapshot_abandons_a_partly_applied_command(self) -> None:
        for name in "bc":
            self.group.join(name)
        journal = self.group.stores["b"]
        journal.pace = 1000
        self.propose(b"long")
        self.group.tell()
        self.group.cut("b")
        answer = self.server.propose(b"behind")
        self.group.until(lambda: answer.called)
        taken = self.server.take_snapshot()
        self.group.until(lambda: taken.called)
        behind = self.successResultOf(answer).index
        assert self.successResultOf(taken).last_index == behind
        self.group.heal()
        assert not journal.applied
        self.group.until(lambda: journal.applied == self.journal.applied)
        assert journal.commands == [b"long", b"behind"]
        assert journal.given_up == 1
        assert not self.group.failures

    def hand_over_while_applying(self, *commands: bytes) -> list[Deferred[Applied]]:
        """Make ``b`` the leader while ``a`` still applies these commands."""
        for name in "bc":
            self.group.join(name)
        self.group.ticks(8)
        self.journal.pace = 1000
        answers = self.propose(*commands)
        transferred = self.server.transfer_leadership("b")
        self.group.until(lambda: transferred.called)
        self.successResultOf(transferred)
        assert not self.journal.applied
        return answers

    @pytest.mark.medium
    def test_committed_commands_get_their_results_after_a_handover(self) -> None:
        """There are more of them than the algorithm hands out at once."""
        short = [b"behind"] * (MAX_COMMITTED + 1)
        answers = self.hand_over_while_applying(b"long", *short)
        self.group.until(lambda: answers[-1].called, 10_000)
        results = [self.successResultOf(answer).result for answer in answers]
        assert results == list(range(1, len(answers) + 1))

    @pytest.mark.medium
    def test_hung_disk_fails_no_command_that_can_be_applied_without_it(self) -> None:
        """Such a command is either saved and committed, or already in the queue."""
        batch = 16
        self.patch(outbox, "MAX_COMMITTED", batch)
        for saved, unsaved in ([], [b"long"]), ([b"long", *[b"x"] * batch], [b"y"]):
            self.setUp()
            for name in "bc":
                self.group.join(name)
            self.journal.pace = 200
            answers = self.propose(*saved)
            self.group.disk("a").hold()
            answers += self.propose(*unsaved)
            awaited = answers[: len(saved) or None]
            for other in answers[len(awaited) :]:
                other.addErrback(lambda failure: failure.trap(LeadershipLost))
            self.group.ticks(self.group.timing.election_timeout)
            self.group.cut("a")
            self.server.consensus.step_down()
            self.server.wake()
            self.group.until(lambda last=awaited[-1]: last.called)
            for answer in awaited:
                self.successResultOf(answer)

    def test_postponed_command_is_retried_as_soon_as_a_long_command_ends(self) -> None:
        [long] = self.propose(b"long" * 3)
        attempts = []

        def stamp(command: bytes) -> bytes | None:
            attempts.append(command)
            return None if self.server.health.is_in_long_command else command

        self.server.admission.stamp_with(stamp)
        answer = self.server.propose(b"later")
        while not long.called:
            self.server.wake()
            self.group.turn()
            self.take_steps(1)
        self.successResultOf(answer)
        assert attempts == [b"later"] * 2

    def test_follower_does_not_lag_while_it_applies_a_long_command(self) -> None:
        b = self.group.join("b")
        self.group.ticks(5)
        self.successResultOf(self.group.settled(b.take_snapshot()))
        self.propose(b"long" * 100)
        self.group.ticks(4)
        assert (b.health.is_in_long_command, b.health.lag) == (True, 0)

    def test_snapshot_fails_the_commands_that_a_former_leader_still_applies(
        self,
    ) -> None:
        answers = self.hand_over_while_applying(b"long", b"behind")
        leader = self.group.servers["b"]
        self.group.cut("a")
        later = leader.propose(b"later")
        self.group.until(lambda: later.called)
        taken = leader.take_snapshot()
        self.group.until(lambda: taken.called)
        for answer in answers:
            self.assertNoResult(answer)
        self.group.heal()
        self.group.until(lambda: self.journal.given_up == 1)
        for answer in answers:
            self.failureResultOf(answer, LeadershipLost)

    def test_stopping_abandons_a_partly_applied_command_and_leaves_no_timer(
        self,
    ) -> None:
        [answer, behind] = self.propose(b"long" * 5, b"long")
        self.successResultOf(self.group.settled(self.server.stopService()))
        self.failureResultOf(answer, LeadershipLost)
        self.failureResultOf(behind, LeadershipLost)
        assert self.journal.given_up == 1
        assert not self.clock.getDelayedCalls()
        assert not self.journal.applied

    def test_server_can_be_stopped_between_two_commands(self) -> None:
        before = self.server.propose(b"before")
        before.addCallback(lambda _: self.server.stopService())
        [answer] = self.propose(b"long" * 100)
        assert self.successResultOf(before) is None
        self.failureResultOf(answer, LeadershipLost)
        self.group.ticks(1)
        assert not self.clock.getDelayedCalls()

    def test_failure_in_any_step_of_a_command_stops_the_server(self) -> None:
        [answer] = self.propose(b"long!")
        self.take_steps()
        self.failureResultOf(answer, LeadershipLost)
        assert self.group.failures == ["it cannot be applied"]
        assert not self.clock.getDelayedCalls()
