"""
Random schedules, and the properties that they must have.

A schedule that fails names its seed and the command that replays it.
"""

import re
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred, succeed
from zope.interface.verify import verifyObject

from hraftd.common.tuning import Tuning
from hraftd.interfaces import IPeers, IStateMachine, IStorage
from hraftd.raft.invariants import InvariantViolated
from hraftd.server.membership.changes import MembershipChanges
from hraftd.server.raft_server import RaftServer
from hraftd.simulator.events.operators import ACTIONS, TAKE_DOWN
from hraftd.simulator.schedule import Schedule, ScheduleFailed
from hraftd.testing.testbed.faults import KINDS
from hraftd.testing.testbed.machines import SimulatedCluster
from tests.simulator.linearizable import must_be_linearizable
from tests.tools.seeds import SEED

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

#: How many seeds to try before an expected event must have occurred.
TRIES = 12


@pytest.mark.parametrize(
    "number", [0, 1, *(pytest.param(n, marks=pytest.mark.medium) for n in range(2, 16))]
)
def test_cluster_stays_correct_under_random_faults(number: int) -> None:
    """No invariant breaks, clients see a single copy, and the cluster recovers."""
    Schedule(SEED + number, check=must_be_linearizable).run()


@pytest.mark.medium
def test_bootstrap_is_retried_if_the_first_entry_was_never_saved() -> None:
    """Here its disk hangs, and it comes back at another address."""
    schedule = Schedule(1712)
    schedule.run()
    assert schedule.transcript.seen["founded"] == 2


@pytest.mark.medium
def test_lease_reads_are_safe_if_a_paused_candidate_wins_an_old_election() -> None:
    """The lease belongs to the leader of a later term."""
    schedule = Schedule(
        169, is_traced=True, servers=5, only=("pause", "stale leader", "kill")
    )
    schedule.run()
    assert re.search(r"leads term 4.* leads term 3", str(schedule.transcript.lines))


#: The name under which each action is counted when it succeeds.
SUCCESS = {
    "add": "add: done",
    "remove": "remove: done",
    "replace": "replace: done",
    "move": "move: done",
    "suffrage": "vote: done",
    "transfer": "transfer: done",
    "take snapshot": "take: done",
    "let die": "died",
    "move all": "moved",
}


@pytest.mark.release
@pytest.mark.parametrize(
    ("only", "what"),
    [
        *((kind, kind) for kind in KINDS),
        *((action, SUCCESS[action]) for action in ACTIONS),
        ("kill", "unheard writes"),
        ("isolate leader", "truncated"),
        ("isolate leader,power", "restored"),
        ("reset,isolate leader", "Unknown"),
        ("disk full", "failed"),
        (TAKE_DOWN, "lost its vote"),
    ],
)
def test_each_requested_fault_or_action_is_observed_in_the_transcript(
    only: str, what: str
) -> None:
    """No faults occur other than the requested ones."""
    for seed in range(4 * TRIES):
        schedule = Schedule(seed, seconds=5.0, servers=3, only=only.split(","))
        schedule.run()
        seen = schedule.transcript.seen
        assert not {kind for kind in KINDS if seen[kind]} - set(only.split(","))
        if seen[what]:
            return
    raise AssertionError(f"{what} was not seen")


@pytest.mark.medium
def test_every_kind_of_write_is_batched_under_heavy_client_load() -> None:
    missing = {f"batched {kind}" for kind in ("set", "delete", "transaction", "retry")}
    missing.add("skipped in a batch")
    # Few schedules batch a retry, so start with seeds that had everything.
    for seed in (185, *range(396, 396 + 20 * TRIES)):
        schedule = Schedule(seed, seconds=3.0, servers=3, only=["reset"])
        if schedule.clients.is_burst:
            schedule.check = must_be_linearizable
            schedule.run()
            missing -= {kind for kind in missing if schedule.transcript.seen[kind]}
            if not missing:
                return
    raise AssertionError(f"not seen: {missing}")


