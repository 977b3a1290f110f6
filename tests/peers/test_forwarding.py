"""Forwarding client requests to the leader, from one end of a link to the other."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import CancelledError, Deferred, TimeoutError, fail, succeed
from twisted.protocols import amp
from twisted.protocols.amp import BadLocalReturn

from hraftd import errors
from hraftd.common.causes import Cause
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.interfaces import (
    AddServer,
    Applied,
    ClientRequest,
    ReadConfirmation,
    ReadIndex,
    RemoveServer,
    TransferLeadership,
)
from hraftd.peers.client_commands import MAX_COMMAND
from hraftd.peers.forwarding_window import MAX_FORWARDED, MAX_FORWARDED_BYTES
from hraftd.peers.outbound import (
    ANSWER_RATE,
    ANSWER_SECONDS,
    NotConnected,
)
from hraftd.raft.configuration import Server, Suffrage
from hraftd.raft.errors import NotLeader
from hraftd.raft.messages import Call
from tests.peers import N2, PeersTestCase, append, install, servers, vote

if TYPE_CHECKING:
    from hraftd.interfaces import LeaderRequest

WRITE = ClientRequest(b"set")
NEWCOMER = Server("n4", "127.0.0.1:12004", "127.0.0.1:11004", Suffrage.NONVOTER)


class ForwardingTestCase(PeersTestCase):
    """A server ``n1`` with a link to the leader ``n2``."""

    def setUp(self) -> None:
        super().setUp()
        self.leader, self.factory = self.serve("n2", 12002)
        self.peer_links = self.links(*servers(n1=12001, n2=12002))
        self.logged()

    def ask(
        self, request: LeaderRequest = WRITE, seconds: float = 10.0, to: str = "n2"
    ) -> Deferred[Any]:
        outcome = self.peer_links.ask(to, request, seconds)
        self.network.settle()
        return outcome

    def call(self, request: Any) -> Deferred[Any]:
        response = self.peer_links.call(Call("n2", request))
        self.network.settle()
        return response

    def answer(self, number: int, outcome: Any) -> None:
        """Make the leader finish the request with this number."""
        self.leader.serving[number].callback(outcome)
        self.network.settle()


class OutcomeTests(ForwardingTestCase):
    @pytest.mark.medium
    def test_every_kind_of_request_and_its_outcome_arrive_unchanged(self) -> None:
        for request, outcome in (
            (WRITE, Applied(8, {"index": 8, "was": "ñ"})),
            (ClientRequest(b"x" * (8 << 20)), Applied(9, "y" * (8 << 20))),
            (ReadIndex(ReadConfirmation.MAJORITY), 8),
            (AddServer(NEWCOMER), 9),
            (RemoveServer("n4"), 10),
            (TransferLeadership("n3"), 4),
        ):
            self.leader.decide = lambda _, outcome=outcome: succeed(outcome)
            assert self.successResultOf(self.ask(request)) == outcome
            assert self.leader.asked.pop() == request
        assert self.logged() == []

    def test_leaders_refusal_is_passed_on_and_the_link_stays_open(self) -> None:
        elsewhere = Server("n3", "127.0.0.1:12003", "127.0.0.1:11003")
        for error in (NotLeader(elsewhere), errors.Overloaded("too much waits")):
            self.leader.decide = lambda _, error=error: fail(error)
            failure = self.failureResultOf(self.ask(), type(error))
            assert str(failure.value) == str(error)
            assert getattr(failure.value, "leader", elsewhere) == elsewhere
        assert len(self.network.connections) == 1
        assert self.logged() == []

    def test_cause_of_an_overload_does_not_depend_on_its_message(self) -> None:
        for cause in Cause:
            error = errors.Overloaded("too many words", cause)
            self.leader.decide = lambda _, error=error: fail(error)
            assert self.failureResultOf(self.ask()).value.cause is cause

    def test_unexpected_error_is_logged_on_the_leader_and_hidden_from_the_caller(
        self,
    ) -> None:
        for result, kinds in (
            (lambda _: fail(ZeroDivisionError("oops")), [ZeroDivisionError]),
            (lambda _: succeed(Applied(1, object())), [TypeError, BadLocalReturn]),
        ):
            self.leader.decide = result
            self.failureResultOf(self.ask(), NotConnected)
            assert len(self.flushLoggedErrors(*kinds)) == 1
            self.events.clear()
            self.network.advance(1.1)

    def test_malformed_outcome_closes_the_link_and_logs_one_line(self) -> None:
        for box in (
            {amp.ANSWER: b"2"},
            {amp.ANSWER: b"2", b"index": b"-1", b"result": b"null"},
            {amp.ANSWER: b"2", b"index": b"1", b"result": b"{"},
            {amp.ANSWER: b"2", b"index": b"1", b"result": b"[" * 60_000},
            {amp.ANSWER: b"2", b"index": b"1", b"result": b"", b"result.1": b"x"},
            {
                amp.ERROR: b"2",
                amp.ERROR_CODE: b"NOT_LEADER",
                amp.ERROR_DESCRIPTION: b"n3",
            },
            {amp.ERROR: b"2", amp.ERROR_CODE: b"KING", amp.ERROR_DESCRIPTION: b""},
        ):
            outcome = self.ask()
            self.connection.protocol.transport.write(amp.AmpBox(box).serialize())
            self.network.settle()
            failure = self.failureResultOf(outcome, NotConnected)
            assert "sent an invalid response" in str(failure.value)
            [line] = self.logged()
            assert len(line) < 400
            self.network.advance(1.1)
            assert self.peer_links.is_linked("n2")
            self.logged()


class LeaderUnreachableTests(ForwardingTestCase):
    """A request that was never sent says so, and can safely be retried elsewhere."""

    def test_request_fails_immediately_without_an_open_link(self) -> None:
        assert not self.peer_links.is_linked("n1")
        assert not self.peer_links.is_linked("n3")
        assert self.peer_links.is_linked("n2")
        for name in ("n1", "n3"):
            self.failureResultOf(self.ask(to=name), errors.LeaderUnreachable)
        self.reset(self.connection)
        assert not self.peer_links.is_linked("n2")
        self.failureResultOf(
            self.peer_links.ask("n2", WRITE, 10), errors.LeaderUnreachable
        )
        self.network.advance(0.1)
        assert self.peer_links.is_linked("n2")
        assert self.leader.asked == []

    @pytest.mark.medium
    def test_request_that_cannot_be_encoded_fails_before_it_is_sent(self) -> None:
        """Other requests are not affected."""
        for request in (
            ClientRequest(bytes(MAX_COMMAND + 1)),
            AddServer(Server("a/b", "a:1")),
            AddServer(Server("n4", "nowhere")),
            RemoveServer(""),
            TransferLeadership("n1\n"),
        ):
            self.failureResultOf(self.ask(request), ValueError)
        assert self.leader.asked == []
        outcome = self.ask(ClientRequest(bytes(MAX_COMMAND)))
        self.answer(0, Applied(1, None))
        assert self.successResultOf(outcome) == Applied(1, None)
        assert self.logged() == []


class WaitingTests(ForwardingTestCase):
    """Timeouts, cancellation and late responses."""

    def test_timeout_fails_only_that_request_and_drops_its_late_response(self) -> None:
        late, other = self.ask(seconds=5), self.ask(seconds=60)
        self.network.advance(4.9)
        self.assertNoResult(late)
        self.network.advance(0.2)
        failure = self.failureResultOf(late, TimeoutError)
        assert "did not respond within 5.0 s" in str(failure.value)
        self.leader.serving[0].errback(errors.LeadershipLost("it stepped down"))
        self.answer(1, Applied(2, None))
        assert self.successResultOf(other) == Applied(2, None)
        assert len(self.network.connections) == 1
        assert self.logged() == []

    def test_response_to_a_cancelled_request_is_dropped(self) -> None:
        before = len(self.timers)
        outcome = self.ask()
        outcome.cancel()
        self.failureResultOf(outcome, CancelledError)
        assert len(self.timers) == before
        self.answer(0, Applied(1, None))
        assert self.logged() == []

    def test_lost_connection_makes_all_pending_outcomes_unknown(self) -> None:
        """No request is sent twice (fluree 1839)."""
        outcomes = [self.ask(), self.ask()]
        del self.network.sites[N2]
        self.reset(self.connection)
        for outcome in outcomes:
            self.failureResultOf(outcome, NotConnected)
        assert len(self.timers) == 1, "only the reconnect timer is left"
        self.network.sites[N2] = self.factory
        self.network.advance(2)
        assert self.peer_links.is_linked("n2")
        assert self.leader.asked == [WRITE, WRITE]
        for serving in self.leader.serving:
            serving.errback(errors.LeadershipLost("late"))
        assert len(self.logged()) == 2


class LimitTests(ForwardingTestCase):
    """Limits on unanswered requests."""

    def queued(self, request: LeaderRequest = WRITE):
        """Make a request, and check that it waits without being sent."""
        asked = len(self.leader.asked)
        self.assertNoResult(outcome := self.ask(request))
        assert len(self.leader.asked) == asked, "it was sent all the same"
        return outcome

    def fill_window(self):
        return self.ask(ClientRequest(bytes(MAX_FORWARDED_BYTES + 1)))

    @pytest.mark.medium
    def test_number_of_unanswered_requests_is_limited(self) -> None:
        """At 1,000 unanswered requests, no more are sent until one is answered."""
        outcomes = [self.peer_links.ask("n2", WRITE, 60) for _ in range(MAX_FORWARDED)]
        self.network.settle()
        assert len(self.leader.asked) == MAX_FORWARDED
        waiting = self.queued()
        self.answer(500, Applied(1, None))
        self.successResultOf(outcomes[500])
        self.queued()
        self.answer(MAX_FORWARDED, Applied(2, None))
        assert self.successResultOf(waiting).index == 2

    def test_large_writes_wait_in_order_and_reads_pass_them(self) -> None:
        # The boxes around them count, too.
        large = ClientRequest(bytes(MAX_FORWARDED_BYTES // 2 - 2000))
        read = ReadIndex(ReadConfirmation.MAJORITY)
        self.ask(large)
        self.ask(large)
        self.queued(large)
        self.queued(WRITE)
        self.ask(read)
        self.answer(0, Applied(1, None))
        assert self.leader.asked == [large, large, read, large, WRITE]

    def test_queue_is_limited_like_a_leaders_pending_writes(self) -> None:
        self.fill_window()
        megabyte = ClientRequest(bytes(1 << 20))
        room = (DEFAULT_TUNING.pending_bytes - MAX_FORWARDED_BYTES) >> 20
        waiting = [self.queued(megabyte) for _ in range(room - 1)]
        self.failureResultOf(self.ask(megabyte), errors.Overloaded)
        waiting[0].addErrback(lambda _: None).cancel()
        self.queued(megabyte)

    def test_request_that_timed_out_in_the_queue_is_never_sent(self) -> None:
        self.fill_window()
        late = self.peer_links.ask("n2", WRITE, 1)
        self.network.advance(1.1)
        self.failureResultOf(late)
        self.answer(0, Applied(1, None))
        assert len(self.leader.asked) == 1
        assert not any(self.peer_links.unanswered_bytes().values())

    def test_only_a_sent_request_has_an_unknown_outcome_if_the_link_ends(self) -> None:
        sent, unsent = self.fill_window(), self.queued()
        self.peer_links.stopService()
        self.failureResultOf(sent, NotConnected)
        self.failureResultOf(unsent, errors.LeaderUnreachable)

    @pytest.mark.medium
    def test_timed_out_requests_still_count_towards_the_forwarding_limit(self) -> None:
        """Otherwise clients that keep retrying would fill the leader's memory."""
        for _ in range(MAX_FORWARDED):
            self.peer_links.ask("n2", WRITE, 1).addErrback(lambda _: None)
        self.network.advance(1.1)
        self.queued()
        for number in range(MAX_FORWARDED):
            self.leader.serving[number].callback(Applied(1, None))
        self.network.settle()
        assert len(self.leader.asked) == MAX_FORWARDED + 1
        assert self.logged() == []


