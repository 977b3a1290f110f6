"""Read batching: concurrent reads share one confirmation request to the leader."""

from unittest.mock import patch

import pytest
from attrs import define, field
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.timeouts import TimeoutQueue
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.interfaces import ReadIndex
from hraftd.node.gateway import availability
from hraftd.node.gateway.reads import Consistency, ReadBatcher, ReadLevel
from hraftd.server.monitoring.status import Leaderless
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal
from tests.server.groups import cluster, outcome
from tests.tools.servers import ServerGroup
from tests.tools.sites import build_gateway


@define
class Turns:
    """A fake server that takes a turn only when the test tells it to."""

    calls: list = field(factory=list)
    batch_gap: float | None = None

    def at_next_turn(self, call: object) -> None:
        self.calls.append(call)

    def take(self) -> None:
        calls, self.calls = self.calls, []
        for call in calls:
            call()


class ReadBatcherTests(SynchronousTestCase):
    """A read batcher whose confirmation requests are answered by the test."""

    def setUp(self) -> None:
        self.turns, self.clock = Turns(), Clock()
        self.questions: list[Deferred] = []
        self.group = ReadBatcher(
            self.turns,
            self.clock,
            TimeoutQueue(self.clock, 10.0),
            lambda: Refusal(ErrorCode.NO_LEADER, "too late"),
            self.ask,
            lambda: False,
        )

    def ask(self) -> Deferred:
        question: Deferred = Deferred()
        self.questions.append(question)
        return question

    def add(self, count: int) -> list[Deferred]:
        """Queue ``count`` reads."""
        return [self.group.wait().as_deferred() for _ in range(count)]

    def test_refused_reads_leave_nothing_behind(self) -> None:
        [read] = self.add(1)
        assert self.group.is_busy
        self.group.refuse(Refusal(ErrorCode.STALE, "too old"))
        self.failureResultOf(read, Refusal)
        assert not self.group.is_busy

    def test_each_read_has_its_own_timeout(self) -> None:
        """Time spent waiting for the previous request counts too."""
        [first] = self.add(1)
        self.turns.take()
        self.clock.advance(4)
        [second] = self.add(1)
        self.clock.advance(6)
        self.failureResultOf(first, Refusal)
        self.turns.take()
        self.assertNoResult(second)
        self.clock.advance(4)
        self.failureResultOf(second, Refusal)
        assert [question.called for question in self.questions] == [True, True]

    def test_read_requests_are_pipelined_if_latency_to_the_leader_is_high(self) -> None:
        self.turns.batch_gap = 0.002
        [first] = self.add(1)
        self.turns.take()
        second = self.add(2)
        self.turns.take()
        assert len(self.questions) == 1
        self.clock.advance(0.002)
        self.turns.take()
        self.questions[1].callback(None)
        self.assertNoResult(first)
        for read in second:
            self.successResultOf(read)

    def test_number_of_read_requests_in_flight_is_limited(self) -> None:
        self.turns.batch_gap = 0.0
        for _ in range(DEFAULT_TUNING.barriers_in_flight + 5):
            self.add(1)
            self.turns.take()
        assert len(self.questions) == DEFAULT_TUNING.barriers_in_flight
        self.questions[0].callback(None)
        self.turns.take()
        assert len(self.questions) == DEFAULT_TUNING.barriers_in_flight + 1

    def test_reads_that_arrive_while_a_request_is_in_flight_share_the_next_request(
        self,
    ) -> None:
        first = self.add(3)
        assert not self.questions
        self.turns.take()
        second = self.add(2)
        self.turns.take()
        [question] = self.questions
        question.callback(None)
        for read in first:
            self.successResultOf(read)
        self.turns.take()
        self.assertNoResult(second[0])
        _, question = self.questions
        question.callback(None)
        for read in second:
            self.successResultOf(read)
        self.turns.take()
        assert len(self.questions) == 2

    def test_failed_request_affects_only_the_reads_in_its_batch(self) -> None:
        first = self.add(2)
        self.turns.take()
        [second] = self.add(1)
        self.questions[0].errback(ConnectionError("gone"))
        for read in first:
            self.failureResultOf(read, ConnectionError)
        self.turns.take()
        self.questions[1].callback(None)
        self.successResultOf(second)

    def test_request_to_the_leader_is_dropped_if_all_waiting_reads_are_cancelled(
        self,
    ) -> None:
        """It is cancelled if it is in flight, and otherwise never sent."""
        [gone] = self.add(1)
        gone.cancel()
        self.failureResultOf(gone, CancelledError)
        self.turns.take()
        assert not self.questions
        first, second = self.add(2)
        self.turns.take()
        [later] = self.add(1)
        first.cancel()
        self.failureResultOf(first, CancelledError)
        assert not self.questions[0].called
        second.cancel()
        self.failureResultOf(second, CancelledError)
        assert self.questions[0].called
        self.turns.take()
        self.questions[1].callback(None)
        self.successResultOf(later)


class FollowerTests(SynchronousTestCase):
    def test_concurrent_reads_send_one_request_to_the_leader(self) -> None:
        group = ServerGroup()
        group.first("a")
        follower = group.join("b")
        group.ticks(5)
        gateway = build_gateway(follower, group.stores["b"], group.clock)
        for level in (ReadLevel.LINEARIZABLE, ReadLevel.STRONG):
            group.sent.clear()
            reads = [gateway.read(str(n), Consistency(level)) for n in range(9)]
            group.ticks(2)
            assert len(group.sent_by("b", ReadIndex)) == 1
            for read in reads:
                assert self.successResultOf(read) is None
        group.cut("a")
        read = gateway.read("k", Consistency(ReadLevel.LINEARIZABLE))
        group.until(lambda: bool(read.called))
        assert self.failureResultOf(read, Refusal).value.status == 503


@pytest.mark.parametrize("level", [ReadLevel.LOCAL, ReadLevel.LEASE])
@pytest.mark.parametrize(
    ("impair", "phrase"),
    [
        (
            lambda it: setattr(it.replica_checks, "is_halted", True),
            "no majority agrees",
        ),
        (lambda it: setattr(it.replica_checks, "is_outvoted", True), "the majority's"),
        (
            lambda it: it.health.record_foreign_peer("other"),
            "a member of cluster other",
        ),
    ],
)
def test_usual_read_takes_a_shortcut_only_while_the_node_is_fit(level, impair, phrase):
    group = cluster("a")
    gateway = build_gateway(group.leader(), group.stores["a"], group.clock)
    consistency = Consistency(level)
    assert gateway.until_fresh(consistency).result is None
    with patch.object(availability, "refusal", side_effect=AssertionError):
        assert gateway.until_fresh(consistency).result is None
    impair(group.leader())
    assert phrase in outcome(group, gateway.until_fresh(consistency)).value.message


@pytest.mark.parametrize(
    "impair",
    [lambda it: setattr(it.health, "lag", 3600), lambda it: it.lineage.withdraw()],
)
def test_follower_stops_serving_its_copy_once_that_is_old_or_forked(impair):
    group = cluster("ab")
    b = group.servers["b"]
    gateway = build_gateway(b, group.stores["b"], group.clock)
    group.cut("b")
    group.until(lambda: b.status().leader is None)
    # The lack of a leader is no reason.
    b.health.record_leaderless(Leaderless("there is no leader"))
    assert gateway.until_fresh(Consistency()).result is None
    impair(b)
    assert outcome(group, gateway.until_fresh(Consistency())).check(Refusal)
