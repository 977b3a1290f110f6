"""
Builds the parts of one server from its stored state, and connects them.

Read :func:`assemble` from top to bottom to see what depends on what. Each activity that
spans several turns is a part, with its own module:

- :mod:`hraftd.server.requests.proposals`: commands that are waiting to be committed.
- :mod:`hraftd.server.applying`: committed entries that are being applied.
- :mod:`hraftd.server.requests.reads` and :mod:`hraftd.server.leadership.leases`: reads
  that must return up-to-date data.
- :mod:`hraftd.server.requests.forwarded`: requests that are waiting for the leader's
  response.
- :mod:`hraftd.server.snapshots.lifecycle`: taking and restoring snapshots.
- :mod:`hraftd.server.membership.changes`: adding, moving and removing members.
- :mod:`hraftd.server.monitoring.replica_checks`: checking that all members have the
  same state.
- :mod:`hraftd.server.leadership.transfers` and
  :mod:`hraftd.server.leadership.handover`: leadership transfers.
- :mod:`hraftd.server.membership.voter_management`: demoting and removing unresponsive
  members.
- :mod:`hraftd.server.identity.floors`: telling a voter from an old directory with its
  name.
- :mod:`hraftd.server.identity.lineage`: refusing a leader with another history.
- :mod:`hraftd.server.identity.cluster` and :mod:`hraftd.server.identity.cluster_ids`:
  which cluster this server belongs to.
- :mod:`hraftd.server.identity.formation`: a new cluster that waits for its expected
  voters.
- :mod:`hraftd.server.membership.address_book`: temporary addresses of members that have
  moved.
- :mod:`hraftd.server.timers`: turns that are triggered by timers rather than by
  requests.

Slow disks and links are handled by :mod:`hraftd.server.monitoring.round_trips` and
:mod:`hraftd.server.leadership.failover`, and reported by
:mod:`hraftd.server.monitoring.slowness`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from msgspec import Struct

from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.log import Log
from hraftd.server.applying import CommittedEntries
from hraftd.server.capabilities import (
    MachineCapabilities,
    PeerCapabilities,
    StorageCapabilities,
)
from hraftd.server.driver import Driver
from hraftd.server.health import Health
from hraftd.server.identity.cluster import ClusterIdentity
from hraftd.server.identity.floor_table import FloorTable
from hraftd.server.identity.floors import VoterFloors
from hraftd.server.identity.formation import Formation
from hraftd.server.identity.lineage import LineageGuard
from hraftd.server.leadership.failover import Failover
from hraftd.server.leadership.handover import Handover
from hraftd.server.leadership.leases import Lease
from hraftd.server.leadership.transfers import Transfers
from hraftd.server.membership.address_book import PeerAddressBook
from hraftd.server.membership.changes import MembershipChanges
from hraftd.server.membership.voter_management import VoterManager
from hraftd.server.monitoring.replica_checks import ReplicaChecks
from hraftd.server.monitoring.slowness import SlowParts
from hraftd.server.monitoring.stats import ServerStats
from hraftd.server.monitoring.status_log import StatusLog
from hraftd.server.replay import Replay
from hraftd.server.reporting import Reporter
from hraftd.server.requests.admission import Admission
from hraftd.server.requests.forwarded import ForwardedRequests
from hraftd.server.requests.proposals import Proposals
from hraftd.server.requests.reads import PendingReads
from hraftd.server.snapshots.lifecycle import Snapshots, restore_stored
from hraftd.server.snapshots.space import Waste
from hraftd.server.timers import Pacing, TickAges

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hraftd.common.tuning import Tuning
    from hraftd.interfaces import (
        Applied,
        IPeers,
        IStateMachine,
        IStorage,
        LeaderRequest,
    )
    from hraftd.raft.ready import Timing
    from hraftd.server.leadership.leases import LeasePolicy
    from hraftd.server.membership.voter_management import VotePolicy
    from hraftd.server.monitoring.round_trips import RoundTripTimes
    from hraftd.server.problems import Advise
    from hraftd.server.snapshots.lifecycle import SnapshotPolicy


class ServerOptions(Struct, frozen=True, kw_only=True):
    """The keyword arguments of ``RaftServer``, with their defaults filled in."""

    rng: Random
    timing: Timing | None
    snapshots: SnapshotPolicy
    soon: Callable[[Callable[[], object]], object]
    votes: VotePolicy
    leases: LeasePolicy
    tuning: Tuning
    has_client_urls: bool
    hands_over_to_leave: bool
    new_round_trips: Callable[[ConsensusModule, IReactorTime], RoundTripTimes]


class ServerMethods(Struct, frozen=True, kw_only=True):
    """The methods of ``RaftServer`` that its parts call."""

    advise: Advise
    flush: Callable[[], Deferred[Applied]]
    ask_for_read_index: Callable[[LeaderRequest], Deferred[int]]
    probe: Callable[[str], Deferred[Any]]
    transfer_leadership: Callable[[str], Deferred[int]]
    is_running: Callable[[], bool]
    on_failure: Callable[[Failure], object]


class ServerParts(Struct, frozen=True, kw_only=True):
    """The parts that ``RaftServer`` calls."""

    core: ConsensusModule
    driver: Driver
    identity: ClusterIdentity
    peers: PeerAddressBook
    machine: MachineCapabilities
    # Requests.
    admission: Admission
    proposals: Proposals
    committed: CommittedEntries
    reads: PendingReads
    forwarded: ForwardedRequests
    pacing: Pacing
    snapshots: Snapshots
    # Leadership and membership.
    lease: Lease
    transfers: Transfers
    handover: Handover
    failover: Failover
    changes: MembershipChanges
    votes: VoterManager
    lineage: LineageGuard
    voter_floors: VoterFloors
    # Monitoring.
    counts: ServerStats
    status_log: StatusLog
    tick_ages: TickAges
    round_trips: RoundTripTimes
    slow_parts: SlowParts
    replica_checks: ReplicaChecks
    health: Health
    reporter: Reporter


def assemble(
    server_id: str,
    storage: IStorage,
    state_machine: IStateMachine,
    links: IPeers,
    clock: IReactorTime,
    options: ServerOptions,
    server: ServerMethods,
) -> ServerParts:
    """
    Load the stored state, and build a server's parts. This blocks.

    The driver calls most parts, and they report events back to it. Those calls are
    closures, since the driver is built after them. No constructor makes such a call.

    :raises StorageError: if the storage is damaged.
    """
    tuning = options.tuning
    disk = StorageCapabilities.of(storage)
    machine = MachineCapabilities.of(state_machine)
    network = PeerCapabilities.of(links)

    def wake() -> None:
        driver.schedule_turn()

    def last_applied() -> int:
        return committed.last_applied

    # The stored state, and the algorithm.
    stored = storage.load()
    restore_stored(stored, state_machine)
    replay = Replay(state_machine, machine, Waste(machine.least_snapshot_size, tuning))
    older_entries = replay.apply(stored)
    log = Log(stored.entries, stored.snapshot, machine.command_weight, older_entries)
    identity = ClusterIdentity(server_id, stored.cluster_id, log)
    core = ConsensusModule(
        server_id,
        stored.hard_state,
        log,
        options.rng,
        options.timing,
        max_unsynced_bytes=tuning.unsynced_bytes,
        has_client_urls=options.has_client_urls,
    )
    if stored.hard_state.current_term:
        core.restarted()
    core.commit_to(stored.committed)

    # Peers, and leadership.
    peers = PeerAddressBook(links)
    round_trips = options.new_round_trips(core, clock)
    pacing = Pacing(core, clock, wake)
    steady_seconds = options.leases.seconds or clock.seconds
    tick_ages = TickAges(steady_seconds)
    lease = Lease(core, steady_seconds, options.leases.drift, network.honours_leases)
    proposals = Proposals(tuning)
    transfers = Transfers(core, round_trips)
    handover = Handover(
        core, transfers, proposals.when_empty, clock, server.transfer_leadership
    )

    # Membership.
    counts = ServerStats()
    changes = MembershipChanges(
        core,
        peers,
        applied=last_applied,
        wake=wake,
        before_leaving=handover.before_leaving if options.hands_over_to_leave else None,
    )
    formation = Formation(core, identity)
    floor_table = FloorTable(core, identity, stored, disk.save_floors)
    lineage = LineageGuard(core, floor_table, options.rng)
    voter_floors = VoterFloors(core, floor_table, lineage, wake, server.advise)
    votes = VoterManager(core, options.votes, counts, peers.is_linked)

    # Monitoring.
    status_log = StatusLog(core, counts, server.advise)
    replica_checks = ReplicaChecks(
        core,
        clock,
        tuning.comparison_ms / 1000,
        applied=last_applied,
        on_change=lambda: driver.comparison_changed(),
    )
    slow_parts = SlowParts(
        core,
        round_trips,
        peers.is_linked,
        lambda member: member in replica_checks.withholds_snapshot_from,
        server.advise,
    )
    failover = Failover(core, transfers, slow_parts, counts)

    # The state machine, and reads of it.
    snapshots = Snapshots(
        core,
        storage,
        disk,
        state_machine,
        replay,
        clock,
        options.snapshots,
        formation,
        room=lambda: health.free_disk_bytes,
        restored=lambda snapshot: driver.restored(snapshot),
        failed=lambda failure: driver.fail(failure),
        tuning=tuning,
    )
    committed: CommittedEntries = CommittedEntries(
        core.handed_out,
        state_machine,
        machine.apply_in_steps,
        machine.apply_no_op,
        clock,
        counts,
        proposals,
        snapshots,
        replica_checks,
        configured=lambda *entry: driver.configuration_committed(*entry),
        on_step_due=lambda: driver.continue_applying(),
        failed=lambda failure: driver.fail(failure),
    )
    reads = PendingReads(
        core,
        applied=last_applied,
        wake=wake,
        commit=server.flush,
        ask_leader=server.ask_for_read_index,
        has_lease=lease.holds,
        limit=tuning.pending_reads,
    )

    # The main loop, and the parts that observe it.
    driver: Driver = Driver(
        core,
        identity,
        storage,
        peers,
        clock,
        note_committed=disk.note_committed,
        proposals=proposals,
        committed=committed,
        reads=reads,
        pacing=pacing,
        snapshots=snapshots,
        transfers=transfers,
        changes=changes,
        floor_table=floor_table,
        counts=counts,
        status_log=status_log,
        round_trips=round_trips,
        slow_parts=slow_parts,
        replica_checks=replica_checks,
        tuning=tuning,
        soon=options.soon,
        on_failure=server.on_failure,
    )
    health: Health = Health(
        core,
        identity,
        driver,
        committed,
        snapshots,
        formation,
        replica_checks,
        slow_parts,
        tick_ages,
        lineage,
        is_running=server.is_running,
        advise=server.advise,
    )
    network.enforce_floors(voter_floors)
    return ServerParts(
        core=core,
        driver=driver,
        identity=identity,
        peers=peers,
        machine=machine,
        admission=Admission(core, health, transfers),
        proposals=proposals,
        committed=committed,
        reads=reads,
        forwarded=ForwardedRequests(core, round_trips, server.probe),
        pacing=pacing,
        snapshots=snapshots,
        lease=lease,
        transfers=transfers,
        handover=handover,
        failover=failover,
        changes=changes,
        votes=votes,
        lineage=lineage,
        voter_floors=voter_floors,
        counts=counts,
        status_log=status_log,
        tick_ages=tick_ages,
        round_trips=round_trips,
        slow_parts=slow_parts,
        replica_checks=replica_checks,
        health=health,
        reporter=Reporter(
            core,
            identity,
            health,
            driver,
            proposals,
            committed,
            reads,
            peers,
            round_trips,
            slow_parts,
            votes,
            clock,
            server.advise,
        ),
    )
