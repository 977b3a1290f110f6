"""
One member's copy of the replicated object, built by applying the store's journal.

The journal is applied by a generator that yields after each call and each part of a
checkpoint. :meth:`Replica.poll` advances the generator for a few milliseconds at a
time, so that neither a long journal nor a large object delays heartbeats. The copy may
lag behind the journal meanwhile, which delays only this member's own calls and reads.
"""

from __future__ import annotations

from itertools import islice, zip_longest
from typing import TYPE_CHECKING, Protocol

from attrs import evolve

from hraftd.client.errors import OutcomeUnknown
from hraftd.replicated.journal.batches import asks_for_checkpoint, decode_batch
from hraftd.replicated.journal.checkpointing import Checkpointer
from hraftd.replicated.journal.outcomes import encode_outcome
from hraftd.replicated.journal.replays import Replay
from hraftd.replicated.journal.results import copy_outcome
from hraftd.replicated.upgrades.edits import Incompatible

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hraftd.node.kv.journal import Journal
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.replicated.checkpoints.checksum_reports import ChecksumReports
    from hraftd.replicated.classes import Application, Command, Outcome
    from hraftd.replicated.journal.batches import Batch, Ledger
    from hraftd.replicated.journal.locking import ReadWriteLock
    from hraftd.replicated.journal.remote_calls import RemoteCalls
    from hraftd.replicated.journal.versions import Versions


#: How long one :meth:`Replica.poll` works, unless a single step takes longer.
SLICE_SECONDS = 0.005

#: About this many of the latest commands count towards their average duration.
_AVERAGED = 32


class Listener(Protocol):
    """Receives the results and exceptions of the calls made in one session."""

    session: int

    def applied(self, batch: Batch, outcomes: list[Outcome]) -> None: ...


