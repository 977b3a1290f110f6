"""
Removes every trace of a retired command from a member, so that its code can be deleted.

Each member takes these steps by itself, and warns until it has finished:

1. It waits until no other member can call the command.
2. It takes a checkpoint, whose ledger no longer requires the command.
3. It takes a snapshot, and drops the whole log before it. Otherwise it would replay the
   old calls after a crash, or send them to a new or lagging member.

Nothing here is stored. A member repeats the last step each time it starts with a
retired command, and starts over if a restore or a rollback brings the command back.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hraftd.errors import SnapshotImpossible, Stopped

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.replicated.journal.replica import Replica
    from hraftd.replicated.journal.versions import Versions
    from hraftd.replicated.runtime.calls import CallSender
    from hraftd.server.raft_server import RaftServer

#: The pause between attempts, unless a checkpoint or a snapshot is still in progress.
RETRY_SECONDS = 1.0


class Retirement:
    """Takes one member through the retirement of its class's retired commands."""

    def __init__(
        self,
        replica: Replica[Any],
        versions: Versions,
        sender: CallSender,
        server: RaftServer,
        clock: IReactorTime,
    ) -> None:
        commands = replica.application.commands
        self._names = [name for name, each in commands.items() if each.is_retired]
        self._replica = replica
        self._versions = versions
        self._sender = sender
        self._server = server
        self._clock = clock
        #: The journal's epoch, and a log index by which the last call had been applied.
        self._last_trace: tuple[int, int] | None = None
        self._next_attempt = 0.0
        self._is_saving = False

    def problems(self) -> list[str]:
        """Return a warning for each retired command that cannot be deleted yet."""
        found = []
        for name in self._names:
            if callers := self._versions.possible_callers(self._replica.ledger, name):
                reason = f"it has not been retired on {', '.join(callers)}"
            elif not self._is_finished:
                reason = "this member still stores calls that may need it"
            else:
                continue
            found.append(f"do not delete the retired command {name} yet: {reason}")
        return found

    @property
    def _is_forgotten(self) -> bool:
        return not any(map(self._replica.may_need, self._names))

    @property
    def _is_finished(self) -> bool:
        if self._last_trace is None or not self._is_forgotten:
            return False
        epoch, index = self._last_trace
        log = self._server.consensus.log
        return epoch == self._replica.target[0] and log.first_index > index

    def poll(self) -> None:
        """Take the next step. Call this only once the replica has caught up."""
        replica = self._replica
        if not self._names or self._is_finished:
            return
        is_callable = any(
            self._versions.possible_callers(replica.ledger, n) for n in self._names
        )
        if is_callable or not self._is_forgotten or replica.epoch != replica.target[0]:
            self._last_trace = None
        elif self._last_trace is None or self._last_trace[0] != replica.epoch:
            # Only a snapshot that begins later is certain to have the new checkpoint.
            index = self._server.consensus.log.last_index + 1
            self._last_trace = replica.epoch, index
        is_busy = self._is_saving or replica.checkpointer.is_busy
        if is_callable or is_busy or self._clock.seconds() < self._next_attempt:
            return
        self._next_attempt = self._clock.seconds() + RETRY_SECONDS
        log = self._server.consensus.log
        if self._last_trace is None or log.last_index < self._last_trace[1]:
            # This also appends the entry that a new snapshot needs.
            self._sender.wants_checkpoint = True
            return
        self._is_saving = True
        saving = self._server.take_snapshot(trim=True)
        saving.addErrback(lambda failure: failure.trap(SnapshotImpossible, Stopped))
        saving.addCallback(self._saved)

    def _saved(self, _: object) -> None:
        self._is_saving = False
        if not self._is_finished:
            # The snapshot already existed, so choose a later index.
            self._last_trace = None
