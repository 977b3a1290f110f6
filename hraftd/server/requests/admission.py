"""
What a leader does to a command before it appends it: timestamp it, and check it.

Every command passes through here, whichever node and API received it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.common.causes import Cause
from hraftd.errors import Overloaded
from hraftd.raft.errors import NotLeader
from hraftd.raft.messages import NoOp
from hraftd.server.health import COPIES_ON_DISK

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hraftd.interfaces import Applied
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.health import Health
    from hraftd.server.leadership.transfers import Transfers

#: Large enough to delete one key. A delete of this size is accepted even when the disk
#: is full.
_SMALL_COMMAND_BYTES = 2048

type _Admit = "Callable[[bytes, int | None, int | None], Deferred[Applied] | None]"


@define(eq=False)
class Admission:
    """Decides which commands enter one leader's log."""

    _core: ConsensusModule
    _health: Health
    _transfers: Transfers
    allowed_when_full: Callable[[bytes], bool] = field(default=lambda _: True)
    check_command: Callable[[bytes], object] = field(default=lambda _: None)
    admit_command: _Admit = field(default=lambda *_: None)
    _stamp: Callable[[bytes], bytes | None] | None = None

    def admit(
        self, command: bytes, since: int | None, users_revision: int | None
    ) -> Deferred[Applied] | None:
        """Raise if a command is refused; return the outcome of an earlier attempt."""
        health = self._health
        self._core.check_leader()
        if health.is_suspect:
            # Followers of every release retry this until another server leads.
            raise NotLeader(None)
        if forming := health.forming:
            raise Overloaded(f"{forming.reason}; try again")
        if health.is_blocked_by_follower and (full := health.full_follower):
            raise Overloaded(
                f"the disk of a voter that the majority needs, {full[0]}, is full, and "
                "has no room even for deletes; enlarge it",
                Cause.DISK_FULL,
            )
        if health.free_disk_bytes is not None:
            self._charge_disk_space(command, health.free_disk_bytes)
        elif (full := health.full_follower) and not self.allowed_when_full(command):
            # Once that follower has no room at all, not even a delete is committed.
            raise Overloaded(
                f"the disk of a voter that the majority needs, {full[0]}, is full; "
                "until space is freed, keys can only be deleted; `hraftd status` says "
                "what to do",
                Cause.DISK_FULL,
            )
        self.check_command(command)
        return self.admit_command(command, since, users_revision)

    def guard_commands(
        self,
        *,
        allowed_when_full: Callable[[bytes], bool],
        check: Callable[[bytes], object],
        admit: _Admit,
    ) -> None:
        """
        Register the checks that a leader makes, in this order, before each append.

        :param allowed_when_full: returns whether a command is accepted even when the
            disk is full.
        :param check: may refuse a command by raising :exc:`~hraftd.errors.Overloaded`.
        :param admit: called with the command, its ``since`` and its ``users_revision``.
            It may refuse the command too, or return the outcome of an earlier attempt.
        """
        self.allowed_when_full = allowed_when_full
        self.check_command = check
        self.admit_command = admit

    def stamp_with(self, stamp: Callable[[bytes], bytes | None]) -> None:
        """
        Register a function that the leader calls to timestamp each new command.

        :param stamp: takes a command and returns the command to append to the log,
            which must have the same size. It may return ``None`` to postpone the
            command until this server is an established leader, or no longer leads.
        """
        self._stamp = stamp

    def stamped(self, payload: bytes | NoOp) -> bytes | NoOp | None:
        """Return the payload to append, or ``None`` if it must be postponed."""
        if self._transfers.current is not None:
            return None
        if self._stamp is None or isinstance(payload, NoOp):
            return payload
        return self._stamp(payload)

    def _charge_disk_space(self, command: bytes, free_bytes: int) -> None:
        """Deduct a command's size from the free disk space, or raise ``Overloaded``."""
        full = f"the disk of the leader, {self._core.server_id}, is full"
        if not self.allowed_when_full(command):
            raise Overloaded(
                f"{full}; until space is freed, keys can only be deleted; "
                f"{self._health.disk_advice}",
                Cause.DISK_FULL,
            )
        # Deletes grow the log too, and a node without any space cannot even start.
        is_small = len(command) <= _SMALL_COMMAND_BYTES
        if COPIES_ON_DISK * len(command) > free_bytes and not is_small:
            raise Overloaded(
                f"{full}, and there is not enough space to log this many deletes; "
                "enlarge the disk, or delete keys with large values one at a time, "
                "and then take a snapshot",
                Cause.DISK_FULL,
            )
        left = free_bytes - COPIES_ON_DISK * len(command)
        self._health.record_disk_space(max(0, left))
        self._health.charge_save()
