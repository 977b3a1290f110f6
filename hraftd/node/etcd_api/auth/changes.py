"""
Replicates changes to the accounts.

The receiving node edits a copy of the current accounts, and proposes all of it. The
command takes effect only if no other change has come first; otherwise the node starts
again, including the check of the user's rights. A node has one such command in flight,
and the changes that arrive meanwhile share the next.

Authentication is enabled only once every member has reported that it knows of accounts
(:mod:`hraftd.node.gateway.etcd.accounts_monitor`). Each earlier change asks for those
reports too, so a member that fails after any of them does not prevent enabling.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.execution import TIMED_OUT
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.pending import Pending
from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.commands import SetAccounts
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unavailable

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.web.context import SiteContext

#: How long enabling waits for the members' reports; etcdctl gives up after 5 seconds.
_ANNOUNCE_SECONDS = 3.0

#: The pause before the members are asked again.
_POLL_SECONDS = 0.05

#: How long a change may wait for others, at this node or elsewhere.
_QUEUE_SECONDS = 30.0

#: How many changes share a command. Each of them copies all the accounts.
_MAX_BATCH = 16


class _Change(msgspec.Struct, eq=False):
    edit: Callable[[Accounts], None]
    deadline: float
    #: Fires early if the client gives up.
    done: Deferred[int | None]


class AccountChanges:
    """Changes the accounts through one node, which need not be the leader."""

    def __init__(self, backend: Backend, context: SiteContext) -> None:
        self._backend = backend
        self._context = context
        self._queue: list[_Change] = []
        self._is_draining = False

    async def apply(self, edit: Callable[[Accounts], None]) -> int | None:
        """
        Edit the accounts, and return the index of the change, if there was any.

        :raises Refusal: as for a write, or if the result would exceed a limit.
        """
        deadline = self._context.clock.seconds() + _QUEUE_SECONDS
        done = Deferred[int | None]()
        self._queue.append(_Change(edit, deadline, done))
        if not self._is_draining:
            Pending.run(self._drain())
        return await done

    async def _drain(self) -> None:
        self._is_draining = True
        while self._queue:
            # A later change needs a later read, in case it is refused or has no effect.
            waiting = self._queue[:]
            outcomes: dict[_Change, Failure | int | None]
            try:
                await self._backend.until_fresh()
                outcomes = await self._attempt(waiting[:_MAX_BATCH])
            except Exception:
                outcomes = {change: Failure() for change in waiting}
            for change, outcome in outcomes.items():
                if not change.done.called:
                    change.done.callback(outcome)
            self._queue = [it for it in self._queue if not it.done.called]
        self._is_draining = False

    async def _attempt(
        self, changes: list[_Change]
    ) -> dict[_Change, Failure | int | None]:
        """Try the first few changes; return their outcomes, or none on a conflict."""
        unchanged = accounts = (self._backend.store.accounts or Accounts()).successor()
        errors: dict[_Change, Failure | None] = {}
        for change in changes:
            try:
                edited = self._edited(accounts, change)
            except Exception:
                errors[change] = Failure()
                continue
            # Rights are checked against the stored accounts, not against this batch.
            goes_alone = _authority(edited) != _authority(accounts)
            if not (goes_alone and errors):
                accounts = edited
                errors[change] = None
            if goes_alone:
                break
        index = None
        try:
            if accounts != unchanged and (index := await self._store(accounts)) is None:
                return {}
        except Refusal:
            return {change: Failure() for change in errors}
        return {change: error or index for change, error in errors.items()}

    def _edited(self, accounts: Accounts, change: _Change) -> Accounts:
        """Return a copy with a change, or raise the error for its client."""
        if change.done.called or self._context.clock.seconds() >= change.deadline:
            raise unavailable(ErrorCode.OVERLOADED, TIMED_OUT)
        edited = Accounts.decode(accounts.encode())
        change.edit(edited)
        if limit := edited.exceeded_limit:
            raise wire.etcd_refusal(400, limit)
        return edited

    async def _store(self, accounts: Accounts) -> int | None:
        """Return the index of the write, or ``None`` if another has come first."""
        gateway = self._context.gateway
        if self._backend.store.accounts is not None and not accounts.is_announced:
            await self._announce(accounts)
        applied = await gateway.write(SetAccounts(accounts), OnFollower.FORWARD)
        return applied.index if applied.result is True else None

    async def _announce(self, accounts: Accounts) -> None:
        """Set ``is_announced`` if that is true; raise ``Refusal`` if it has to be."""
        clock = self._context.clock
        end = clock.seconds() + (_ANNOUNCE_SECONDS if accounts.is_enabled else 0.0)
        while (unaware := await self._unaware_members()) and clock.seconds() < end:
            await deferLater(clock, _POLL_SECONDS)
        accounts.is_announced = not unaware
        if unaware and accounts.is_enabled:
            raise wire.etcd_refusal(
                412,
                f"cannot enable authentication, because {', '.join(unaware)} may not "
                "know that there are users, and would keep serving everyone; start or "
                "remove each such member, run it with hraftd-etcd, and try again",
            )

    async def _unaware_members(self) -> list[str]:
        """Return the members that do not report having saved the accounts."""
        server = self._context.server
        others = [
            it for it in server.configuration.servers if it.id != server.server_id
        ]
        addresses = [it.raft for it in others]
        statuses = await self._context.members.statuses_of(addresses)
        unaware = [
            member.id
            for member, status in zip(others, statuses, strict=True)
            if not (status.etcd_auth and status.me.id == member.id)
        ]
        if not self._context.gateway.accounts.is_saved:
            unaware.append(server.server_id)
        return unaware


def _authority(accounts: Accounts) -> object:
    """Return all that decides who may change the accounts."""
    return accounts.is_enabled, accounts.token_key, accounts.root_passwords
