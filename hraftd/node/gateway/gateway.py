"""
Serves the reads and writes of one node's clients, whichever protocol they use.

This layer sits between the HTTP API and :class:`hraftd.server.raft_server.RaftServer`.
A node serves reads itself (see :mod:`hraftd.node.gateway.reads`); everything else needs
the leader. If another node is the leader, this node either refuses and names the
leader, redirects the client, or forwards the request (see
:mod:`hraftd.node.gateway.forwarding`).

A request returns its result or fails with a
:exc:`~hraftd.server.requests.refusals.Refusal`. After a timeout, a loss of leadership
or a missing response from the leader, the refusal reports the outcome as *unknown*,
never as *failed*.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from attrs import define
from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.internet.error import TimeoutError
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from hraftd.common.causes import Cause
from hraftd.common.overload.concurrency_limit import ConcurrencyLimit
from hraftd.common.overload.load_shedder import LoadShedder
from hraftd.common.overload.write_queue import WriteQueue
from hraftd.common.retry import RETRY_SECONDS, Retrier
from hraftd.common.steps import pause, run_in_steps
from hraftd.common.timeouts import TimeoutQueue, with_timeout
from hraftd.common.tracebacks import without_traceback
from hraftd.errors import LeaderUnreachable, Overloaded, SnapshotImpossible, Stopped
from hraftd.interfaces import ClientRequest
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.cluster_changes import ClusterChanges
from hraftd.node.gateway.etcd.accounts_monitor import AccountsMonitor
from hraftd.node.gateway.etcd.roster_keeper import RosterKeeper
from hraftd.node.gateway.etcd.shared_entries import SharedEntries
from hraftd.node.gateway.forwarding import Forwarding, OnFollower
from hraftd.node.gateway.limits import Limits
from hraftd.node.gateway.pending import Pending
from hraftd.node.gateway.reads import Consistency, ReadLevel, Reads
from hraftd.node.gateway.writes.attempts import Attempts
from hraftd.node.gateway.writes.authorship import Authorship, author_of, lacks_authors
from hraftd.node.gateway.writes.batching import WriteBatcher
from hraftd.node.gateway.writes.outcomes import Written, outcome_of
from hraftd.node.gateway.writes.quota import Quota
from hraftd.node.gateway.writes.user_check import (
    UserCheck,
    has_outdated_users,
)
from hraftd.node.kv.codec import encode_command, encode_in_steps
from hraftd.node.kv.commands import (
    DeletePrefix,
    EraseHistory,
    Idempotent,
    JournalEntry,
    KeepHistory,
    RequireVersion,
    SetAccounts,
    SetUsers,
    Timestamped,
    parts_of,
)
from hraftd.node.kv.declarations import needs_time
from hraftd.raft.errors import NotLeader
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, refusal_of, unavailable, unknown

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from random import Random

    from twisted.internet.interfaces import IReactorTime

    from hraftd.interfaces import Applied
    from hraftd.node.gateway.application import ApplicationSlot
    from hraftd.node.gateway.writes.authorship import FindAuthors
    from hraftd.node.gateway.writes.quota import QuotaSource
    from hraftd.node.gateway.writes.user_check import Writer
    from hraftd.node.gateway.writes.version_gate import VersionGate
    from hraftd.node.kv.codec.authors import Author
    from hraftd.node.kv.commands import Command, Write
    from hraftd.node.kv.etcd.commands import EtcdCommand
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.raft.messages import Snapshot
    from hraftd.server.raft_server import RaftServer

#: How many seconds a request that has not reached a leader is retried. Detecting that a
#: leader is gone and electing another takes about half as long.
ELECTION_SECONDS = 2.0

#: A node without a leader delays its redirects while its data is fresher than this many
#: seconds, because leadership is probably being transferred.
TRANSFER_SECONDS = 1.0

#: How often a write is sent again while this node has yet to apply new users.
_USERS_RETRIES = round(ELECTION_SECONDS / RETRY_SECONDS)

#: Seconds between the steps that free replaced data. No request waits for them.
_GARBAGE_SECONDS = 0.001

# Looking up a member of an enumeration is slow.
_FORWARD = OnFollower.FORWARD


def snapshot_refusal(failure: Failure) -> Failure:
    """Convert a failure to take a snapshot into a refusal."""
    if failure.check(Stopped):
        return Failure(unavailable(ErrorCode.STOPPING, "this node is stopping"))
    return Failure(refusal_of(failure.value) or failure.value)


def compact_log(server: RaftServer) -> None:
    """Drop the applied entries, so that a restart does not bring their values back."""
    applied = server.last_applied

    async def compact() -> None:
        with suppress(SnapshotImpossible, Stopped):
            # The first snapshot may have begun earlier.
            while (await server.take_snapshot(trim=True)).last_index < applied:
                pass

    Deferred.fromCoroutine(compact())


class Gateway:
    """
    Serves the clients of one node.

    Each Deferred fires with the result, or fails with a
    :exc:`~hraftd.server.requests.refusals.Refusal` or an unexpected error. Cancelling
    it only stops the wait; an entry that is already in the log stays there.

    :ivar read_level: the level for reads that do not specify one; ``None`` for
        :data:`~hraftd.node.gateway.reads.PLAIN`.
    :ivar limits: how large a request may be.
    :ivar history: the latest changes that this node has applied.
    :ivar store: this node's own state, for statistics.
    :ivar gate: decides which commands the cluster can use.
    :ivar quota: decides what the leader accepts when its memory or disk is full.
    :ivar attempts: keeps late attempts of writes from running twice.
    :ivar user_check: keeps the writes of removed users out of the log.
    :ivar changes: changes the members, or the leader.
    :ivar roster: the members that were added or removed through etcd's API.
    :ivar accounts: what this node knows of etcd's users and roles.
    :ivar batcher: combines the writes of :meth:`write_batched` into entries.
    :ivar write_queue: where an API lets its clients' writes wait for admission, before
        it calls :meth:`write` or the like.
    :ivar load_shedder: counts the requests that this node has shed.
    :ivar read: the method :meth:`hraftd.node.gateway.reads.Reads.read`. Likewise,
        :attr:`until_fresh` and :attr:`freshness` are the ``Reads`` methods of those
        names.
    :ivar count_forwarded: returns how many forwarded requests are in flight.
    """

    def __init__(
        self,
        server: RaftServer,
        store: KeyValueStore,
        clock: IReactorTime,
        *,
        gate: VersionGate,
        quota_limit: QuotaSource,
        application: ApplicationSlot,
        rng: Random,
        time_of_day: Callable[[], float],
        on_follower: OnFollower = OnFollower.ERROR,
        read_level: ReadLevel | None = None,
        limits: Limits | None = None,
        write_timeout: float = 10.0,
        change_timeout: float = 10.0,
        read_timeout: float = 10.0,
        snapshot_timeout: float = 600.0,
    ) -> None:
        """
        Create a gateway to ``server``.

        :param store: the server's state machine. The gateway shares its tuning.
        :param gate: tracks the versions of the other members.
        :param quota_limit: says how large the data may be.
        :param application: holds the replicated class that the node hosts, if any.
        :param rng: the source of unique names for restores and leases.
        :param time_of_day: returns the seconds since the Unix epoch, from which indexes
            continue after a restore.
        :param on_follower: what this node does by default, when it is not the leader,
            with a request that only the leader can serve.
        :param write_timeout: seconds to wait for a write before reporting its outcome
            as unknown.
        :param change_timeout: the same, for a membership change or leadership transfer.
        :param read_timeout: seconds that a read waits for this node's state to be fresh
            enough.
        :param snapshot_timeout: seconds that a client waits for a snapshot.
        """
        self._server = server
        self.store = store
        self.tuning = tuning = store.tuning
        self._many_parts = tuning.many_parts
        self._clock = clock
        self.time_of_day = time_of_day
        self.rng = rng
        self.application = application
        self._on_follower = on_follower
        self._is_handing_over = False
        self._write_timeout = write_timeout
        self._write_deadline = TimeoutQueue(clock, write_timeout)
        self._snapshot_timeout = snapshot_timeout
        retrier = Retrier(clock, ELECTION_SECONDS, count_attempts=False)
        reads = Reads(server, store, clock, read_timeout, retrier)
        self.read = reads.read
        self.until_fresh = reads.until_fresh
        self.freshness = reads.freshness
        self.gate = gate
        self.limits = Limits() if limits is None else limits
        self.quota = Quota(
            server,
            store,
            quota_limit.limit,
            quota_limit.exempt_bytes,
            application,
            self.limits.max_value_bytes,
        )
        self.attempts = Attempts(server, store, application)
        self.user_check = UserCheck(server, store)
        self._authorship = Authorship(server, store, time_of_day)
        server.admission.guard_commands(
            allowed_when_full=self.quota.fits_on_full_disk,
            check=self._check_command,
            admit=self._admit_command,
        )
        store.use_clock(clock.seconds)
        self._forwarding = forwarding = Forwarding(server, store, clock, retrier)
        self._concurrency_limit = ConcurrencyLimit(
            clock, tuning.least_write_rate, server
        )
        self.batcher = WriteBatcher(
            server,
            clock,
            self._concurrency_limit,
            self._write_deadline,
            self._propose,
            self.refusal,
            max_keys=tuning.batch_keys,
            max_bytes=tuning.batch_bytes,
            result_bytes=tuning.batch_result_bytes,
            max_open=tuning.open_batches,
        )
        self.load_shedder = LoadShedder(clock)
        self.write_queue = WriteQueue(
            clock,
            self._concurrency_limit,
            self.load_shedder,
            timeout=write_timeout,
            max_bytes=tuning.unparsed_bytes,
            refusal=lambda: self.refusal(Overloaded()),
            is_serving=lambda: self.obstacle(Need.CONSENSUS) is None,
        )
        self._shared_entries = SharedEntries(self.batcher, tuning)
        self.count_forwarded = forwarding.count
        self.read_level = read_level
        self.history = store.history
        store.on_garbage = _GarbageCollector(store, clock).schedule
        store.on_erasure = lambda: clock.callLater(0, compact_log, server)
        self.changes = ClusterChanges(
            server, clock, forwarding, on_follower, change_timeout, self._refuse
        )
        self.accounts = AccountsMonitor(server, store)
        self.roster = RosterKeeper(server, store, clock, self.write, self.accounts)

    def _check_command(self, command: bytes) -> None:
        self.quota.check(command)
        self.gate.accept(command)

    def _admit_command(
        self, command: bytes, since: int | None, users_revision: int | None
    ) -> Deferred[Applied] | None:
        self._authorship.admit(command)
        self.user_check.admit(command, users_revision)
        return self.attempts.admit(command, since, users_revision)

    def prepare_to_hand_over(self) -> None:
        """Forward writes from now on, because clients still take this node to lead."""
        self._on_follower = _FORWARD
        self._is_handing_over = True

    def drain(self, seconds: float) -> Deferred[None]:
        """See :meth:`hraftd.node.gateway.forwarding.Forwarding.drain`."""
        return self._forwarding.drain(seconds)

    # Requests that any node serves.

    @property
    def leads(self) -> bool:
        return self._server.leads

    @property
    def term(self) -> int:
        return self._server.consensus.current_term

    @property
    def is_suspect(self) -> bool:
        """Whether this node refuses requests, because its data may be wrong."""
        return self._server.health.is_suspect

    def obstacle(self, need: Need) -> Refusal | None:
        """Return why this node's condition rules out a kind of request, if it does."""
        return availability.refusal(self._server, need)

    @property
    def applied_index(self) -> int:
        """The last applied index as clients see it, including any restore offset."""
        return self.store.client_index(self._server.last_applied)

    def take_snapshot(self) -> Deferred[Snapshot]:
        """Take a snapshot on this node and compact its log."""
        seconds = self._snapshot_timeout
        return with_timeout(
            self._clock,
            seconds,
            self._server.take_snapshot().addErrback(snapshot_refusal),
            lambda: Failure(
                unavailable(
                    ErrorCode.NOT_READY,
                    f"the snapshot is still in progress after {seconds:g} seconds; "
                    "try again",
                )
            ),
        )

    # Requests that only the leader serves.

    def write(
        self,
        command: Command,
        on_follower: OnFollower | None = None,
        since: int | None = None,
        user: Writer | None = None,
        address: str = "",
    ) -> Deferred[Written]:
        """
        Replicate and apply a command in an entry of its own.

        A command with an idempotency key (:class:`~hraftd.node.kv.commands.Idempotent`)
        is safe to retry. If it has already been applied with that idempotency key, it
        is not applied again, and the original outcome and index are returned. If the
        idempotency key was used for a different command, the write is refused.

        :param on_follower: ``None`` for the node's default.
        :param since: for the leader's check; see
            :mod:`hraftd.node.gateway.writes.attempts`.
        :param user: the user who makes the write, if any; see
            :mod:`hraftd.node.gateway.writes.user_check`.
        :param address: the client's IP address, for the lasting history.
        :return: fires with the outcome, whose result is a type from
            :mod:`hraftd.node.kv.results`.
        :raises CodecError: if the command cannot be encoded.
        """
        if refusal := availability.refusal(self._server, Need.CONSENSUS):
            return fail(refusal)
        if not isinstance(command, Timestamped) and needs_time(command):
            assert not isinstance(
                command,
                RequireVersion
                | JournalEntry
                | SetAccounts
                | SetUsers
                | KeepHistory
                | EraseHistory,
            )
            # The leader fills in the time.
            command = Timestamped(0, command)
        policy = on_follower or self._on_follower
        users = () if user is None else (user,)

        def authors() -> tuple[Author, ...]:
            return (author_of(user, address),)

        if parts_of(command) > self._many_parts:
            done = Deferred.fromCoroutine(
                self._propose_in_steps(command, policy, since, users, authors)
            )
        else:
            encoded = encode_command(command)
            done = self._propose(encoded, policy, since, users, authors)
        done.addCallbacks(self._written, self._refuse, errbackArgs=(policy,))
        return self._write_deadline.wait(done, self._timeout_refusal)

    def _written(self, written: Written) -> Written:
        return outcome_of(written.index, written.result)

    def write_batched(
        self,
        write: Write | DeletePrefix,
        idempotency_key: str | None,
        size: int,
        on_follower: OnFollower | None = None,
        since: int | None = None,
        user: Writer | None = None,
        address: str = "",
    ) -> Pending[Written]:
        """
        Like :meth:`write`, but the entry may be shared with other clients' writes.

        :param idempotency_key: an optional idempotency key, which makes the write
            :class:`~hraftd.node.kv.commands.Idempotent`.
        :param size: the approximate size of the write, in bytes.
        :param since: an index that the client saw before its first attempt. The write
            is refused if its idempotency key may have been forgotten since then.
        """
        policy = on_follower or self._on_follower
        # Forwarding can delay a write, so it gets an index even if the client has none.
        if idempotency_key is None or (since is None and policy is not _FORWARD):
            return self._submit(
                write, idempotency_key, size, policy, None, user, address
            )
        if (renewed := self.attempts.renew(idempotency_key, since)) is not None:
            return self._submit(
                write, idempotency_key, size, policy, renewed, user, address
            )
        assert since is not None
        return Pending.run(
            self._check_again(
                write, idempotency_key, size, policy, since, user, address
            )
        )

    async def _check_again(
        self,
        write: Write | DeletePrefix,
        idempotency_key: str,
        size: int,
        policy: OnFollower,
        since: int,
        user: Writer | None,
        address: str,
    ) -> Written:
        """Refuse a write for its ``since``, unless this node has merely been behind."""
        self.check_write(policy)
        if self.attempts.is_ahead(since):
            await self.until_fresh(Consistency(ReadLevel.LINEARIZABLE))
        if (renewed := self.attempts.renew(idempotency_key, since)) is None:
            raise self.attempts.refusal(since)
        pending = self._submit(
            write, idempotency_key, size, policy, renewed, user, address
        )
        return await pending.as_deferred()

    def _submit(
        self,
        write: Write | DeletePrefix,
        idempotency_key: str | None,
        size: int,
        policy: OnFollower,
        since: int | None,
        user: Writer | None,
        address: str,
    ) -> Pending[Written]:
        """Add a write to a batch if possible, or else give it an entry of its own."""
        pending = None
        if not isinstance(write, DeletePrefix):
            pending = self.batcher.add(
                write, idempotency_key, since, size, policy, user, address
            )
        if pending is None:
            command = (
                write if idempotency_key is None else Idempotent(idempotency_key, write)
            )
            return Pending.of(self.write(command, policy, since, user, address))
        return pending

    def write_etcd(
        self, command: EtcdCommand, on_follower: OnFollower, user: Writer | None = None
    ) -> Pending[Written]:
        """Like :meth:`write`, but the entry is sent together with other clients'."""
        return (
            self._shared_entries.add(command, on_follower, user)
            or self.batcher.add_alone(command, on_follower, user)
            or Pending.of(self.write(command, on_follower, user=user))
        )

    def _timeout_refusal(self) -> Refusal:
        return unknown(
            f"timed out after {self._write_timeout:g} seconds; the write may or may "
            "not take effect"
        )

    def _propose(
        self,
        encoded: bytes,
        policy: OnFollower,
        since: int | None,
        users: Sequence[Writer],
        authors: FindAuthors,
    ) -> Deferred[Written]:
        """Propose or forward a command; its outcome has the index for clients."""
        if self._authorship.is_needed(encoded):
            signed = self._authorship.sign(encoded, authors)
            return self._send(signed, policy, since, users, None, _USERS_RETRIES)
        return self._send(encoded, policy, since, users, authors, _USERS_RETRIES)

    def _send(
        self,
        encoded: bytes,
        policy: OnFollower,
        since: int | None,
        users: Sequence[Writer],
        authors: FindAuthors | None,
        retries: int,
    ) -> Deferred[Written]:
        """
        Make an attempt, and another if the leader knows more than this node.

        :param authors: ``None`` if the command is signed already.
        :param retries: how often to wait for a change of the users.
        """

        # One errback serves both cases, because every write pays for it.
        def send_again(failure: Failure) -> Deferred[Written]:
            if authors is not None and lacks_authors(failure):
                signed = self._authorship.sign(encoded, authors)
                return self._send(signed, policy, since, users, None, retries)
            if not (retries and has_outdated_users(failure)):
                return fail(failure)
            waited: Deferred[None] = deferLater(self._clock, RETRY_SECONDS)
            return waited.addCallback(
                lambda _: self._send(
                    encoded, policy, since, users, authors, retries - 1
                )
            )

        return self._attempt(encoded, policy, since, users).addErrback(send_again)

    def _attempt(
        self,
        encoded: bytes,
        policy: OnFollower,
        since: int | None,
        users: Sequence[Writer],
    ) -> Deferred[Written]:
        try:
            revision = self.user_check.revision_for(users)
            # The leader checks this too; this saves the trip.
            self.gate.check(encoded)
        except Overloaded:
            return fail()
        if policy is not _FORWARD and not (self._is_handing_over and self.leads):
            if not self._server.leads and self._awaits_new_leader(policy):
                waited: Deferred[None] = deferLater(self._clock, RETRY_SECONDS)
                return waited.addCallback(
                    lambda _: self._attempt(encoded, policy, since, users)
                )
            command = self._forwarding.propose(encoded, since, revision)
        else:
            command = self._forwarding.at_leader(
                lambda: self._forwarding.propose(encoded, since, revision),
                ClientRequest(encoded, since, revision),
                self._write_timeout,
            )
        weight = self.store.command_weight(encoded)
        return self._concurrency_limit.track(weight, len(encoded), command)

    def _awaits_new_leader(self, policy: OnFollower) -> bool:
        """Return whether there will probably be a leader to redirect to in a moment."""
        if policy is not OnFollower.REDIRECT or self._server.status().leader:
            return False
        staleness = self._server.health.staleness
        return staleness is not None and staleness < TRANSFER_SECONDS

    async def _propose_in_steps(
        self,
        command: Command,
        policy: OnFollower,
        since: int | None,
        users: Sequence[Writer],
        authors: FindAuthors,
    ) -> Written:
        """Encode a large command, pausing to let other work run, then propose it."""
        steps = encode_in_steps(command, self.tuning.encoded_parts)
        # The parsed command takes several times as much memory as its encoding.
        del command
        call_later = self._clock.callLater
        await pause(call_later)
        encoded = await run_in_steps(steps, call_later)
        applied = await self._propose(encoded, policy, since, users, authors)
        # Yield again: the last step of applying was slow, and the response may be too.
        await pause(call_later)
        return applied

    def check_write(self, on_follower: OnFollower | None) -> None:
        """
        Check that this node would currently propose or forward a write.

        :param on_follower: as for :meth:`write`.
        :raises Refusal: if it would not.
        """
        availability.require(self._server, Need.CONSENSUS)
        policy = on_follower or self._on_follower
        if not self._server.leads and policy is not OnFollower.FORWARD:
            raise self.refusal(NotLeader(self._server.status().leader), policy)

    def refusal(
        self, error: Exception, on_follower: OnFollower | None = None
    ) -> Exception:
        """
        Convert the error of a failed request into what the client should see.

        :param on_follower: as for :meth:`write`.
        :return: a :exc:`Refusal`, or the error itself if it is unexpected.
        """
        match error:
            # A server that names itself does not really know a leader, and redirecting
            # to it would send the client round in circles.
            case NotLeader(leader=leader) if (
                leader is not None and leader.id != self._server.server_id
            ):
                policy = on_follower or self._on_follower
                can_redirect = leader.http and leader.http.isascii()
                redirects = policy is OnFollower.REDIRECT and can_redirect
                return Refusal(
                    ErrorCode.NOT_LEADER,
                    "not the leader",
                    status=307 if redirects else 421,
                    leader=leader,
                )
            case Overloaded(cause=Cause.USER_CHANGED):
                return unavailable(ErrorCode.NOT_READY, str(error), error.cause)
            case TimeoutError():
                return self._timeout_refusal()
            case NotLeader() | LeaderUnreachable():
                return (
                    availability.refusal(self._server, Need.CONSENSUS)
                    or availability.leaderless(self._server)
                    or refusal_of(error)
                    or error
                )
            case _:
                return refusal_of(error) or error

    def _refuse(self, failure: Failure, on_follower: OnFollower) -> Failure:
        error = failure.value
        assert isinstance(error, Exception)
        refusal = self.refusal(error, on_follower)
        if isinstance(refusal, Refusal | CancelledError):
            without_traceback(failure, Exception)
        return failure if refusal is error else Failure(refusal)


@define
class _GarbageCollector:
    """Frees the data that a large write has replaced, in steps between other work."""

    _store: KeyValueStore
    _clock: IReactorTime
    _is_scheduled: bool = False

    def schedule(self) -> None:
        """Take the next step soon."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(_GARBAGE_SECONDS, self._step)

    def _step(self) -> None:
        self._is_scheduled = False
        if self._store.free_garbage():
            self.schedule()
