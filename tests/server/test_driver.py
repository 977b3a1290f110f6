"""When turns are taken, and what ends them. Their order is tested in ``turn.txt``."""

from unittest.mock import Mock

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.tuning import Tuning
from hraftd.errors import LeadershipLost, Stopped, TransferFailed
from hraftd.interfaces import StorageError
from hraftd.raft import outbox
from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.ready import Timing
from hraftd.server.timers import TICK
from tests.server.groups import cluster, outcome, unconnected
from tests.tools.servers import ServerGroup, member, set_command


class SingleServerTests(SynchronousTestCase):
    """A cluster of one."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.server = self.group.first("a")

    def test_failed_save_stops_the_server(self) -> None:
        """Nothing is answered after the disk fails, and the reason is reported once."""
        self.group.disk("a").hold()
        answer = self.server.propose(set_command("k", "v"))
        self.group.turn()
        self.group.disk("a").finish(error=StorageError("the disk is full"))
        self.failureResultOf(answer, LeadershipLost)
        assert self.group.failures == ["the disk is full"]
        later = self.server.propose(set_command("k", "v"))
        self.failureResultOf(later, Stopped)
        self.group.ticks(100)
        assert self.group.failures == ["the disk is full"]

    def test_failed_server_stops_its_timers(self) -> None:
        self.failureResultOf(self.group.settled(self.server.propose(b"\xff")))
        ticks = self.server.consensus.now
        self.group.ticks(5)
        assert self.server.consensus.now == ticks

    def test_only_the_first_failure_is_reported(self) -> None:
        self.group.disk("a").hold()
        answer = self.group.settled(self.server.propose(set_command("k", "v")))
        self.patch(self.server.consensus, "tick", lambda: 1 / 0)
        self.group.ticks(2)
        self.failureResultOf(answer, LeadershipLost)
        self.group.disk("a").finish(error=StorageError("the disk is full"))
        assert self.group.failures == ["division by zero"]

    def test_command_that_cannot_be_applied_stops_the_server(self) -> None:
        """A server never skips a committed command."""
        answer = self.server.propose(b"\xffno command")
        self.group.turn()
        self.failureResultOf(answer, LeadershipLost)
        assert len(self.group.failures) == 1

    def test_callback_scheduled_from_another_callback_is_also_run(self) -> None:
        called = []
        self.group.turn()
        self.server.at_next_turn(
            lambda: self.server.at_next_turn(lambda: called.append(1))
        )
        self.group.turn()
        assert called == [1]

    def test_stopping_runs_the_callbacks_that_wait_for_a_turn(self) -> None:
        called = []
        self.server.at_next_turn(lambda: called.append(1))
        self.server.stopService()
        assert called == [1]

    def test_disk_is_not_blamed_for_the_time_spent_on_applying(self) -> None:
        disk, seconds, applying = self.group.disk("a"), 0.3, 0.1
        for _ in range(3):
            disk.hold()
            self.group.settled(self.server.propose(set_command("k", "v")))
            self.group.clock.advance(seconds)
            self.server.counts.apply.record(applying)
            disk.release()
        assert self.server.disk_seconds == pytest.approx(seconds - applying, abs=0.01)

    def test_age_of_an_entry_includes_its_save(self) -> None:
        ages, seconds = [], 0.3
        answer = self.server.propose(set_command("k", "v"))
        store = self.group.stores["a"]
        apply = store.apply
        store.apply = lambda *it: (
            ages.append(self.server.age_of_applied()) or apply(*it)
        )
        self.group.disk("a").hold()
        self.group.turn()
        self.group.clock.advance(seconds)
        self.group.disk("a").release()
        self.successResultOf(answer)
        assert ages == [pytest.approx(seconds, abs=0.01)]

    def test_synchronous_storage_error_stops_the_server(self) -> None:

        def refuse(*_: object, **__: object) -> None:
            raise ValueError("this does not follow")

        self.group.machines["a"].running.storage.save = refuse
        write = self.server.propose(set_command("k", "v"))
        self.group.ticks(2)
        assert self.group.failures == ["this does not follow"]
        self.failureResultOf(write, LeadershipLost)


@pytest.mark.parametrize("step", ["tick", "ready", "response_received", "call_failed"])
def test_error_in_any_step_of_the_driver_loop_stops_the_server(
    step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The step was left half done, so the state in memory cannot be trusted."""

    def fail(*_: object) -> None:
        raise ValueError(f"half of {step}")

    group = ServerGroup()
    a = group.first("a")
    group.join("b")
    monkeypatch.setattr(ConsensusModule, step, fail)
    # The monitor has replaced this method on the instance, so remove its version.
    vars(a.consensus).pop(step, None)
    if step == "call_failed":
        group.cut("b")
    group.ticks(60)
    assert set(group.failures) == {f"half of {step}"}
    assert a.health.has_failed


