"""What a member serves, refuses and saves while it starts, stops or is in trouble."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from hraftd.replicated import Closed, OutcomeUnknown, Unavailable
from hraftd.replicated.runtime import service as limits
from hraftd.server.health import Health
from tests.replicated.tally import Tally
from tests.replicated.virtual import VirtualMembers

pytestmark = pytest.mark.medium

CLAIM = "another cluster counts this node as a member"


def send(cluster, name, **options):
    """Begin a call, and return a list that will receive its error, or ``None``."""
    service, errors = cluster.services[name], []
    invocation = service.replica.application.encode_call(Tally.add, ["x"], {})
    service.call(invocation, lambda _, error: errors.append(error), **options)
    return errors


def error_of_read(cluster, name):
    failures = []
    cluster.services[name].until_fresh().addErrback(failures.append)
    cluster.until(lambda: failures)
    return failures[0].getErrorMessage()


def restart_alone(cluster, name):
    """Restart a member that cannot catch up, and return its service."""
    cluster.isolate(name)
    cluster.kill(name)
    cluster.machines[name].start()
    cluster.run(0.1)
    return cluster.services[name]


def test_member_has_data_after_a_call_and_until_it_has_caught_up():
    cluster = VirtualMembers(Tally)
    assert not cluster.services["a"].has_data
    assert restart_alone(cluster, "c").has_data
    cluster.lead("a")
    cluster.call("a", "add", "x")
    assert cluster.services["a"].has_data


def test_member_that_has_not_caught_up_delays_neither_a_backup_nor_its_stop():
    cluster = VirtualMembers(Tally)
    cluster.call("a", "add", "x")
    cluster.run(0.1)
    cluster.snapshot("c")
    service = restart_alone(cluster, "c")
    results = []
    Deferred.fromCoroutine(service.prepare_backup()).addBoth(results.append)
    service.prepare_to_stop().addBoth(results.append)
    assert results == [None, None]


@pytest.mark.parametrize(
    "end", [lambda it: it.prepare_to_stop(), lambda it: it.close("it has failed")]
)
def test_call_is_refused_at_once_from_the_beginning_of_a_stop(end):
    cluster = VirtualMembers(Tally, "a")
    end(cluster.services["a"])
    assert [type(error) for error in send(cluster, "a")] == [Closed]


def test_stop_fails_the_calls_that_are_waiting():
    cluster = VirtualMembers(Tally, "a")
    errors = send(cluster, "a")
    cluster.services["a"].close("it has stopped")
    assert [type(error) for error in errors] == [Closed]


def test_claimed_member_serves_and_stores_nothing(monkeypatch):
    cluster = VirtualMembers(Tally, "a")
    cluster.run(0.5)
    log = cluster.machines["a"].server.consensus.log
    before = log.last_index, log.snapshot_index
    monkeypatch.setattr(Health, "claim", CLAIM)
    with pytest.raises(Unavailable, match=CLAIM):
        cluster.state("a")
    with pytest.raises(Unavailable, match=CLAIM):
        cluster.call("a", "add", "x")
    cluster.stop("a")
    assert (log.last_index, log.snapshot_index) == before


def test_read_that_times_out_suggests_peek_only_if_that_works():
    cluster = VirtualMembers(Tally)
    cluster.isolate("c")
    assert "peek() keeps working" in error_of_read(cluster, "c")
    restart_alone(cluster, "c")
    assert "peek()" not in error_of_read(cluster, "c")


def test_read_that_times_out_says_if_the_members_keys_are_suspect():
    cluster = VirtualMembers(Tally, "a")
    cluster.machines["a"].server.replica_checks.is_halted = True
    assert "its keys differ" in error_of_read(cluster, "a")


def checkpoints(cluster):
    return [it.replica.checkpointer.begun for it in cluster.services.values()]


def test_only_the_leader_asks_for_checkpoints_and_only_after_a_change():
    cluster = VirtualMembers(Tally, "ab")
    cluster.lead("a")
    cluster.until_checkpoint()
    before = checkpoints(cluster)
    cluster.run(2 * limits.CHECKPOINT_SECONDS)
    cluster.services["a"]._is_checkpoint_due = lambda: False
    cluster.call("b", "add", "x")
    cluster.run(2 * limits.CHECKPOINT_SECONDS)
    assert checkpoints(cluster) == before


@pytest.mark.parametrize("calls", [0, 1])
@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("moment", ["stop", "checkpoint"])
def test_change_outside_a_command_is_reported(moment, is_changed, calls):
    cluster = VirtualMembers(Tally, "a")
    with capturedLogs() as events:
        for _ in range(calls):
            cluster.call("a", "add", "x")
        cluster.until_checkpoint()
        if is_changed:
            cluster.state("a").runs["y"] = 1
        if moment == "stop":
            # This leaves the stop nothing else to wait for.
            cluster.snapshot("a")
            cluster.stop("a")
        else:
            cluster.services["a"].replica.checkpointer.request()
            cluster.call("a", "add", "x")
    text = "".join(map(formatEvent, events))
    assert text.count("Tally.runs was changed outside a command") == is_changed


@pytest.mark.parametrize("has_checkpoint_failed", [False, True])
def test_call_that_no_checkpoint_has_yet_is_not_taken_for_such_a_change(
    has_checkpoint_failed,
):
    cluster = VirtualMembers(Tally, "a")
    cluster.call("a", "add", "x")
    if has_checkpoint_failed:
        cluster.state("a").runs["y"] = "not a number"
        cluster.until(lambda: "cannot take a checkpoint" in cluster.warnings("a"))
        del cluster.state("a").runs["y"]
    with capturedLogs() as events:
        cluster.stop("a")
    assert "outside a command" not in "".join(map(formatEvent, events))


@pytest.mark.parametrize("is_empty", [False, True])
def test_loading_an_earlier_checkpoint_is_not_taken_for_such_a_change(is_empty):
    cluster, chunks = VirtualMembers(Tally, "a"), []
    replica = cluster.services["a"].replica
    for _ in range(2):
        cluster.call("a", "add", "x")
        cluster.until_checkpoint()
        chunks.append(replica.journal.checkpoint)

    def restore():
        contents = yield from replica.checkpointer.load([] if is_empty else chunks[0])
        yield from replica.checkpointer.check_unchanged(contents)

    with capturedLogs() as events:
        list(restore())
    assert events == []


@pytest.mark.parametrize(
    "request_", [lambda it: it.request_check(), lambda it: it.checkpointer.request()]
)
def test_replica_has_work_until_it_has_served_a_request(request_):
    cluster = VirtualMembers(Tally, "a")
    cluster.until_checkpoint()
    replica = cluster.services["a"].replica
    request_(replica)
    assert replica.has_work
    replica.poll()
    assert not replica.has_work


def test_warning_about_a_difference_ends_when_a_snapshot_replaces_the_copy():
    cluster = VirtualMembers(Tally, trailing=1)
    cluster.lead("a")
    cluster.state("b").runs["wrong"] = 1
    cluster.call("a", "add", "x")
    cluster.until(lambda: cluster.stopped and cluster.warnings("c"))
    cluster.isolate("c")
    cluster.restart("b", Tally)
    # The leader stops sending entries, which the network would deliver later.
    cluster.run(5)
    cluster.call("a", "add", "x")
    cluster.until(lambda: not cluster.services["a"].replica.checkpointer.bytes_since)
    for name in "ab":
        cluster.snapshot(name)
    cluster.heal()
    cluster.until(lambda: cluster.state("c").runs == {"x": 2})
    assert not cluster.warnings("c")


def as_user(cluster, name):
    """Return a user, and the table in which a member looks that user up."""
    user = SimpleNamespace(name="ann", is_known=True, credential="digest")
    users = {user.credential: user}
    cluster.machines[name].running.gateway.user_check.look_up_with(users.get)
    return user, users


def test_waiting_call_of_a_removed_user_fails_alone():
    cluster = VirtualMembers(Tally, "a")
    user, users = as_user(cluster, "a")
    errors, others = send(cluster, "a", user=user), send(cluster, "a")
    users.clear()
    assert cluster.state("a").runs == {"x": 1}
    assert ([type(error) for error in errors], others) == ([Unavailable], [None])


def test_call_of_a_removed_user_is_not_sent_to_the_next_leader():
    cluster = VirtualMembers(Tally)
    cluster.lead("a")
    cluster.until_checkpoint()
    user, users = as_user(cluster, "b")
    cluster.pause("a")
    errors = send(cluster, "b", user=user)
    cluster.run(0.01)
    users.clear()
    others = send(cluster, "b")
    cluster.kill("a")
    cluster.until(lambda: errors)
    assert isinstance(errors[0], OutcomeUnknown | Unavailable)
    assert "user was changed or removed" in str(errors[0])
    cluster.until(lambda: others)
    assert cluster.state("b").runs == ({} if others[0] else {"x": 1})
