"""Who waits for a read, and for how long; see also ``reads.txt``."""

from __future__ import annotations

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from hraftd.errors import Overloaded
from hraftd.interfaces import ReadConfirmation
from hraftd.server import waiters
from hraftd.server.waiters import Waiters
from tests.servers import Group, set_command


class WaitersTests(SynchronousTestCase):
    """Callers wait, each with a key."""

    def test_answered_by_key(self) -> None:
        """Callers whose keys are answered are told in order; the others wait on."""
        waiting: Waiters[str, int] = Waiters()
        order: list[int] = []
        for key in (3, 1, 2, 1):
            waiting.add(key).addCallback(lambda _, key=key: order.append(key))
        waiting.answer("now", lambda key: key <= 2)
        assert order == [1, 2, 1]
        waiting.answer("now")
        assert order == [1, 2, 1, 3]
        assert not waiting

    def test_an_error_is_for_each(self) -> None:
        waiting: Waiters[str, int] = Waiters()
        answers = [waiting.add(key) for key in range(3)]
        waiting.answer(ValueError("no"))
        for answer in answers:
            self.failureResultOf(answer, ValueError)
        assert not waiting

    def test_cancelled_by_the_one_before(self) -> None:
        """A caller that is cancelled by another's answer is not answered as well."""
        waiting: Waiters[str, int] = Waiters()
        first, second = waiting.add(1), waiting.add(2)
        first.addCallback(lambda _: second.cancel())
        waiting.answer("now")
        self.successResultOf(first)
        self.failureResultOf(second, CancelledError)

    def test_added_by_the_one_before(self) -> None:
        """Who calls while others are answered does not get this answer."""
        waiting: Waiters[str, int] = Waiters()
        late: list[Deferred[str]] = []
        waiting.add(1).addCallback(lambda _: late.append(waiting.add(1)))
        waiting.answer("now")
        self.assertNoResult(late[0])

    def test_bound(self) -> None:
        """So many may wait; a caller that is answered or gives up makes room."""
        self.patch(waiters, "MAX_WAITING", 2)
        waiting: Waiters[str, int] = Waiters()
        first, second = waiting.add(1), waiting.add(2)
        self.failureResultOf(waiting.add(3), Overloaded)
        first.cancel()
        self.failureResultOf(first, CancelledError)
        waiting.add(3)
        self.failureResultOf(waiting.add(4), Overloaded)
        waiting.answer("now", lambda key: key == 2)
        self.successResultOf(second)
        waiting.add(4)


class ServerTests(SynchronousTestCase):
    """Three servers; a leads."""

    def setUp(self) -> None:
        self.group = Group()
        self.a = self.group.first("a")
        self.b, _ = self.group.join("b"), self.group.join("c")
        self.write("old")
        self.group.ticks(5)

    def write(self, value: str) -> None:
        answer = self.a.propose(set_command("k", value))
        self.group.turn()
        self.successResultOf(answer)

    def value_at_b(self) -> str:
        return self.group.stores["b"].get("k").value

    def test_hears_of_a_commitment_soon(self) -> None:
        """A follower soon learns what is committed; at once if a read asks."""
        self.write("new")
        assert self.value_at_b() == "old"
        self.group.tell()
        assert self.value_at_b() == "new"
        self.write("newer")
        barrier = self.b.read_barrier(ReadConfirmation.MAJORITY)
        self.group.turn()
        self.successResultOf(barrier)
        assert self.value_at_b() == "newer"

    def test_needs_no_more_of_the_disk_than_it_reads(self) -> None:
        """What is committed and on the own disk is read while that writes more."""
        self.write("new")
        for name in "ab":
            self.group.disk(name).hold()
        # It tells b that the one before is committed; only c's disk takes it.
        self.a.propose(set_command("k", "newer"))
        self.group.turn()
        assert self.value_at_b() == "old"
        barrier = self.b.read_barrier(ReadConfirmation.MAJORITY)
        self.group.turn()
        self.successResultOf(barrier)
        assert self.value_at_b() == "new"

    def test_too_many(self) -> None:
        """Past a number of waiting reads more are refused, until those are answered."""
        self.patch(waiters, "MAX_WAITING", 3)
        taken = [self.a.read_barrier(ReadConfirmation.MAJORITY) for _ in range(3)]
        self.failureResultOf(self.a.read_barrier(ReadConfirmation.MAJORITY), Overloaded)
        self.failureResultOf(self.a.read_index(ReadConfirmation.MAJORITY), Overloaded)
        self.successResultOf(self.a.read_barrier(ReadConfirmation.NONE))
        self.group.turn()
        for barrier in taken:
            self.successResultOf(barrier)
        again = self.a.read_barrier(ReadConfirmation.MAJORITY)
        self.group.turn()
        self.successResultOf(again)

    def test_cancelled(self) -> None:
        """Who gives up waits no more and makes room, wherever it waited."""
        self.patch(waiters, "MAX_WAITING", 1)

        def give_up(barrier: Deferred[None]) -> None:
            self.assertNoResult(barrier)
            barrier.cancel()
            self.failureResultOf(barrier, CancelledError)

        for _ in range(3):
            # For a round.
            give_up(self.a.read_barrier(ReadConfirmation.MAJORITY))
            # For the leader's answer.
            give_up(self.b.read_barrier(ReadConfirmation.MAJORITY))
        self.group.turn()
        self.group.disk("b").hold()
        self.write("new")
        for _ in range(3):
            # For its own state.
            barrier = self.b.read_barrier(ReadConfirmation.MAJORITY)
            self.group.turn()
            give_up(barrier)
        self.group.disk("b").release()
        self.group.ticks(5)
        last = self.b.read_barrier(ReadConfirmation.MAJORITY)
        self.group.turn()
        self.successResultOf(last)
