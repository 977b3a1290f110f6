"""Errors that stop a server in mid-turn. Normal turns are tested in ``turn.txt``."""

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.errors import LeadershipLost, Stopped
from hraftd.interfaces import StorageError
from hraftd.raft.consensus import ConsensusModule
from tests.tools.servers import ServerGroup, set_command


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