class Replica[State]:
    """One member's copy of the replicated object, and its position in the journal."""

    def __init__(
        self,
        application: Application[State],
        store: KeyValueStore,
        checksum_reports: ChecksumReports,
        seconds: Callable[[], float],
        lock: ReadWriteLock,
        versions: Versions,
        *,
        allows_edits: bool = False,
    ) -> None:
        """
        Create an empty copy.

        :param lock: held for writing while commands run.
        :param allows_edits: see :class:`hraftd.replicated.journal.replays.Replay`.
        """
        self._allows_edits = allows_edits
        self.application = application
        self.checkpointer = Checkpointer(application, store, versions, seconds)
        self.listener: Listener | None = None
        self._store = store
        self._max_sessions = store.tuning.shared.sessions
        self._checksum_reports = checksum_reports
        self._seconds = seconds
        #: How long a command has lately taken to run, on average.
        self.command_seconds = 0.0
        self._commands_averaged = 0
        self._lock = lock
        self._versions = versions
        #: Outside :meth:`poll`, the object in it is always between two commands.
        self._contents = self.checkpointer.empty()
        #: The contents reflect all entries of this epoch before this position, and
        #: perhaps some calls of the next entry. Only a restore changes the epoch.
        self.epoch = self.position = 0
        #: Checks the entries that the journal had when it was first applied. It is
        #: ``None`` only from a load until the first entry after it.
        self._replay: Replay | None = None
        #: Since when the next command has been waiting for readers.
        self._blocked_since: float | None = None
        #: Until when a backlog of commands may keep readers waiting.
        self._priority_ends = 0.0
        #: The unfinished steps of following the journal. Nothing else changes the
        #: contents, so commands, checkpoints and loads never overlap.
        self._following: Iterator[None] | None = None
        #: Whether :meth:`request_check` has been called, and the check has not ended.
        self.is_checking = False

    @property
    def state(self) -> State:
        return self._contents.state

    @property
    def ledger(self) -> Ledger:
        return self._contents.ledger

    @property
    def remote_calls(self) -> RemoteCalls:
        return self._contents.remote_calls

    @property
    def progress(self) -> tuple[int, int]:
        """How far this copy has applied the journal, as ``(epoch, position)``."""
        return self.epoch, self.position

    @property
    def journal(self) -> Journal:
        return self._store.journal

    @property
    def target(self) -> tuple[int, int]:
        journal = self._store.journal
        return journal.epoch, journal.end

    @property
    def has_work(self) -> bool:
        is_busy = self._following is not None or self.checkpointer.is_busy
        return is_busy or self.is_checking or self.progress != self.target

    @property
    def is_blocked(self) -> bool:
        """Whether there is nothing to do until the lock becomes available."""
        return self._blocked_since is not None

    def may_need(self, command: str) -> bool:
        """Return whether a class needs a command in order to apply the journal."""
        line = f"{command}()"
        return line in self.ledger.used or self.checkpointer.may_need(line)

    def request_check(self) -> None:
        """Have :meth:`poll` report a change that no command has made."""
        self.is_checking = True

    def poll(self) -> None:
        """
        Spend a few milliseconds applying the journal and taking checkpoints.

        This never waits for readers; see :attr:`is_blocked`.

        :raises Incompatible: if this version of the class cannot apply the journal.
        """
        deadline = self._seconds() + SLICE_SECONDS
        following = self._following = self._following or self._follow()
        for _ in following:
            if self._blocked_since is not None or self._seconds() >= deadline:
                break
        else:
            self._following = None
        has_priority = (
            self._following is not None and self._seconds() < self._priority_ends
        )
        only_reads = self.checkpointer.is_encoding
        if self._blocked_since is None and (only_reads or not has_priority):
            self._lock.end_write()

    def _record_duration(self, seconds: float) -> None:
        count = self._commands_averaged = min(self._commands_averaged + 1, _AVERAGED)
        self.command_seconds += (seconds - self.command_seconds) / count

    def _wait_for_readers(self) -> Iterator[None]:
        self._blocked_since = self._seconds()
        yield
        while not self._lock.try_write():
            yield
        # Commands keep the lock for as long as the readers did. With one slice each
        # time, slow queries would make this copy fall further and further behind.
        now = self._seconds()
        self._priority_ends = now + (now - self._blocked_since)
        self._blocked_since = None

    def _follow(self) -> Iterator[None]:
        while self.progress != self.target or self.checkpointer.is_requested:
            journal = self._store.journal
            if journal.epoch != self.epoch or self.position < journal.start:
                yield from self._load(journal.epoch, journal.start, journal.checkpoint)
                continue
            if self._replay is None:
                self._replay = Replay(
                    self.application,
                    self._versions,
                    journal,
                    allows_edits=self._allows_edits,
                )
                yield from self._replay.prepare()
                continue
            if self.checkpointer.is_requested:
                yield from self._take_checkpoint(is_shared=False)
                self.checkpointer.end_request()
                continue
            entry = journal.entries[self.position - journal.start]
            yield from self._apply(entry)
            if self.position == self._replay.end:
                self._replay.finish()
            if self._replay.has_checksums_at(self.position) or (
                asks_for_checkpoint(entry) and not self._has_later_checkpoint()
            ):
                yield from self._take_checkpoint(is_shared=True)
        if self.is_checking:
            yield from self.checkpointer.check_unchanged(self._contents)
            self.is_checking = False

    # Calls.

    def _apply(self, entry: bytes) -> Iterator[None]:
        batch = decode_batch(entry)
        if not self.ledger.admit(batch, self.position + 1, self._max_sessions):
            self.position += 1
            return
        self.application.check_supports(batch.needs)
        # The sender may have counted on a command that this ledger has since retired.
        called = {f"{name}()" for name in {name for name, _ in batch.calls}}
        self.application.check_supports(called)
        self.ledger.used |= called
        if self._replay is not None and self.position < self._replay.end:
            self._replay.record(batch, self.ledger)
        listener = self.listener
        is_own = listener is not None and batch.session == listener.session
        outcomes: list[Outcome] = []
        outvoted = self._versions.outvoted_commands(self.ledger)
        for (name, encoded), tag in zip_longest(batch.calls, batch.tags):
            if tag and (earlier := self.remote_calls.find(tag)) is not None:
                outcomes.append(earlier)
                continue
            command = self.application.commands[name]
            try:
                arguments = command.decode(encoded)
            except TypeError as error:
                raise Incompatible(
                    f"an earlier call to {name} is incompatible with this version of "
                    f"{self.application.name}: {error}"
                ) from None
            if not self._lock.try_write():
                yield from self._wait_for_readers()
            began = self._seconds()
            outcome = self._run(command, arguments)
            self._record_duration(self._seconds() - began)
            if name in outvoted:
                if tag:
                    self.remote_calls.record(tag, b"")
                unknown = OutcomeUnknown(f"the call has run, but {outvoted[name]}")
                outcomes.append((None, unknown))
            elif tag:
                data = encode_outcome(self.application, command, outcome)
                self.remote_calls.record(tag, data)
                outcomes.append((data, None))
            elif is_own:
                outcomes.append((yield from copy_outcome(name, outcome)))
            # An exception's traceback leads to this frame, which must not lead back.
            del outcome
            yield
        self.position += 1
        if batch.calls:
            self.checkpointer.record_calls(len(entry))
        if batch.report is not None:
            self._checksum_reports.record(batch.member, batch.report)
            self._confirm()
        if listener is not None and is_own:
            listener.applied(batch, outcomes)
        del outcomes

    def _run(self, command: Command, arguments: dict[str, object]) -> Outcome:
        """Run one command. The simulator overrides this method to add checks."""
        return command.run(self.state, arguments)

    # Checkpoints.

    def _confirm(self) -> None:
        """Make this member the source of its copy, if the others have confirmed it."""
        contents = self._contents
        versions = self._versions
        if contents.source != versions.member and self._checksum_reports.confirms(
            contents.loaded, versions.others, versions.voters()
        ):
            self._contents = evolve(contents, source=versions.member)

    def _has_later_checkpoint(self) -> bool:
        """
        Return whether a checkpoint at the current position would be redundant.

        It is if the journal already has a later checkpoint, or has a later batch that
        asks all members to take one.
        """
        journal = self._store.journal
        if journal.epoch != self.epoch or self.position < journal.start:
            return True
        later = islice(journal.entries, self.position - journal.start, None)
        return any(map(asks_for_checkpoint, later))

    def _take_checkpoint(self, *, is_shared: bool) -> Iterator[None]:
        """
        Encode a checkpoint, check it against any replay, and store it.

        :param is_shared: whether all members take it, and compare their reports.
        """
        checkpoint = yield from self.checkpointer.encode(self._contents, self.position)
        if checkpoint is None:
            yield from self._compare_unstored(is_shared=is_shared)
            return
        if self._replay is not None:
            self._replay.check(checkpoint.report)
        self.checkpointer.store(checkpoint, self.epoch)
        if is_shared:
            self._checksum_reports.record_own(checkpoint.report)

    def _compare_unstored(self, *, is_shared: bool) -> Iterator[None]:
        """
        Compare the checksums of a copy that cannot be stored in a checkpoint.

        An edit of the class may be the reason why it cannot be stored.
        """
        report = yield from self.checkpointer.inspect(self._contents, self.position)
        if report is None:
            return
        if self._replay is not None:
            self._replay.check(report)
        if is_shared:
            self._checksum_reports.record_private(report)

    def _load(self, epoch: int, position: int, chunks: list[bytes]) -> Iterator[None]:
        """Replace this copy with a checkpoint. Readers see the old one until then."""
        self._contents = yield from self.checkpointer.load(chunks)
        self.epoch = epoch
        self.position = position
        self._replay = None
        self._checksum_reports.reset()