def test_transfer_ends_on_time_although_no_message_arrives() -> None:
    group = ServerGroup()
    a, errors = group.first("a"), []
    group.join("b")
    group.holds = lambda _: not a.leads
    group.settled(a.transfer_leadership("b").addErrback(errors.append))
    group.ticks(2 * group.timing.election_timeout - 1)
    assert errors == []
    group.ticks(2)
    assert [error.type for error in errors] == [LeadershipLost]


def test_turns_follow_each_other_exactly_until_all_is_applied(monkeypatch) -> None:
    batch, turns = 16, []
    monkeypatch.setattr(outbox, "MAX_COMMITTED", batch)
    server, clock = unconnected(soon=turns.append)
    server.bootstrap(member("a"))
    server.startService()
    for _ in range(2 * Timing().election_timeout):
        while turns:
            turns.pop()()
        if server.is_established_leader:
            break
        clock.advance(TICK)
    answers = [server.propose(set_command("k", "v")) for _ in range(3 * batch)]
    while not answers[-1].called:
        turns.pop()()
    assert not turns


@pytest.mark.parametrize("is_alive", [True, False])
def test_long_election_timeout_does_not_prolong_a_transfer(is_alive: bool) -> None:
    timing = Timing(election_timeout=100)
    group = cluster("ab", timing=timing)
    group.holds = lambda _: not is_alive
    a = group.servers["a"]
    result = outcome(group, a.transfer_leadership("b"), timing.election_timeout // 2)
    assert a.leads != is_alive
    assert result == a.status().term if is_alive else result.check(TransferFailed)


def test_stopping_fails_a_transfer_and_the_commands_that_wait_for_it() -> None:
    group, errors = cluster("ab"), []
    a = group.leader()
    group.holds = lambda _: True
    for answer in (a.transfer_leadership("b"), a.propose(set_command("k", "v"))):
        answer.addErrback(errors.append)
    a.stopService()
    assert [error.type for error in errors] == [TransferFailed, Stopped]


@pytest.mark.parametrize(
    ("options", "replay_weight", "is_postponed"),
    [
        ({}, 64, False),
        ({}, 0, True),
        ({"since": 1}, 64, True),
        ({"users_revision": 1}, 64, True),
    ],
)
def test_new_leader_postpones_a_command_whose_checks_need_the_earlier_entries(
    options: dict[str, int], replay_weight: int, is_postponed: bool
) -> None:
    group = cluster("ab", tuning=Tuning(replay_weight=replay_weight))
    b = group.servers["b"]
    group.holds = lambda message: b.leads and message.sender == "a"
    group.leader().transfer_leadership("b")
    group.until(lambda: b.leads)
    assert not b.is_established_leader
    attempts, last = Mock(side_effect=bytes), b.consensus.log.last_index
    b.admission.stamp_with(attempts)
    answer = b.propose(set_command("k", "v"), **options)
    b.wake()
    group.turn()
    assert (b.consensus.log.last_index == last) == is_postponed
    group.holds = lambda _: False
    group.deliver()
    assert answer.result.index == last + 1
    assert attempts.call_count == 1 + is_postponed


def test_command_is_not_retried_while_a_transfer_lasts(monkeypatch) -> None:
    """Each attempt would lengthen its chain of Deferreds."""
    group = cluster("ab")
    a = group.leader()
    group.holds = lambda _: True
    a.transfer_leadership("b")
    a.propose(set_command("k", "v"))
    attempts = Mock(return_value=None)
    monkeypatch.setattr(type(a.admission), "stamped", attempts)
    group.ticks(3)
    assert not attempts.called


def test_former_leader_with_a_hung_disk_fails_what_is_saved_but_not_committed() -> None:
    group, errors = cluster("ab"), []
    a = group.leader()
    for name in "ba":
        group.disk(name).hold()
        group.settled(a.propose(set_command("k", name)).addErrback(errors.append))
    group.until(lambda: not a.leads)
    assert [error.type for error in errors] == [LeadershipLost] * 2


def test_former_leader_fails_the_requests_that_it_could_not_commit() -> None:
    group, errors = cluster("abc"), []
    a = group.leader()
    group.holds = lambda _: True
    for answer in (a.propose(set_command("k", "v")), a.remove_server("c")):
        answer.addErrback(errors.append)
    group.until(lambda: not a.leads)
    assert [error.type for error in errors] == [LeadershipLost] * 2