class RaftTrafficTests(ForwardingTestCase):
    @pytest.mark.medium
    def test_raft_rpcs_succeed_while_forwarded_writes_are_at_their_limit(self) -> None:
        for size in (MAX_FORWARDED_BYTES // MAX_FORWARDED, MAX_COMMAND):
            request = ClientRequest(bytes(size))
            for _ in range(MAX_FORWARDED_BYTES // size + 1):
                self.peer_links.ask("n2", request, 60)
            self.network.settle()
            for message in (vote(), append(), install()):
                self.successResultOf(self.call(message))
                assert self.leader.requests.pop() == message
            for serving in self.leader.serving:
                if not serving.called:
                    serving.callback(Applied(1, None))
                    self.network.settle()
        assert self.network.connections == self.network.open_connections

    def test_rpc_queued_after_a_large_request_gets_a_longer_timeout(self) -> None:
        self.leader.hold = True
        for seconds, longer in ((60, 4.0), (1, 0.0)):
            large = ClientRequest(bytes(4 * ANSWER_RATE))
            self.ask(large, seconds=seconds).addErrback(str)
            self.network.advance(0.0 if longer else 1.1)
            response = self.call(vote())
            self.network.advance(ANSWER_SECONDS + longer - 0.1)
            self.assertNoResult(response)
            self.network.advance(0.2)
            self.failureResultOf(response, NotConnected)
            self.network.advance(1.1)
