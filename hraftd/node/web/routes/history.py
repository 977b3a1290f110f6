"""The routes for the lasting history (:mod:`hraftd.node.kv.lasting`)."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

from twisted.internet.defer import succeed
from twisted.internet.task import deferLater

from hraftd.common.parsing import ReadLevel, quote_briefly
from hraftd.node.gateway.reads import Consistency
from hraftd.node.kv.commands import EraseHistory, KeepHistory
from hraftd.node.kv.lasting.reading import page_of_changes, page_of_values, write_id
from hraftd.node.web.app import new_app
from hraftd.node.web.fresh_reads import wait_until_fresh
from hraftd.node.web.parsing.headers import no_preconditions
from hraftd.node.web.parsing.history import CHANGES, VALUES, age, scopes, write_name
from hraftd.node.web.parsing.target import (
    ELSEWHERE,
    FRESH,
    consistency,
    on_follower,
    parse_index,
    query,
)
from hraftd.node.web.responses import answer
from hraftd.node.web.undo_plans import reverting, undoable_write
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unknown

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hraftd.node.kv.lasting.table import Change, Moment
    from hraftd.node.kv.scopes import Scope
    from hraftd.node.web.connections.backpressure import Output
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.context import SiteContext

#: How many seconds an erasure waits for the members to apply it, and between its polls.
_CONFIRM_SECONDS = 3.0
_POLL_SECONDS = 0.05

_LINEARIZABLE = Consistency(ReadLevel.LINEARIZABLE)


def _time(seconds: int) -> datetime | None:
    return datetime.fromtimestamp(seconds, UTC) if seconds else None


def _described(change: Change) -> dict[str, object]:
    return {
        "write": write_id(change),
        "index": change.index,
        "time": _time(change.time),
        "user": change.user,
        "address": change.address,
        "key": change.key,
        "old_value": None if change.old is None else change.old.decode(),
        "value": None if change.new is None else change.new.decode(),
        "temporary": change.is_temporary,
    }


class HistoryAPI:
    """The routes ``/history``, ``/export``, ``/undo`` and ``/kept-prefixes``."""

    app = new_app()

    def __init__(self, context: SiteContext) -> None:
        self._context = context
        self._gateway = context.gateway
        self._store = context.gateway.store
        self._limits = context.gateway.limits

    # Reads.

    @app.route("/history", methods=["GET"])
    async def changes(self, request: Request) -> bytes:
        """Respond with a page of changes, and say from where they are complete."""
        parameters = query(request, CHANGES)
        selected = scopes(parameters, self._limits)
        after = parse_index("after", parameters.get("after", "0"))
        seconds = age(parameters)
        since = 0 if seconds is None else self._gateway.time_of_day() - seconds

        def content() -> dict[str, object]:
            end = self._complete_after(selected)
            changes, more = page_of_changes(self._store, selected, after, since)
            return {
                "index": self._gateway.applied_index,
                "complete_after": end.at,
                "complete_after_time": _time(end.time),
                "changes": [*map(_described, changes)],
                "more": more,
            }

        return await self._read(request, parameters, content)

    @app.route("/export", methods=["GET"])
    async def values(self, request: Request) -> bytes:
        """Respond with a page of the permanent values as they were at an index."""
        parameters = query(request, VALUES)
        [scope] = scopes(parameters, self._limits)
        at = parse_index("at", parameters.get("at", ""))

        def content() -> dict[str, object]:
            end = self._complete_after([scope])
            if at < end.at:
                raise Refusal(
                    ErrorCode.COMPACTED,
                    f"the history of {quote_briefly(scope.text)} has no complete state "
                    f"before index {end.at}",
                    first=end.at + 1,
                )
            if at > (applied := self._gateway.applied_index):
                message = f"the cluster has only reached index {applied}"
                raise Refusal(ErrorCode.UNKNOWN_INDEX, message)
            after = parameters.get("after", "")
            values, last = page_of_values(self._store, scope.text, at, after)
            return {"index": at, "values": values, "next": last}

        return await self._read(request, parameters, content, at)

    @app.route("/undo", methods=["GET"])
    async def undo(self, request: Request) -> bytes:
        """Respond with a write's changes, and the transaction that reverts them."""
        parameters = query(request, (*FRESH, "write"))
        name, index = write_name(parameters)

        def content() -> dict[str, object]:
            changes = undoable_write(self._store, name, index, request.as_user)
            transaction = reverting(self._store, changes, self._limits.max_body_bytes)
            return {"changes": [*map(_described, changes)], "transaction": transaction}

        return await self._read(request, parameters, content, index)

    @app.route("/kept-prefixes", methods=["GET"])
    async def kept_prefixes(self, request: Request) -> bytes:
        """Respond with the kept prefixes under which the user may read any key."""

        def is_visible(prefix: str) -> bool:
            if (user := request.as_user) is None or user.may_read(prefix):
                return True
            return any(it.startswith(prefix) for it in user.rights.own_api.read)

        return await self._read(
            request,
            query(request, FRESH),
            lambda: {"prefixes": [*filter(is_visible, self._store.lasting.prefixes)]},
        )

    def _complete_after(self, selected: Sequence[Scope]) -> Moment:
        ends = []
        for scope in selected:
            if (end := self._store.lasting.complete_after(scope)) is None:
                raise Refusal(
                    ErrorCode.HISTORY_CONFLICT,
                    f"{quote_briefly(scope.text)} is not under a prefix whose history "
                    "is kept; `hraftd history PREFIX --keep` keeps it from now on",
                )
            ends.append(end)
        return max(ends)

    async def _read(
        self,
        request: Request,
        parameters: Mapping[str, str],
        content: Callable[[], Mapping[str, object]],
        index: int = 0,
    ) -> bytes:
        """Respond once the state is fresh, has reached an index, and there is room."""
        gateway = self._gateway
        freshness = gateway.freshness(consistency(parameters, gateway.read_level))
        if not freshness.is_fresh():
            await wait_until_fresh(request, freshness).as_deferred()
        if index > gateway.applied_index:
            await gateway.until_fresh(_LINEARIZABLE)

        def render() -> bytes:
            if (permissions := self._context.access.permissions) is not None:
                # The users may have changed during the wait.
                permissions.check(request)
            return answer(request, 200, content())

        output: Output = request.channel.output
        if not request.channel.site.output_budget.is_full:
            return render()
        return await output.build(
            gateway.tuning.listing_bytes, lambda: succeed(render())
        )

    # Writes.

    @app.route("/kept-prefixes", methods=["PUT", "DELETE"])
    async def keep(self, request: Request) -> bytes:
        """Begin the lasting history of a prefix, or end it and drop its changes."""
        no_preconditions(request)
        parameters = query(request, (*ELSEWHERE, "prefix"))
        [scope] = scopes(parameters, self._limits)
        request.record_target(scope)
        gateway = self._gateway
        is_kept = request.method == b"PUT"
        command = KeepHistory(scope.text, is_kept, int(gateway.time_of_day()))
        policy = on_follower(parameters)
        written = await gateway.write(command, policy, user=request.as_user)
        if not written.result:
            most = gateway.tuning.shared.lasting_prefixes
            raise Refusal(
                ErrorCode.HISTORY_CONFLICT,
                f"at most {most} prefixes can be kept; replace several with a "
                "shorter prefix",
            )
        return answer(request, 200, {"index": written.index})

    @app.route("/history", methods=["DELETE"])
    async def erase(self, request: Request) -> bytes:
        """Erase earlier values, and respond once no member shows them."""
        no_preconditions(request)
        parameters = query(request, (*ELSEWHERE, "key", "prefix"))
        selected = scopes(parameters, self._limits)
        request.record_target(selected[0])
        gateway = self._gateway
        command = EraseHistory(selected, int(gateway.time_of_day()))
        policy = on_follower(parameters)
        written = await gateway.write(command, policy, user=request.as_user)
        if behind := await self._members_before(written.index):
            raise unknown(
                f"the values were erased at index {written.index}, but may still be "
                f"shown by {', '.join(behind)}; a member erases them as soon as it "
                "catches up, and repeating this request confirms that"
            )
        return answer(request, 200, {"index": written.index})

    async def _members_before(self, index: int) -> list[str]:
        """Wait for all members to apply an index; return those that do not say so."""
        context = self._context
        permissions = context.access.permissions
        if permissions and permissions.users.is_replicated and context.requires_users:
            # With etcd's users, a node catches up before it serves any request.
            return []
        server = context.server
        deadline = context.clock.seconds() + _CONFIRM_SECONDS
        # Members report log indexes, so this node has to find one that is late enough.
        log_index = None
        behind = {it.id: it.http for it in server.configuration.servers}
        while True:
            if log_index is None and self._gateway.applied_index >= index:
                log_index = server.last_applied
                behind.pop(server.server_id, None)
            if log_index is not None:
                asked = {name: http for name, http in behind.items() if http}
                statuses = await context.members.statuses_of(asked.values())
                for name, status in zip(asked, statuses, strict=True):
                    if status.me.id == name and status.last_applied >= log_index:
                        del behind[name]
            if not behind or context.clock.seconds() >= deadline:
                return [*behind]
            await deferLater(context.clock, _POLL_SECONDS)
