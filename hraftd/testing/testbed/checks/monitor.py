"""
Passes everything that simulated servers do to the checks.

:class:`Monitor` reports what each server writes, sends, applies and restores to
:class:`~hraftd.testing.testbed.checks.observer.Observer`, which checks the invariants.
It checks a server after each event that changes the server's state, and checks all
servers together whenever the leader changes. It also compares state machines: two that
have applied the same entries must be equal.

An exception raised inside the code under test may end up in a Deferred that nothing
handles. The first violation is therefore kept in :attr:`Monitor.violation`, even if its
exception is lost.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import define

from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.invariants import InvariantViolated, check_group, require
from hraftd.raft.messages import RequestVote, RequestVoteResponse
from hraftd.testing.testbed.checks.lease_rules import LeaseRules
from hraftd.testing.testbed.checks.observer import Observer
from hraftd.testing.testbed.trace import shortened

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hraftd.common.tuning import Tuning
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Call, Piece, Request, Response, Snapshot
    from hraftd.raft.ready import Ready
    from hraftd.server.raft_server import RaftServer
    from hraftd.testing.testbed.trace import Transcript

#: The methods of a server that return a Deferred to clients and operators.
_REQUEST_METHODS = (
    "add_server",
    "ask_leader",
    "propose",
    "read_barrier",
    "remove_server",
    "take_snapshot",
    "transfer_leadership",
)


def state_of(store: KeyValueStore) -> tuple[object, ...]:
    """
    Return the contents of a store in a form that can be compared.

    The result holds the keys, the number of idempotency keys, the store's clock, the
    number of keys with a TTL, and the time that each key has left.
    """
    keys = store.page("", None, 99).items
    left = [store.left(key) for key, _ in keys]
    return keys, store.idempotency_keys, store.clock, store.deadlines, left


class MonitoredStore(KeyValueStore):
    """The real store, extended to compare itself with its peers after each command."""

    def __init__(self, server_id: str, monitor: Monitor, tuning: Tuning) -> None:
        super().__init__(tuning)
        self._server_id = server_id
        self._monitor = monitor

    def apply(self, index: int, command: bytes) -> object:
        result = super().apply(index, command)
        self._monitor.applied(self._server_id, index, self)
        return result

    def apply_in_steps(
        self, index: int, command: bytes
    ) -> Generator[None, None, object] | None:
        """
        Apply a large command in steps, with up to six extra steps that do nothing.

        The store is then checked, as in :meth:`apply`.
        """
        steps = super().apply_in_steps(index, command)
        return None if steps is None else self._compared(index, steps)

    def _compared(
        self, index: int, steps: Generator[None, None, object]
    ) -> Generator[None, None, object]:
        for _ in range(index % 7):
            yield
        result = yield from steps
        self._monitor.applied(self._server_id, index, self)
        return result


@define(eq=False)
class _MonitoredServer:
    """A running server, and its state when it was last checked."""

    core: ConsensusModule
    store: MonitoredStore
    has_lease: Callable[[], bool]
    #: The fields that are compared to detect a change.
    fingerprint: tuple[object, ...] = ()
    led_term: int | None = None
    last_index: int = 0
    last_term: int = 0


class Monitor:
    """
    Checks all servers in one simulation.

    :ivar violation: the first error; ``None`` if there was none.
    :ivar on_elected: called with the id and term of each newly elected leader.
    """

    def __init__(self, transcript: Transcript) -> None:
        self.observer = Observer()
        self.leases = LeaseRules()
        self.violation: BaseException | None = None
        self.on_elected: Callable[[str, int], object] = lambda *_: None
        self._transcript = transcript
        self._watched: dict[str, _MonitoredServer] = {}
        #: The contents of the store after the command at each index.
        self._states: dict[int, tuple[object, ...]] = {}
        #: The last index and digest of each snapshot that has already been checked.
        self._compared: set[tuple[int, bytes]] = set()

    def record_error(self, error: BaseException) -> None:
        """Record an error, unless one has already been recorded."""
        if self.violation is None:
            self.violation = error
            self._transcript.say("!", f"{type(error).__name__}: {error}")

    def failed(self, failure: Failure) -> None:
        assert failure.value is not None
        self.record_error(failure.value)

    def _show(self, check: Callable[..., object], *arguments: Any) -> None:
        try:
            check(*arguments)
        except InvariantViolated as error:
            self.record_error(error)
            raise

    # Servers starting and stopping.

    def enter(
        self,
        core: ConsensusModule,
        store: MonitoredStore,
        has_lease: Callable[[], bool],
    ) -> None:
        """Start monitoring a server that has just loaded its state from disk."""
        self._watched[core.server_id] = _MonitoredServer(core, store, has_lease)
        self._show(self.observer.observe, core)
        if core.log.snapshot is not None:
            self._show(self._compare_stored, core.server_id, core.log.snapshot, store)
        # The algorithm has no event hooks, so wrap its methods.
        ready = core.ready
        read_index = core.read_index
        restored = core.restored
        handle = core.handle

        def watched_handle(request: Request) -> Response:
            if not isinstance(request, RequestVote):
                return handle(request)
            why = core.why_no_vote(request)
            response = handle(request)
            assert isinstance(response, RequestVoteResponse)
            self._show(
                require,
                response.vote_granted == (why is None),
                f"{core.server_id} answered a vote request with {response}, but "
                f"why_no_vote() returned {why!r}",
            )
            return response

        def watched_ready(announce: int | None, applied: int | None = None) -> Ready:
            # The state on entry was already checked after the previous event.
            result = ready(announce, applied)
            if result.committed or result.confirmed_reads:
                self._show(self.observer.handed_out, core, result)
            return result

        def watched_read_index() -> int:
            round_ = read_index()
            self._show(self.observer.asked, core, round_)
            return round_

        def watched_restored(snapshot: Snapshot) -> None:
            self._transcript.count("restored", core.server_id, "restored a snapshot")
            self._show(self.observer.restored, core, snapshot)
            self._show(self._compare_stored, core.server_id, snapshot, store)
            restored(snapshot)

        vars(core).update(
            ready=watched_ready,
            read_index=watched_read_index,
            restored=watched_restored,
            handle=watched_handle,
        )

    def leave(self, server_id: str) -> None:
        self._watched.pop(server_id, None)

    def poll(self, server_id: str) -> None:
        """Run the invariant checks on a server whose state has changed."""
        watched = self._watched.get(server_id)
        if watched is None:
            return
        core = watched.core
        self._show(self.leases.check, core, watched.has_lease)
        log = core.log
        last_index = log.last_index
        last_term = log.last_term
        fingerprint = (
            core.current_term,
            core.voted_for,
            core.role.__class__,
            core.commit_index,
            core.stable_index,
            last_index,
            last_term,
            log.snapshot,
        )
        if fingerprint == watched.fingerprint:
            return
        watched.fingerprint = fingerprint
        self._show(self.observer.observe, core)
        if watched.last_index > log.snapshot_index and not log.matches(
            watched.last_index, watched.last_term
        ):
            self._transcript.count("truncated", server_id, "deletes entries")
        watched.last_index = last_index
        watched.last_term = last_term
        if core.led_term != watched.led_term:
            watched.led_term = core.led_term
            if core.led_term is not None:
                self._transcript.count(
                    "elected", server_id, f"leads term {core.led_term}"
                )
                self._show(self.observer.elected, core)
                self._show(self.on_elected, server_id, core.led_term)
            self._show(self.compare_all)

    def compare_all(self) -> None:
        """Check the invariants that relate all running servers to each other."""
        check_group([watched.core for watched in self._watched.values()])

    # Writes and messages.

    def saved(self, server_id: str, ready: Ready) -> None:
        self._show(self.observer.saved, server_id, ready)

    def compacted(
        self,
        server_id: str,
        snapshot: Snapshot,
        chunks: Sequence[Piece],
        first_index: int,
    ) -> None:
        """Check the snapshot that a server has just taken to compact its log."""
        self._transcript.count(
            "compacted",
            server_id,
            f"has a snapshot at entry {snapshot.last_index}; the log begins at "
            f"{first_index}",
        )
        self._show(
            self.observer.compacted, server_id, snapshot, tuple(chunks), first_index
        )
        self._show(self._compare_snapshot, server_id, snapshot, chunks)

    def noted_commit(self, server_id: str, index: int) -> None:
        self._show(self.observer.noted_commit, server_id, index)

    def called(self, server_id: str, call: Call) -> None:
        self._show(self.observer.called, server_id, call.request)
        self._show(self.leases.called, call)

    def answered(self, server_id: str, request: Request, response: Response) -> None:
        self._show(self.observer.answered, server_id, request, response)
        self.leases.answered(server_id, request, response)

    def expect_read_index(self, follower_id: str) -> Callable[[int], int]:
        """Return a function that checks the read index that a follower receives."""
        committed = max(self.observer.committed, default=0)

        def check(index: int) -> int:
            self._show(
                require,
                index >= committed,
                f"{follower_id} was given read index {index}, but entry {committed} "
                "was already committed when it asked",
            )
            return index

        return check

    # The state machines.

    def applied(self, server_id: str, index: int, store: KeyValueStore) -> None:
        """Compare a store with the other servers' stores at the same log index."""
        state = state_of(store)
        known = self._states.setdefault(index, state)
        self._show(
            require,
            known == state,
            lambda: shortened(
                f"the state of {server_id} after entry {index} is {state}, but other "
                f"servers had {known}"
            ),
        )

    def _compare_snapshot(
        self, server_id: str, snapshot: Snapshot, chunks: Sequence[Piece]
    ) -> None:
        which = snapshot.last_index, snapshot.digest
        if which in self._compared:
            # Another server had the same snapshot; the observer compares the chunks.
            return
        self._compared.add(which)
        store = KeyValueStore()
        restoration = store.restore()
        for chunk in chunks:
            restoration.add(chunk.data)
        restoration.finish()
        self._compare_stored(server_id, snapshot, store)

    def _compare_stored(
        self, server_id: str, snapshot: Snapshot, store: KeyValueStore
    ) -> None:
        state = state_of(store)
        index = snapshot.last_index
        while index and index not in self._states:
            # Only commands change a store, not configurations and no-ops.
            index -= 1
        known = self._states.get(index) or state_of(KeyValueStore())
        require(
            known == state,
            lambda: shortened(
                f"the snapshot of {server_id} at index {snapshot.last_index} contains "
                f"{state}, but should contain {known}"
            ),
        )


def record_questions(server: RaftServer) -> dict[Deferred[Any], str]:
    """
    Track a server's pending requests, and return them as a live mapping.

    Simulated clients time out after a few seconds, so they cannot distinguish a request
    that the server forgot from a slow one. The mapping exposes forgotten requests:
    after a graceful shutdown, the server must have answered every request.
    """
    unanswered: dict[Deferred[Any], str] = {}

    def recorded(name: str) -> Callable[..., Deferred[Any]]:
        ask = getattr(server, name)

        def asked(*arguments: Any, **more: Any) -> Deferred[Any]:
            answer: Deferred[Any] = ask(*arguments, **more)
            unanswered[answer] = name

            def answered(result: object) -> object:
                del unanswered[answer]
                return result

            return answer.addBoth(answered)

        return asked

    vars(server).update((name, recorded(name)) for name in _REQUEST_METHODS)
    return unanswered
