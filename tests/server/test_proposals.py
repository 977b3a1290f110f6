"""The outcomes that clients receive, and the limits on pending commands."""

from typing import TYPE_CHECKING

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.errors import LeadershipLost, Overloaded
from hraftd.raft.messages import Entry
from hraftd.server.requests.proposals import Applied, DeferredProposer, Proposals

if TYPE_CHECKING:
    from collections.abc import Callable

#: Exactly two commands of this size fit.
HALF = DEFAULT_TUNING.pending_bytes // 2


def entry(index: int, term: int = 1) -> Entry:
    return Entry(index, term, b"x")


def wait(proposals: Proposals, entry: Entry, size: int) -> Deferred[Applied]:
    promise = DeferredProposer()
    proposals.wait(promise, entry, size)
    return promise.answer


class AnswerTests(SynchronousTestCase):
    """A command's outcome is reported once, to the client that proposed it."""

    def setUp(self) -> None:
        self.proposals = Proposals()

    def test_proposal_fails_if_another_leaders_entry_replaces_it(self) -> None:
        """A command was applied only if both the index and the term match."""
        answer = wait(self.proposals, entry(3, term=1), 1)
        self.proposals.applied(entry(3, term=2), "another's")
        self.failureResultOf(answer, LeadershipLost)

    def test_proposals_from_a_given_term_can_be_spared_when_the_rest_are_failed(
        self,
    ) -> None:
        old = wait(self.proposals, entry(3, term=1), 1)
        new = wait(self.proposals, entry(4, term=3), 1)
        self.proposals.fail("no leader", but_of_term=3)
        assert "no leader" in str(self.failureResultOf(old, LeadershipLost).value)
        self.assertNoResult(new)
        self.proposals.fail("no leader")
        self.failureResultOf(new, LeadershipLost)

    def test_held_command_can_be_held_again_when_it_is_released(self) -> None:
        again: list[Deferred[None]] = []
        self.proposals.postpone(1).addCallback(
            lambda _: again.append(self.proposals.postpone(1))
        )
        self.proposals.resume()
        [waiting] = again
        self.assertNoResult(waiting)
        self.proposals.resume()
        self.successResultOf(waiting)

    def test_callback_of_one_postponed_command_can_cancel_another(
        self,
    ) -> None:
        second: list[Deferred[None]] = []
        first = self.proposals.postpone(1)
        first.addCallback(lambda _: second[0].cancel())
        second.append(self.proposals.postpone(1))
        self.proposals.resume()
        self.failureResultOf(second[0], CancelledError)
        self.proposals.check_capacity(DEFAULT_TUNING.pending_bytes)

    def test_when_empty_deferred_fires_once_all_pending_proposals_are_answered(
        self,
    ) -> None:
        """Postponed proposals count too. It fires at once if none are pending."""
        self.successResultOf(self.proposals.when_empty())
        answer = wait(self.proposals, entry(1), 1)
        postponed = self.proposals.postpone(1)
        empty = self.proposals.when_empty()
        self.proposals.applied(entry(1), None)
        self.successResultOf(answer)
        self.assertNoResult(empty)
        self.proposals.resume()
        self.successResultOf(postponed)
        self.successResultOf(empty)

    def test_when_empty_deferred_fires_if_all_pending_proposals_fail(self) -> None:
        answer = wait(self.proposals, entry(1), 1)
        empty = self.proposals.when_empty()
        self.proposals.fail("gone")
        self.failureResultOf(answer, LeadershipLost)
        self.successResultOf(empty)

    def test_cancelling_one_when_empty_deferred_does_not_affect_the_others(
        self,
    ) -> None:
        answer = wait(self.proposals, entry(1), 1)
        cancelled = self.proposals.when_empty()
        empty = self.proposals.when_empty()
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.proposals.applied(entry(1), None)
        self.successResultOf(answer)
        self.successResultOf(empty)


class CapacityTests(SynchronousTestCase):
    """Pending commands are limited in number and in bytes."""

    def setUp(self) -> None:
        self.proposals = Proposals()

    def test_pending_bytes_may_reach_the_limit_but_not_exceed_it(self) -> None:
        wait(self.proposals, entry(1), HALF)
        self.proposals.check_capacity(HALF)
        self.proposals.postpone(HALF)
        self.proposals.check_capacity(0)
        with pytest.raises(Overloaded):
            self.proposals.check_capacity(1)

    def test_number_of_pending_commands_is_limited(self) -> None:
        """Postponed and proposed commands both count, however small they are."""
        for index in range(1, DEFAULT_TUNING.pending_proposals // 2 + 1):
            wait(self.proposals, entry(index), 0)
            self.proposals.check_capacity(0)
            self.proposals.postpone(0)
        with pytest.raises(Overloaded):
            self.proposals.check_capacity(0)

    def test_finished_proposals_release_their_bytes(self) -> None:
        """
        A command's bytes are released however it ends (etcd a370b6f).

        If one code path forgets to release them, the count grows for months until an
        idle server refuses every proposal.
        """

        def applied() -> Deferred[Applied]:
            answer = wait(self.proposals, entry(1), HALF)
            self.proposals.applied(entry(1), None)
            return answer

        def replaced() -> Deferred[Applied]:
            answer = wait(self.proposals, entry(1), HALF)
            self.proposals.applied(entry(1, term=2), None)
            return answer

        def failed() -> Deferred[Applied]:
            answer = wait(self.proposals, entry(1), HALF)
            self.proposals.fail("gone", but_of_term=2)
            return answer

        def given_up() -> Deferred[Applied]:
            answer = wait(self.proposals, entry(1), HALF)
            answer.cancel()
            self.proposals.applied(entry(1), None)
            return answer

        def resumed() -> Deferred[None]:
            postponed = self.proposals.postpone(HALF)
            self.proposals.resume()
            return postponed

        def resumed_and_proposed() -> Deferred[Applied]:
            answer: Deferred[Applied] = self.proposals.postpone(HALF).addCallback(
                lambda _: wait(self.proposals, entry(1), HALF)
            )
            self.proposals.resume()
            self.proposals.applied(entry(1), None)
            return answer

        def postponed_and_given_up() -> Deferred[None]:
            postponed = self.proposals.postpone(HALF)
            postponed.cancel()
            self.proposals.resume()
            return postponed

        ways: list[Callable[[], Deferred[object]]] = [
            applied,
            replaced,
            failed,
            given_up,
            resumed,
            resumed_and_proposed,
            postponed_and_given_up,
        ]
        for way in ways:
            for _ in range(3):
                self.proposals.check_capacity(HALF)
                outcome: list[object] = []
                way().addBoth(outcome.append)
                assert len(outcome) == 1, way
            # This fits only if the count is zero.
            self.proposals.check_capacity(DEFAULT_TUNING.pending_bytes)
