"""
Replicates changes to the accounts.

The receiving node edits a copy of the current accounts, and proposes all of it. The
command takes effect only if no other change has come first; otherwise the node starts
again, including the check of the user's rights.

Authentication is enabled only once every member has reported that it knows of accounts
(:mod:`hraftd.gateway.etcd.accounts_monitor`). Each earlier change asks for those
reports too, so a member that fails after any of them does not prevent enabling.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.task import deferLater

from hraftd.etcd_api import wire
from hraftd.etcd_api.execution import TIMED_OUT, TRY_SECONDS
from hraftd.gateway.forwarding import OnFollower
from hraftd.kv.accounts import Accounts
from hraftd.kv.commands import SetAccounts
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.etcd_api.backend import Backend
    from hraftd.web.context import SiteContext

#: How long enabling waits for the members' reports; etcdctl gives up after 5 seconds.
_ANNOUNCE_SECONDS = 3.0

#: The pause before the members are asked again.
_POLL_SECONDS = 0.05


class AccountChanges:
    """Changes the accounts through one node, which need not be the leader."""

    def __init__(self, backend: Backend, context: SiteContext) -> None:
        self._backend, self._context = backend, context

    async def apply(self, edit: Callable[[Accounts], None]) -> int | None:
        """
        Edit the accounts, and return the index of the change, if there was any.

        :raises Refusal: as for a write, or if the result would exceed a limit.
        """
        backend, clock = self._backend, self._context.clock
        end = clock.seconds() + TRY_SECONDS
        while True:
            await backend.until_fresh()
            current = backend.store.accounts or Accounts()
            edited = current.successor()
            edit(edited)
            edited.end_tokens_if_root_changed(current)
            if edited == current.successor():
                return None
            if limit := edited.exceeded_limit:
                raise wire.etcd_refusal(400, limit)
            if backend.store.accounts is not None and not edited.is_announced:
                await self._announce(edited)
            command = SetAccounts(edited)
            applied = await self._context.gateway.write(command, OnFollower.FORWARD)
            if applied.result is True:
                return applied.index
            if clock.seconds() >= end:
                raise unavailable(ErrorCode.OVERLOADED, TIMED_OUT)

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
        statuses = await self._context.statuses_of([it.raft for it in others])
        unaware = [
            member.id
            for member, status in zip(others, statuses, strict=True)
            if not (status.get("etcd_auth") and status["me"]["id"] == member.id)
        ]
        if not self._context.gateway.accounts.is_saved:
            unaware.append(server.server_id)
        return unaware
