"""What becomes of a client's request. Each refusal is in tests/web/test_refusals.py."""

from __future__ import annotations

from attrs import evolve
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.errors import LeadershipLost, LeaderUnreachable, Overloaded, Stopped
from hraftd.gateway.client_requests import GAP_SECONDS, MANY_PARTS, Gateway
from hraftd.gateway.forwarding import OnFollower
from hraftd.gateway.reads import Consistency, ReadLevel
from hraftd.interfaces import Applied, ClientRequest
from hraftd.kv.codec import all_at_once, decode_command, encode_command
from hraftd.kv.commands import (
    BackupPiece,
    Delete,
    Get,
    Idempotent,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.kv.records import MANY_KEYS, Versioned
from hraftd.kv.results import TransactionResult
from hraftd.kv.store import KeyValueStore
from hraftd.raft.configuration import Server, Suffrage
from hraftd.raft.errors import NotLeader
from hraftd.server.refusals import Refusal
from tests.servers import Group, member
from tests.timers import assert_quiet
from tests.web import LEADER, OTHER, OneNode, ScriptedServer

SET = Set((("foo", "bar"),))


class Scripted(SynchronousTestCase):
    """Against a server whose answers the test decides."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.server = ScriptedServer()
        self.requests = self.door()

    def door(self, **options: object) -> Gateway:
        return Gateway(self.server, KeyValueStore(), self.clock, **options)

    def refusal(self, pending: Deferred) -> Refusal:
        return self.failureResultOf(pending, Refusal).value


class WriteTests(Scripted):
    """Writes, and all that a Raft server may say to them."""

    def test_applied(self) -> None:
        """A write that is applied says at which index, and arrives as it was."""
        self.server.outcome = Applied(42, None)
        written = self.requests.write(SET)
        assert self.successResultOf(written) == Applied(42, None)
        [(command, _)] = self.server.proposed
        assert decode_command(command) == SET
        assert_quiet(self.clock)

    def test_result_of_a_retry(self) -> None:
        """What an earlier entry has done is told with the index of that entry."""
        command = Idempotent("t", Transaction((), (Get("k"),)))
        self.server.outcome = Applied(
            42, {"first": 7, "result": {"succeeded": True, "results": [["v", 3]]}}
        )
        outcome = self.successResultOf(self.requests.write(command))
        assert outcome == Applied(7, TransactionResult(True, (Versioned("v", 3),)))
        [(encoded, _)] = self.server.proposed
        assert decode_command(encoded) == command

    def test_timeout_is_an_option(self) -> None:
        """The time a write gets can be set."""
        outcome = self.door(write_timeout=1.5).write(SET)
        self.clock.advance(1.5)
        assert "1.5 seconds" in self.refusal(outcome).sentence


class ForwardTests(Scripted):
    """What a follower passes on to the leader, and what becomes of it."""

    def setUp(self) -> None:
        super().setUp()
        self.requests = self.door(on_follower=OnFollower.FORWARD)
        self.server.outcome = NotLeader(LEADER)

    def test_passed_on(self) -> None:
        """The leader gets the command as it was, and as much time as is left for it."""
        self.server.leaders_outcome = Applied(42, False)
        outcome = self.successResultOf(self.requests.write(SET))
        assert outcome == Applied(42, False)
        [(_, (request, seconds), _)] = self.server.asked
        assert request == ClientRequest(encode_command(SET))
        assert seconds == 10
        assert_quiet(self.clock)

    def test_many_keys(self) -> None:
        """A write of many keys lets the reactor do something else in between."""
        command = Idempotent(
            "t", Set(tuple((str(n), "") for n in range(MANY_PARTS + 1)))
        )
        self.server.leaders_outcome = Applied(42, None)
        written = self.requests.write(command)
        steps = 0
        while not self.server.asked and steps < 99:
            self.clock.advance(GAP_SECONDS)
            steps += 1
        assert steps > 1
        self.assertNoResult(written)
        self.clock.advance(GAP_SECONDS)
        assert self.successResultOf(written) == Applied(42, None)
        [(_, (request, _), _)] = self.server.asked
        assert request == ClientRequest(encode_command(command))

    def test_work_for_later(self) -> None:
        """What a write of very many keys has replaced is freed bit by bit."""
        store = KeyValueStore()
        Gateway(self.server, store, self.clock)
        pairs = tuple((str(number), "") for number in range(5 * MANY_KEYS))
        for index in (1, 2):
            all_at_once(store.apply_in_steps(index, encode_command(Set(pairs))))
        assert store.get("0") == Versioned("", 2)
        steps = 0
        while self.clock.getDelayedCalls():
            self.clock.advance(GAP_SECONDS)
            steps += 1
        assert steps > 2
        assert not store.free_garbage()

    def test_room_for_the_time(self) -> None:
        """A leader of 0.1.0 only fills in the time, so there has to be room for it."""
        self.server.leaders_outcome = Applied(42, {"keys": 1})
        piece = BackupPiece("r", 0, b"piece")
        for command in (piece, Timestamped(0, piece)):
            self.successResultOf(self.requests.write(command))
            _, (request, _), _ = self.server.asked[-1]
            assert request == ClientRequest(encode_command(Timestamped(0, piece)))

    def test_done_there_but_never_seen_here(self) -> None:
        """What the leader has done has happened, also if this node stops early."""
        self.server.leaders_outcome = Applied(42, False)
        for error in (Stopped("this server is stopping"), Overloaded("too many wait")):
            seen = Deferred()
            self.server.until_applied = {42: seen}.__getitem__
            outcome = self.requests.write(SET)
            self.assertNoResult(outcome)
            seen.errback(error)
            assert self.successResultOf(outcome) == Applied(42, False)

    def test_what_waited_here_has_less_time_there(self) -> None:
        """A write that waited for a transfer has less time at the next leader."""
        self.server.outcome = None
        outcome = self.requests.write(SET)
        self.clock.advance(4)
        [(_, here)] = self.server.proposed
        here.errback(NotLeader(LEADER))
        [(_, (_, seconds), _)] = self.server.asked
        assert seconds == 6
        self.clock.advance(6)
        assert self.refusal(outcome).is_unknown

    def test_insists(self) -> None:
        """What nobody has taken in is tried again while another leader is elected."""
        for outcome in (
            NotLeader(OTHER),
            NotLeader(None),
            LeaderUnreachable("no link"),
            Stopped("the leader stops"),
        ):
            self.server.leaders_outcome = outcome
            pending = self.requests.write(SET)
            self.clock.pump([0.05] * 30)
            self.assertNoResult(pending)
            self.server.leaders_outcome = Applied(42, None)
            self.clock.advance(0.05)
            assert self.successResultOf(pending) == Applied(42, None)
            assert_quiet(self.clock)

    def test_never_sent_twice(self) -> None:
        """A leader that has received a write and is silent may have carried it out."""
        self.server.leaders_outcome = ConnectionError("the link broke")
        pending = self.requests.write(SET)
        self.clock.pump([0.05] * 41)
        assert self.refusal(pending).is_unknown
        assert len(self.server.asked) == 1

    def test_does_not_insist_for_ever(self) -> None:
        """After two seconds without a leader the client hears that nothing was done."""
        self.server.leaders_outcome = LeaderUnreachable("no link")
        pending = self.requests.write(SET)
        self.clock.pump([0.05] * 41)
        assert self.refusal(pending).code == 503
        assert_quiet(self.clock)

    def test_becomes_leader_meanwhile(self) -> None:
        """If this server is the next leader it serves the request itself."""
        self.server.leaders_outcome = LeaderUnreachable("no leader")
        pending = self.requests.write(SET)
        self.server.outcome = Applied(42, None)
        self.clock.advance(0.05)
        assert self.successResultOf(pending) == Applied(42, None)
        assert len(self.server.asked) == 1

    def test_client_goes_away_in_between(self) -> None:
        """Then nothing is tried again."""
        self.server.leaders_outcome = LeaderUnreachable("no link")
        pending = self.requests.write(SET)
        pending.cancel()
        self.failureResultOf(pending, CancelledError)
        assert_quiet(self.clock)
        assert len(self.server.asked) == 1

    def test_client_goes_away(self) -> None:
        """Then nobody waits for the leader any more."""
        outcome = self.requests.write(SET)
        outcome.cancel()
        self.failureResultOf(outcome, CancelledError)
        [(_, _, asked)] = self.server.asked
        assert asked.called
        assert_quiet(self.clock)

    def test_drain(self) -> None:
        """A node that stops waits for what it has forwarded, and forwards no more."""
        written = self.requests.write(SET)
        drained = self.requests.drain(1.0)
        self.assertNoResult(drained)
        assert self.refusal(self.requests.write(SET)).code == 503
        [(_, _, asked)] = self.server.asked
        asked.callback(Applied(7, None))
        assert self.successResultOf(written) == Applied(7, None)
        self.successResultOf(drained)
        assert_quiet(self.clock)

    def test_drain_ends_insisting(self) -> None:
        """What has not reached a leader yet is over at the next attempt."""
        self.server.leaders_outcome = LeaderUnreachable("no link")
        pending = self.requests.write(SET)
        self.successResultOf(self.requests.drain(1.0))
        self.clock.advance(0.05)
        assert self.refusal(pending).code == 503
        assert_quiet(self.clock)


class ReadTests(Scripted):
    """Reads that want more than this node can say alone."""

    LINEARIZABLE = Consistency(ReadLevel.LINEARIZABLE)

    def test_insists(self) -> None:
        """A read can be tried again whatever became of it: it changes nothing."""
        for failure in (
            NotLeader(None),
            LeaderUnreachable("no link"),
            LeadershipLost("deposed"),
            Stopped("the leader stops"),
            ConnectionError("the link broke"),
        ):
            self.server.outcome = failure
            pending = self.requests.read("foo", self.LINEARIZABLE)
            self.clock.pump([0.05] * 30)
            self.assertNoResult(pending)
            self.server.outcome = True
            self.clock.advance(0.05)
            assert self.successResultOf(pending) is None
            assert_quiet(self.clock)


class LateFailureTests(Scripted):
    """A server whose Deferred fails although it was cancelled."""

    def test_late_failure_is_logged(self) -> None:
        outcome = self.requests.write(SET)
        [(_, answer)] = self.server.proposed
        answer._canceller = lambda deferred: deferred.errback(RuntimeError("late"))
        self.clock.advance(10)
        assert self.refusal(outcome).is_unknown
        [_] = self.flushLoggedErrors(RuntimeError)


class RealServerTests(SynchronousTestCase):
    """Against a real cluster of one."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.node = OneNode(self.clock)
        self.requests = self.node.requests

    def do(self, outcome: object) -> object:
        """Give the server time, and return what came of it."""
        self.clock.pump([0.0, 0.025])
        return self.successResultOf(outcome)

    def test_snapshot(self) -> None:
        """A snapshot has all that was applied; a second one changes nothing."""
        applied = self.do(self.requests.write(SET))
        taken = self.do(self.requests.take_snapshot())
        assert taken.last_index >= applied.index
        assert self.do(self.requests.take_snapshot()) == taken
        assert self.node.server.status().snapshot_index == taken.last_index


class ClusterTests(SynchronousTestCase):
    """Against three real servers, two of which follow."""

    def setUp(self) -> None:
        self.group = Group()
        self.leader = self.group.first("a")
        for server_id in "bc":
            self.group.join(server_id)

    def door(self, server_id: str, **options: object) -> Gateway:
        return Gateway(
            self.group.servers[server_id],
            self.group.stores[server_id],
            self.group.clock,
            **options,
        )

    def outcome(self, pending: Deferred) -> object:
        self.group.until(lambda: bool(pending.called))
        return self.successResultOf(pending)

    def code(self, pending: Deferred) -> int:
        self.group.until(lambda: bool(pending.called))
        return self.failureResultOf(pending, Refusal).value.code

    def test_forward(self) -> None:
        """A write at a follower is passed on; every level reads it there afterwards."""
        door = self.door("b", on_follower=OnFollower.FORWARD)
        applied = self.outcome(door.write(SET))
        assert isinstance(applied, Applied)
        read = self.outcome(door.read("foo", Consistency(ReadLevel.LINEARIZABLE)))
        assert read.index == applied.index
        for level in ReadLevel:
            read = self.outcome(door.read("foo", Consistency(level)))
            assert read.value == "bar"
        deleted = self.outcome(door.write(Delete("foo")))
        assert deleted.result is True
        assert self.code(self.door("b").write(SET)) == 421

    def test_membership_through_a_follower(self) -> None:
        """Members come, move and go, at any node's door."""
        door = self.door("b", on_follower=OnFollower.FORWARD)
        newcomer = self.group.start("d")
        reader = evolve(member("d"), suffrage=Suffrage.NONVOTER)
        assert self.outcome(door.join(reader)) > 0
        self.group.until(lambda: newcomer.status().role == "nonvoter")
        assert self.code(door.transfer("d")) == 409
        assert self.outcome(door.join(member("d"))) > 0
        assert self.leader.status().configuration.is_voter("d")
        ghost = Server("e", "e:1")
        assert self.code(door.join(ghost)) == 503
        assert self.code(door.join(Server("e", "c:12000"))) == 409
        # Whoever is called as the leader, or as this node, moves nobody.
        for server_id in "ab":
            assert self.code(door.join(Server(server_id, "nowhere:1"))) == 409
            assert self.leader.status().configuration.get(server_id) == member(
                server_id
            )
        assert self.outcome(door.remove("d")) > 0
        assert self.code(door.remove("d")) == 404
        assert self.code(door.transfer("d")) == 404

    def test_a_change_of_leaders_costs_no_answer(self) -> None:
        """What arrives at a follower while leaders change waits, and is done once."""
        door = self.door("b", on_follower=OnFollower.FORWARD)
        self.group.cut("a")
        pending = door.write(SET)
        read = door.read("foo", Consistency(ReadLevel.LINEARIZABLE))
        before = self.group.servers["b"].status().last_log_index
        assert isinstance(self.outcome(pending), Applied)
        self.outcome(read)
        # The new leader's own entry, the write, and nothing else.
        self.group.ticks(20)
        assert self.group.servers["b"].status().last_log_index == before + 2