@pytest.mark.medium
def test_liveness_check_detects_a_cluster_stuck_on_a_hung_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Both remedies for a leader's bad disk are disabled here."""
    monkeypatch.setattr(
        "hraftd.server.leadership.failover.Failover.poll", lambda *_: False
    )
    schedule = Schedule(1, seconds=1.0, servers=3, only=["hung disk"])
    schedule.cluster.tuning = Tuning(unsynced_bytes=0)
    with pytest.raises(ScheduleFailed, match=r"no write sent to s. succeeded"):
        schedule.run()


@pytest.mark.medium
def test_cluster_recovers_when_all_servers_change_address() -> None:
    """The servers find each other, and the configuration gets their addresses."""
    schedule = Schedule(SEED, servers=3, only=[])
    schedule.run()
    schedule.operators.is_over = False
    schedule.operators.move_all()
    schedule.world.run_until(schedule.world.now + 20)
    leader = schedule.cluster.leader()
    assert leader is not None, schedule.command
    assert leader.running is not None
    # If the cluster started with one server, another may not have joined.
    members = leader.running.server.status().configuration.servers
    known = {one.id: one.raft for one in members}
    moved = {name: schedule.cluster.machines[name].address for name in known}
    assert known == moved, schedule.command
    assert all(address.endswith(":12001") for address in moved.values())


def test_simulated_peers_store_and_storage_provide_their_interfaces() -> None:
    schedule = Schedule(1, seconds=1.0, servers=3)
    schedule.run()
    for machine in schedule.cluster.running:
        assert machine.running is not None
        verifyObject(IPeers, machine.running.peers)
        verifyObject(IStateMachine, machine.running.store)
        verifyObject(IStorage, machine.running.storage)


# What makes a schedule fail.


def _run_until_one_fails(sentence: str, seeds: Iterable[int], **settings: Any) -> None:
    def run() -> None:
        for seed in seeds:
            Schedule(seed, servers=3, **settings).run()

    with pytest.raises(ScheduleFailed, match=sentence):
        run()


def test_run_fails_on_a_violation_even_if_its_exception_is_swallowed() -> None:
    """The first violation counts, even if other code has handled its exception."""
    schedule = Schedule(1, seconds=1.0, servers=3)
    for time, word in ((0.7, "first"), (0.8, "second")):
        error = InvariantViolated(word)
        schedule.world.at(time, None, schedule.monitor.record_error, error)
    with pytest.raises(ScheduleFailed, match=r"seed 1, after 0\.7.* s: .*: first"):
        schedule.run()


@pytest.mark.medium
def test_schedule_fails_if_the_cluster_does_not_recover(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It must recover soon after the last fault."""
    monkeypatch.setattr(SimulatedCluster, "listening_at", lambda *_: None)
    _run_until_one_fails("nobody leads", range(TRIES), seconds=2.0)


def test_schedule_fails_if_a_stopped_server_leaves_a_request_pending(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Clients eventually time out, so they would not notice."""
    monkeypatch.setattr(RaftServer, "read_barrier", lambda *_: Deferred())
    _run_until_one_fails("stopped without responding to", range(TRIES), only=["stop"])


@pytest.mark.medium
def test_schedule_fails_if_a_membership_change_is_acknowledged_before_commit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:

    def confirm_at_once(changes: MembershipChanges, *_: object) -> Deferred[int]:
        return succeed(changes._core.log.configuration_index)

    monkeypatch.setattr(MembershipChanges, "_until_committed", confirm_at_once)
    only = ["add", "remove"]
    _run_until_one_fails(
        "acknowledged before it was committed", range(TRIES), only=only
    )


def test_schedule_fails_if_a_custom_check_raises() -> None:

    def reject(operations: Sequence[object]) -> None:
        raise ValueError("not like this")

    _run_until_one_fails("not like this", [1], seconds=1.0, check=reject)


@pytest.mark.release
def test_excessive_clock_drift_causes_a_stale_lease_read() -> None:
    """With no more drift than leaders assume, no read is stale."""
    only = ("isolate leader", "transfer")
    Schedule(135, seconds=5.0, servers=3, only=only, drift=0.05).run()
    # Most schedules do not trigger it, so start with a seed that did.
    stale = r"<ReadLevel\.LEASE.* returned data older than"
    _run_until_one_fails(stale, range(135, 135 + TRIES), only=only, drift=3.0)
