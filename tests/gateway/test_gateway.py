"""How the gateway handles requests. For refusals, see tests/web/test_refusals.py."""

import pytest
from attrs import evolve
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.causes import Cause
from hraftd.common.retry import RETRY_SECONDS
from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.errors import LeadershipLost, LeaderUnreachable, Overloaded, Stopped
from hraftd.interfaces import Applied, ClientRequest
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.gateway import (
    _GARBAGE_SECONDS,
    _USERS_RETRIES,
    ELECTION_SECONDS,
    Gateway,
    compact_log,
)
from hraftd.node.gateway.reads import Consistency, ReadLevel
from hraftd.node.gateway.writes.outcomes import Written
from hraftd.node.kv.codec import decode_command, encode_command
from hraftd.node.kv.codec.authors import authors_of
from hraftd.node.kv.commands import (
    BackupChunk,
    Delete,
    Get,
    Idempotent,
    KeepHistory,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.records import Versioned
from hraftd.node.kv.results import TransactionResult
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.configuration import Server, Suffrage
from hraftd.raft.errors import NotLeader
from hraftd.server.identity.other_clusters import CLAIM_SECONDS
from hraftd.server.requests.refusals import Refusal
from tests.server.groups import cluster
from tests.tools.servers import ServerGroup, member
from tests.tools.sites import build_gateway
from tests.tools.timers import assert_quiet
from tests.web import LEADER, OTHER, OneNode, ScriptedServer

SET = Set((("foo", "bar"),))


#: A gateway's default timeout for writes, in seconds.
WRITE_TIMEOUT = 10


class Scripted(SynchronousTestCase):
    """Base class for tests against a server with scripted responses."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.server = ScriptedServer()
        self.gateway = self.new_gateway()

    def new_gateway(self, **options: object) -> Gateway:
        return build_gateway(self.server, KeyValueStore(), self.clock, **options)

    def refusal(self, pending: Deferred) -> Refusal:
        return self.failureResultOf(pending, Refusal).value


class WriteTests(Scripted):
    """Writes, and the responses that a Raft server can give to them."""

    def test_write_is_proposed_unchanged_and_returns_its_index(self) -> None:
        self.server.outcome = Applied(42, None)
        written = self.gateway.write(SET)
        assert self.successResultOf(written) == Written(42, None)
        [(command, _)] = self.server.proposed
        assert decode_command(command) == SET
        assert_quiet(self.clock)

    def test_retry_returns_the_result_and_index_of_the_original_write(self) -> None:
        command = Idempotent("t", Transaction((), (Get("k"),)))
        self.server.outcome = Applied(
            42, {"first": 7, "result": {"succeeded": True, "results": [["v", 3]]}}
        )
        outcome = self.successResultOf(self.gateway.write(command))
        assert outcome == Written(7, TransactionResult(True, (Versioned("v", 3),)))
        [(encoded, _)] = self.server.proposed
        assert decode_command(encoded) == command

    def test_refused_write_is_repeated_only_for_missing_authors_or_new_users(
        self,
    ) -> None:
        for error, attempts in (
            (Overloaded("too many wait"), 1),
            (Overloaded("it is unsigned", Cause.AUTHORS_MISSING), 2),
            (Overloaded("users changed", Cause.USERS_OUTDATED), 1 + _USERS_RETRIES),
        ):
            self.server.proposed.clear()
            self.server.outcome = error
            written = self.gateway.write(SET)
            self.clock.pump([RETRY_SECONDS] * _USERS_RETRIES)
            self.refusal(written)
            assert len(self.server.proposed) == attempts

    def test_write_under_a_kept_prefix_is_signed_at_once(self) -> None:
        self.gateway.store.apply(1, encode_command(KeepHistory("foo", True, 0)))
        self.gateway.write(SET)
        [(command, _)] = self.server.proposed
        assert authors_of(command)

    def test_write_timeout_is_configurable(self) -> None:
        outcome = self.new_gateway(write_timeout=1.5).write(SET)
        self.clock.advance(1.5)
        assert "1.5 seconds" in self.refusal(outcome).message


class ForwardTests(Scripted):
    """Requests that a follower forwards to the leader."""

    def setUp(self) -> None:
        super().setUp()
        self.gateway = self.new_gateway(on_follower=OnFollower.FORWARD)
        self.server.outcome = NotLeader(LEADER)

    def test_write_is_forwarded_unchanged_with_its_remaining_timeout(self) -> None:
        self.server.leaders_outcome = Applied(42, False, index_offset=0)
        outcome = self.successResultOf(self.gateway.write(SET))
        assert outcome == Written(42, False)
        [(_, (request, seconds), _)] = self.server.asked
        assert request == ClientRequest(encode_command(SET))
        assert seconds == 10
        assert_quiet(self.clock)

    def test_response_without_an_index_offset_has_the_clients_index(self) -> None:
        self.server.leaders_outcome = Applied(42, None)
        assert self.successResultOf(self.gateway.write(SET)) == Written(42, None)

    def test_write_is_forwarded_only_if_this_server_is_not_the_leader(self) -> None:
        """After another error, it may be in the log already."""
        for error in LeadershipLost(), Overloaded(), Stopped():
            self.server.outcome = error
            self.refusal(self.gateway.write(SET))
        assert self.server.asked == []

    def test_error_keeps_its_traceback_unless_it_becomes_a_refusal(self) -> None:
        for kind in Overloaded, ZeroDivisionError:
            with pytest.raises(kind) as raised:
                raise kind
            self.server.outcome = raised.value
            is_refused = self.failureResultOf(self.gateway.write(SET)).check(Refusal)
            assert (raised.value.__traceback__ is None) == bool(is_refused)

    def test_write_with_many_keys_yields_to_the_reactor(self) -> None:
        command = Idempotent(
            "t", Set(tuple((str(n), "") for n in range(DEFAULT_TUNING.many_parts + 1)))
        )
        self.server.leaders_outcome = Applied(42, None, index_offset=0)
        written = self.gateway.write(command)
        steps = 0
        while not self.server.asked and steps < 99:
            self.clock.advance(_GARBAGE_SECONDS)
            steps += 1
        assert steps > 1
        self.assertNoResult(written)
        self.clock.advance(_GARBAGE_SECONDS)
        assert self.successResultOf(written) == Written(42, None)
        [(_, (request, _), _)] = self.server.asked
        assert request == ClientRequest(encode_command(command))

    @pytest.mark.medium
    def test_data_replaced_by_a_huge_write_is_freed_incrementally(self) -> None:
        store = KeyValueStore()
        build_gateway(self.server, store, self.clock)
        pairs = tuple(
            (str(number), "") for number in range(5 * DEFAULT_TUNING.many_keys)
        )
        for index in (1, 2):
            run_to_completion(store.apply_in_steps(index, encode_command(Set(pairs))))
        assert store.get("0") == Versioned("", 2)
        store.on_garbage()
        assert len(self.clock.getDelayedCalls()) == 1
        steps = 0
        while self.clock.getDelayedCalls():
            self.clock.advance(_GARBAGE_SECONDS)
            steps += 1
        assert steps > 2
        assert not store.free_garbage()

    def test_backup_chunk_is_forwarded_with_a_placeholder_timestamp(
        self,
    ) -> None:
        """A 0.1.0 leader only fills in a timestamp; it does not add the field."""
        self.server.leaders_outcome = Applied(42, {"keys": 1}, index_offset=0)
        piece = BackupChunk("r", 0, b"piece")
        for command in (piece, Timestamped(0, piece)):
            self.successResultOf(self.gateway.write(command))
            _, (request, _), _ = self.server.asked[-1]
            assert request == ClientRequest(encode_command(Timestamped(0, piece)))

    def test_forwarded_write_succeeds_if_the_follower_stops_before_applying_it(
        self,
    ) -> None:
        self.server.leaders_outcome = Applied(42, False, index_offset=0)
        for error in (Stopped("this server is stopping"), Overloaded("too many wait")):
            seen = Deferred()
            self.server.until_applied = {42: seen}.__getitem__
            outcome = self.gateway.write(SET)
            self.assertNoResult(outcome)
            seen.errback(error)
            assert self.successResultOf(outcome) == Written(42, False)

    def test_time_spent_waiting_for_a_leadership_transfer_counts_toward_the_timeout(
        self,
    ) -> None:
        self.server.outcome = None
        outcome = self.gateway.write(SET)
        self.clock.advance(4)
        [(_, here)] = self.server.proposed
        here.errback(NotLeader(LEADER))
        [(_, (_, seconds), _)] = self.server.asked
        assert seconds == 6
        self.clock.advance(6)
        assert self.refusal(outcome).is_unknown

    def test_forwarded_write_is_retried_during_an_election(self) -> None:
        """A retry is safe because no leader has accepted the write."""
        for outcome in (
            NotLeader(OTHER),
            NotLeader(None),
            LeaderUnreachable("no link"),
            Stopped("the leader stops"),
        ):
            self.server.leaders_outcome = outcome
            pending = self.gateway.write(SET)
            self.clock.pump([0.05] * 30)
            self.assertNoResult(pending)
            self.server.leaders_outcome = Applied(42, None, index_offset=0)
            self.clock.advance(0.05)
            assert self.successResultOf(pending) == Written(42, None)
            assert_quiet(self.clock)

    def test_write_is_not_resent_if_the_leader_may_have_received_it(self) -> None:
        """A leader that received the write but did not respond may have applied it."""
        self.server.leaders_outcome = ConnectionError("the link broke")
        pending = self.gateway.write(SET)
        self.clock.pump([0.05] * 41)
        assert self.refusal(pending).is_unknown
        assert len(self.server.asked) == 1

    def test_retries_end_after_two_seconds_without_a_leader(self) -> None:
        """The client is told that the write had no effect."""
        self.server.leaders_outcome = LeaderUnreachable("no link")
        pending = self.gateway.write(SET)
        self.clock.pump([0.05] * 41)
        assert self.refusal(pending).status == 503
        assert_quiet(self.clock)

    def test_write_that_a_former_leader_declines_late_is_retried(self) -> None:
        self.server.leaders_outcome = LeaderUnreachable("no link")
        pending = self.gateway.write(SET)
        self.server.leaders_outcome = None
        self.clock.pump([0.05, ELECTION_SECONDS + 1])
        self.server.leaders_outcome = Applied(42, None, index_offset=0)
        self.server.asked[-1][-1].errback(NotLeader(OTHER))
        self.clock.advance(0.05)
        assert self.successResultOf(pending) == Written(42, None)

    def test_forwarded_request_is_never_refused_as_misdirected(self) -> None:
        self.server.leaders_outcome = NotLeader(OTHER)
        pending = [self.gateway.write(SET), self.gateway.changes.remove("x")]
        # Retries are 0.05 s apart, and end after ELECTION_SECONDS, which is 40 of them.
        self.clock.pump([0.05] * 41)
        assert [self.refusal(each).status for each in pending] == [503, 503]

    def test_remaining_timeout_is_never_negative(self) -> None:
        """After a stall, the retry is due before the timeout, and both are late."""
        self.server.leaders_outcome = LeaderUnreachable("no link")
        pending = self.gateway.write(SET)
        self.clock.advance(WRITE_TIMEOUT + 1)
        self.refusal(pending)
        assert [seconds for _, (_, seconds), _ in self.server.asked] == [
            WRITE_TIMEOUT,
            0,
        ]

    def test_follower_that_becomes_leader_serves_the_write_itself(self) -> None:
        self.server.leaders_outcome = LeaderUnreachable("no leader")
        pending = self.gateway.write(SET)
        self.server.outcome = Applied(42, None)
        self.clock.advance(0.05)
        assert self.successResultOf(pending) == Written(42, None)
        assert len(self.server.asked) == 1

    def test_cancelling_between_attempts_stops_the_retries(self) -> None:
        self.server.leaders_outcome = LeaderUnreachable("no link")
        pending = self.gateway.write(SET)
        pending.cancel()
        self.failureResultOf(pending, CancelledError)
        assert_quiet(self.clock)
        assert len(self.server.asked) == 1

    def test_cancelling_a_write_stops_the_wait_for_the_leader(self) -> None:
        outcome = self.gateway.write(SET)
        outcome.cancel()
        self.failureResultOf(outcome, CancelledError)
        [(_, _, asked)] = self.server.asked
        assert asked.called
        assert_quiet(self.clock)

    def test_drain_waits_for_forwarded_writes_and_stops_forwarding_new_ones(
        self,
    ) -> None:
        written = self.gateway.write(SET)
        drained = self.gateway.drain(1.0)
        self.assertNoResult(drained)
        assert self.refusal(self.gateway.write(SET)).status == 503
        [(_, _, asked)] = self.server.asked
        asked.callback(Applied(7, None))
        assert self.successResultOf(written) == Written(7, None)
        self.successResultOf(drained)
        assert_quiet(self.clock)

    def test_shutdown_stops_retrying_writes_that_have_not_reached_a_leader(
        self,
    ) -> None:
        self.server.leaders_outcome = LeaderUnreachable("no link")
        pending = self.gateway.write(SET)
        self.successResultOf(self.gateway.drain(1.0))
        self.clock.advance(0.05)
        assert self.refusal(pending).status == 503
        assert_quiet(self.clock)


class ReadTests(Scripted):
    """Reads that this node cannot serve without the leader."""

    LINEARIZABLE = Consistency(ReadLevel.LINEARIZABLE)

    def test_read_is_retried_after_any_failure(self) -> None:
        """Retrying a read is always safe, because it changes nothing."""
        for failure in (
            NotLeader(None),
            LeaderUnreachable("no link"),
            LeadershipLost("deposed"),
            Stopped("the leader stops"),
            ConnectionError("the link broke"),
        ):
            self.server.outcome = failure
            pending = self.gateway.read("foo", self.LINEARIZABLE)
            self.clock.pump([0.05] * 30)
            self.assertNoResult(pending)
            self.server.outcome = True
            self.clock.advance(0.05)
            assert self.successResultOf(pending) is None
            assert_quiet(self.clock)


class LateFailureTests(Scripted):
    """A server whose Deferred fails with its own error when it is cancelled."""

    def test_write_that_fails_after_timing_out_logs_the_error(self) -> None:
        outcome = self.gateway.write(SET)
        [(_, answer)] = self.server.proposed
        answer._canceller = lambda deferred: deferred.errback(RuntimeError("late"))
        self.clock.advance(10)
        assert self.refusal(outcome).is_unknown
        [_] = self.flushLoggedErrors(RuntimeError)


class RealServerTests(SynchronousTestCase):
    """Tests against a real single-node cluster."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.node = OneNode(self.clock)
        self.gateway = self.node.gateway

    def do(self, outcome: object) -> object:
        """Let the server run, and return the result of the request."""
        self.clock.pump([0.0, 0.025])
        return self.successResultOf(outcome)

    def test_snapshot_covers_all_applied_entries_and_taking_it_again_is_a_no_op(
        self,
    ) -> None:
        applied = self.do(self.gateway.write(SET))
        taken = self.do(self.gateway.take_snapshot())
        assert taken.last_index >= applied.index
        assert self.do(self.gateway.take_snapshot()) == taken
        assert self.node.server.status().snapshot_index == taken.last_index


class ClusterTests(SynchronousTestCase):
    """Tests against three real servers: a leader and two followers."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.leader = self.group.first("a")
        for server_id in "bc":
            self.group.join(server_id)

    def new_gateway(self, server_id: str, **options: object) -> Gateway:
        return build_gateway(
            self.group.servers[server_id],
            self.group.stores[server_id],
            self.group.clock,
            **options,
        )

    def outcome(self, pending: Deferred) -> object:
        self.group.until(lambda: bool(pending.called))
        return self.successResultOf(pending)

    def status(self, pending: Deferred) -> int:
        self.group.until(lambda: bool(pending.called))
        return self.failureResultOf(pending, Refusal).value.status

    def test_forwarded_write_is_readable_on_the_follower_at_every_level(self) -> None:
        new_gateway = self.new_gateway("b", on_follower=OnFollower.FORWARD)
        applied = self.outcome(new_gateway.write(SET))
        assert isinstance(applied, Written)
        read = self.outcome(
            new_gateway.read("foo", Consistency(ReadLevel.LINEARIZABLE))
        )
        assert read.index == applied.index
        for level in ReadLevel:
            read = self.outcome(new_gateway.read("foo", Consistency(level)))
            assert read.value == "bar"
        deleted = self.outcome(new_gateway.write(Delete("foo")))
        assert deleted.result is True
        assert self.status(self.new_gateway("b").write(SET)) == 421

    def test_membership_can_be_changed_through_a_follower(self) -> None:
        new_gateway = self.new_gateway("b", on_follower=OnFollower.FORWARD)
        newcomer = self.group.start("d")
        reader = evolve(member("d"), suffrage=Suffrage.NONVOTER)
        assert self.outcome(new_gateway.changes.join(reader)) > 0
        self.group.until(lambda: newcomer.status().role == "nonvoter")
        assert self.status(new_gateway.changes.transfer("d")) == 409
        assert self.outcome(new_gateway.changes.join(member("d"))) > 0
        assert self.leader.status().configuration.is_voter("d")
        ghost = Server("e", "e:1")
        assert self.status(new_gateway.changes.join(ghost)) == 503
        assert self.status(new_gateway.changes.join(Server("e", "c:12000"))) == 409
        # Joining with the ID of the leader or of this node changes no address.
        for server_id in "ab":
            assert (
                self.status(new_gateway.changes.join(Server(server_id, "nowhere:1")))
                == 409
            )
            assert self.leader.status().configuration.get(server_id) == member(
                server_id
            )
        assert self.outcome(new_gateway.changes.remove("d")) > 0
        assert self.status(new_gateway.changes.remove("d")) == 404
        assert self.status(new_gateway.changes.transfer("d")) == 404

    def test_write_during_a_leader_change_waits_and_is_applied_once(self) -> None:
        new_gateway = self.new_gateway("b", on_follower=OnFollower.FORWARD)
        self.group.cut("a")
        pending = new_gateway.write(SET)
        read = new_gateway.read("foo", Consistency(ReadLevel.LINEARIZABLE))
        before = self.group.servers["b"].status().last_log_index
        assert isinstance(self.outcome(pending), Written)
        self.outcome(read)
        # The new leader's own entry, the write, and nothing else.
        self.group.ticks(20)
        assert self.group.servers["b"].status().last_log_index == before + 2


def test_compaction_covers_what_was_applied_even_if_a_snapshot_had_begun() -> None:
    group = cluster("a")
    server, disk = group.leader(), group.disk("a")
    disk.hold("snapshot")
    group.settled(server.take_snapshot())
    index = group.settled(server.propose(encode_command(SET))).result.index
    compact_log(server)
    disk.release()
    group.until(lambda: server.status().snapshot_index == index)
    assert server.status().first_log_index > index


def test_readers_see_a_ttl_run_down_between_entries() -> None:
    group = cluster("a")
    store = group.stores["a"]
    gateway = build_gateway(group.leader(), store, group.clock)
    group.settled(gateway.write(Set((("k", "v"),), 60_000)))
    before = store.estimate_clock()
    group.clock.advance(0.2)
    assert store.estimate_clock() - before == pytest.approx(200, abs=5)


def test_request_to_join_ends_the_claim_of_a_silent_cluster() -> None:
    group = cluster("a")
    server = group.leader()
    gateway = build_gateway(server, group.stores["a"], group.clock)
    server.health.record_foreign_peer("other")
    group.clock.advance(CLAIM_SECONDS + 1)
    assert server.health.claim
    gateway.changes.join(member("b")).addErrback(lambda it: it.trap(Refusal))
    assert not server.health.claim
