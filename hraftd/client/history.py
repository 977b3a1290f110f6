"""Client methods for the lasting history: who changed which keys, and undoing that."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import evolve

from hraftd.client import responses
from hraftd.client.errors import PreconditionFailed, Refused
from hraftd.client.failover.retry import Call
from hraftd.client.history_responses import Change, History, PastValues, Undone
from hraftd.client.keys import KeyMethods, read_kind
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.messages.validation import in_json, in_path, in_seconds, query
from hraftd.client.methods.decorators import Method, ReadMethod, RequestMethod
from hraftd.common.prefixes import complete_prefix

if TYPE_CHECKING:
    from collections.abc import Mapping

    from twisted.internet.defer import Deferred

    from hraftd.client.messages.validation import Duration, Level


def _selection(prefix: str, *, literal: bool) -> dict[str, str]:
    """Return the query that selects a key and the keys under it."""
    in_path(prefix, "a prefix")
    complete = complete_prefix(prefix, is_literal=literal)
    return query(prefix=complete, key=None if complete == prefix else prefix)


async def is_key(
    client: KeyMethods, name: str, level: Level | None, timeout: Duration | None = None
) -> bool:
    """Return whether a name is a key that the user may read, and not only a prefix."""
    try:
        return await client.get(name, level=level, timeout=timeout) is not None
    except Refused:
        return False


class HistoryMethods(KeyMethods):
    """The methods for the lasting history, shared by all clients."""

    @RequestMethod
    def keep_history(
        self, prefix: str, *, literal: bool = False, timeout: Duration | None = None
    ) -> Call[int]:
        """
        Keep the history of a prefix from now on. This needs the right ``admin``.

        :param literal: as for :meth:`delete_prefix`.
        :return: the index of the change.
        """
        parameters = query(prefix=_selection(prefix, literal=literal)["prefix"])
        return _change("PUT", "/kept-prefixes", parameters, timeout)

    @RequestMethod
    def drop_history(
        self, prefix: str, *, literal: bool = False, timeout: Duration | None = None
    ) -> Call[int]:
        """Reverse :meth:`keep_history`, and discard the changes that only it kept."""
        parameters = query(prefix=_selection(prefix, literal=literal)["prefix"])
        return _change("DELETE", "/kept-prefixes", parameters, timeout)

    @RequestMethod
    def erase_history(
        self, prefix: str, *, literal: bool = False, timeout: Duration | None = None
    ) -> Call[int]:
        """
        Erase the earlier values of a key, and of the keys under it, on every node.

        Current values stay, so replace a secret first. This needs the right ``admin``.

        :return: the index of the change.
        :raises OutcomeUnknown: if a member has not confirmed the erasure.
        """
        parameters = _selection(prefix, literal=literal)
        return _change("DELETE", "/history", parameters, timeout)

    @RequestMethod
    def kept_prefixes(
        self, *, level: Level | None = None, timeout: Duration | None = None
    ) -> Call[tuple[str, ...]]:
        """Return the kept prefixes under which this user may read any key."""
        return Call(
            self._read("/kept-prefixes", {}, level),
            lambda reply: responses.read(
                reply.content.get("prefixes"), tuple[str, ...]
            ),
            timeout,
        )

    @ReadMethod
    def history(
        self,
        prefix: str,
        *,
        literal: bool = False,
        after: int | None = None,
        since: Duration | None = None,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> Deferred[History]:
        """
        Read the lasting history of a key, and of the keys under it.

        :param literal: as for :meth:`delete_prefix`.
        :param after: leave out the changes up to this index.
        :param since: leave out the changes that are older than this many seconds.
        :param timeout: applies to each page of about 1,000 changes.
        :raises Refused: if the history of these keys is not kept.
        """
        parameters = _selection(prefix, literal=literal)
        parameters |= query(since=None if since is None else float(in_seconds(since)))

        async def read() -> History:
            if "key" in parameters:
                kept = await self.kept_prefixes(level=level, timeout=timeout)
                if (
                    parameters["prefix"] in kept
                    and not prefix.startswith(kept)
                    and not await is_key(self, prefix, level, timeout)
                ):
                    # The name of a kept prefix was given without its slash.
                    del parameters["key"]
            changes: list[Change] = []
            while True:
                position = str(changes[-1].index if changes else after or 0)
                paged = {**parameters, "after": position}
                page, more = await self._history_page(paged, level, timeout)
                changes += page.changes
                if not (more and page.changes):
                    # The last page knows of every loss since the first.
                    return evolve(page, changes=tuple(changes))

        return self._session.start(read())

    @RequestMethod
    def _history_page(
        self, parameters: dict[str, str], level: Level | None, timeout: Duration | None
    ) -> Call[tuple[History, bool]]:
        return Call(
            self._read("/history", parameters, level),
            lambda reply: (
                responses.read(reply.content, History),
                responses.read(reply.content.get("more"), bool),
            ),
            timeout,
        )

    @ReadMethod
    def values_at(
        self, prefix: str, index: int, *, timeout: Duration | None = None
    ) -> Deferred[dict[str, str]]:
        """
        Read the permanent keys that begin with a prefix, as they were at an index.

        :param timeout: applies to each page of 1,000 keys.
        :raises Refused: if the history of these keys is not kept, or is not complete
            from that index on.
        """
        in_path(prefix, "a prefix")

        async def read() -> dict[str, str]:
            values: dict[str, str] = {}
            after: str | None = ""
            while after is not None:
                parameters = query(prefix=prefix, at=str(index), after=after)
                page = await self._values_page(parameters, timeout)
                values |= page.values
                after = page.next
            return values

        return self._session.start(read())

    @RequestMethod
    def _values_page(
        self, parameters: dict[str, str], timeout: Duration | None
    ) -> Call[PastValues]:
        request = self._read("/export", parameters, "linearizable")
        return Call(request, lambda it: responses.read(it.content, PastValues), timeout)

    @Method
    def undo(
        self,
        write: int | str,
        *,
        dry_run: bool = False,
        timeout: Duration | None = None,
    ) -> Deferred[Undone]:
        """
        Revert one write under the kept prefixes, in one conditional transaction.

        :param write: its index, or :attr:`Change.write` if other writes share that.
        :param dry_run: only check that it could be undone.
        :raises PreconditionFailed: if one of its keys has changed since.
        :raises Refused: if the history cannot revert exactly that write.
        """
        session = self._session
        deadline = session.seconds() + session.timeout_of(timeout)

        async def revert() -> Undone:
            changes, body = await self._undo_plan(str(write), timeout)
            if dry_run:
                return Undone(None, changes)
            index = await self._revert(body, session.seconds_until(deadline))
            if index is None:
                message = f"cannot undo {write}: one of its keys has just changed"
                raise PreconditionFailed(message, None, code="precondition_failed")
            return Undone(index, changes)

        return session.start(revert())

    @RequestMethod
    def _undo_plan(
        self, write: str, timeout: Duration | None
    ) -> Call[tuple[tuple[Change, ...], bytes]]:
        return Call(
            self._read("/undo", query(write=write), "linearizable"),
            lambda reply: (
                responses.read(reply.content.get("changes"), tuple[Change, ...]),
                in_json(
                    responses.read(reply.content.get("transaction"), dict[str, Any])
                ),
            ),
            timeout,
        )

    @RequestMethod
    def _revert(self, body: bytes, timeout: float) -> Call[int | None]:
        """Send an undo's transaction; return its index, unless a condition fails."""

        def read(reply: responses.Reply) -> int | None:
            index = responses.index_in(reply.content)
            return index if reply.content.get("ran") == "then" else None

        return Call(self._write("POST", "/txn", body), read, timeout)

    def _read(
        self, path: str, parameters: Mapping[str, str], level: Level | None
    ) -> Request:
        chosen = self._session.level_of(level)
        return Request(read_kind(chosen), "GET", path, {**parameters, "level": chosen})


def _change(
    method: str, path: str, parameters: Mapping[str, str], timeout: Duration | None
) -> Call[int]:
    request = Request(RequestKind.CHANGE, method, path, parameters)
    return Call(request, lambda reply: responses.index_in(reply.content), timeout)
