"""Long commands: a server applies them in steps, and does other work between."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.trial.unittest import SynchronousTestCase

from hraftd.errors import LeadershipLost
from hraftd.interfaces import Applied, ReadConfirmation
from hraftd.server.snapshots import SnapshotPolicy
from tests.server.journal import Journal
from tests.servers import Group

if TYPE_CHECKING:
    from collections.abc import Generator

    from twisted.internet.defer import Deferred


#: Seconds from one step to the next: a reactor waits for whole milliseconds.
STEP = 0.001


class SlowJournal(Journal):
    """A journal that takes a step for each letter of a command with ``long``."""

    #: How many commands have been given up.
    given_up = 0

    #: How many steps it takes for a letter.
    pace = 1

    def apply_in_steps(
        self, index: int, command: bytes
    ) -> Generator[None, None, object] | None:
        """Remember a long command in the last of many steps."""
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
        self.group = Group(policy=policy, make_store=SlowJournal)
        self.server = self.group.first("a")
        self.journal = self.group.stores["a"]

    def propose(self, *commands: bytes) -> list[Deferred[Applied]]:
        answers = [self.server.propose(command) for command in commands]
        self.group.turn()
        self.take_steps(5)
        return answers

    def take_steps(self, count: int = 200) -> None:
        for _ in range(count):
            self.group.clock.advance(STEP)

    def test_in_order(self) -> None:
        """Nothing behind a long command is applied before it, and all are answered."""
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

    def test_reads_wait(self) -> None:
        """A read that needs a long command waits for its last step."""
        [answer] = self.propose(b"long" * 5)
        index = self.server.status().last_applied + 1
        applied = self.server.until_applied(index)
        fresh = self.server.read_barrier(ReadConfirmation.MAJORITY)
        self.assertNoResult(applied)
        self.take_steps()
        self.successResultOf(answer)
        self.successResultOf(applied)
        self.successResultOf(fresh)

    def test_snapshot_in_between(self) -> None:
        """A snapshot that is taken meanwhile ends before the long command."""
        self.propose(b"before", b"long" * 300)
        before = self.server.status().last_applied
        taken = self.server.take_snapshot()
        self.group.turn()
        assert self.successResultOf(taken).last_index == before
        assert self.journal.commands == [b"before"]

    def test_overtaken_by_a_snapshot(self) -> None:
        """A follower that gets a later state from its leader gives the command up."""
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

    def test_stopped(self) -> None:
        """A server that stops gives the command up, and leaves no timer."""
        [answer, behind] = self.propose(b"long" * 5, b"long")
        self.successResultOf(self.group.settled(self.server.stopService()))
        self.failureResultOf(answer, LeadershipLost)
        self.failureResultOf(behind, LeadershipLost)
        assert self.journal.given_up == 1
        assert not self.group.clock.getDelayedCalls()
        assert not self.journal.applied

    def test_stopped_by_an_answer(self) -> None:
        """A server can be stopped by the client of the command before."""
        before = self.server.propose(b"before")
        before.addCallback(lambda _: self.server.stopService())
        [answer] = self.propose(b"long")
        assert self.successResultOf(before) is None
        self.failureResultOf(answer, LeadershipLost)
        self.group.ticks(1)
        assert not self.group.clock.getDelayedCalls()

    def test_failed(self) -> None:
        """A command that cannot be applied ends the server, at whichever step."""
        [answer] = self.propose(b"long!")
        self.take_steps()
        self.failureResultOf(answer, LeadershipLost)
        assert self.group.failures == ["it cannot be applied"]
        assert not self.group.clock.getDelayedCalls()
