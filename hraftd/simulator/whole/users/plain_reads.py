"""
Tasks that read as a script with curl does: without a level, and at any node.

The timeline, which is recorded from the nodes' states and not from their undo logs,
says what a listing must show.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from hraftd.client.errors import HraftdError
from hraftd.client.messages.request import Request, RequestKind
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.records import Versioned
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.users.actions import KEYS, Actions
from hraftd.simulator.whole.users.connection import Connection, encode
from hraftd.simulator.whole.users.keys import perform
from hraftd.testing.testbed.checks.linearizability import Read

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.timeline import Timeline
    from hraftd.simulator.whole.users.connection import Response
    from hraftd.simulator.whole.users.user import User

_PREFIX = "pages/"
_NAMES = tuple(_PREFIX + name for name in "abcdefg")

#: Two of these overflow the largest of the small undo logs.
_LARGE_VALUE = "." * 2000


async def _get(user: User, path: str, query: dict[str, str]) -> Response | None:
    """Read at a random node, and check that it falls back only for a reason."""
    began = user.now
    connection = await Connection.open(user)
    if connection is None:
        return None
    request = Request(RequestKind.READ, "GET", path, query)
    reply = await connection.send(encode(request, user.rng))
    connection.close()
    said = reply and (reply.status, reply.headers.get("hraftd-fallback"), reply.content)
    user.say(user.name, f"{request.target} at {connection.host}: {said!r:.200}")
    if reply is not None and "hraftd-fallback" in reply.headers:
        user.count(Situation.FALLBACK)
        availability = user.cluster.availability
        is_well = connection.host not in availability.current.impaired
        if is_well and availability.has_been_calm(user.now - began + 2.5):
            details = f"{connection.host} read its own copy, although it had a leader"
            user.verdict.fail(Promise.LINEARIZABLE, details)
    return reply


async def read_plainly(user: User, who: str) -> None:
    """Write a key, and read it back. Without the header, that is a ``lease`` read."""
    actions = Actions(user, who)
    key = KEYS[0]
    while await user.continues():
        await perform(user, who, actions.write(key))
        request = user.history.begin(who, key, ReadLevel.LEASE)
        reply = await _get(user, f"/key/{key}", {})
        if reply is None or reply.status not in (200, 404):
            continue
        if "hraftd-fallback" in reply.headers:
            request.request = ReadLevel.LOCAL
        found = None
        if reply.status == 200:
            found = Versioned(reply.content[key], int(reply.headers["etag"].strip('"')))
        user.history.end(request, Read(found))


class Lister:
    """Lists keys a page at a time, each from any node, and writes between the pages."""

    def __init__(self, user: User, who: str) -> None:
        self._user = user
        self._actions = Actions(user, who, ("",))
        #: When a node last had a reason to forget all earlier states.
        self._reset_at = user.now
        user.cluster.listeners.append(self._record_reset)

    def _record_reset(self, moment: Moment, _: object) -> None:
        if moment in (Moment.START, Moment.SNAPSHOT, Moment.RESTORE):
            self._reset_at = self._user.now

    async def run(self) -> None:
        user = self._user
        while await user.continues():
            with suppress(HraftdError):
                names = user.rng.sample(_NAMES, 5)
                await user.client.set_all(
                    dict.fromkeys(names, self._actions.new_value())
                )
                await self._list(changes_keys=user.rng.random() < 0.6)

    async def _write(self, *, changes_keys: bool) -> None:
        client = self._user.client
        rng = self._user.rng
        for _ in range(rng.randrange(4)):
            name = rng.choice(_NAMES)
            if not changes_keys or rng.random() < 0.4:
                await client.set("pages", _LARGE_VALUE)
            elif rng.random() < 0.4:
                await client.delete(name)
            else:
                await client.set(name, self._actions.new_value())

    async def _list(self, *, changes_keys: bool) -> None:
        user = self._user
        timeline = user.history.timeline
        query = {"prefix": _PREFIX, "limit": user.rng.choice("12")}
        items: list[dict[str, Any]] = []
        while not user.is_done:
            reply = await _get(user, "/key", query)
            if reply is None or timeline is not user.history.timeline:
                return
            if reply.content.get("code") == "compacted":
                self._check_refusal(timeline, int(query["at"]))
            if reply.status != 200:
                return
            page = reply.content
            items += page["keys"]
            index = int(query.setdefault("at", str(page["index"])))
            self._check(items, timeline, index, is_whole=not page["more"])
            if not page["more"]:
                return
            query |= {"after": items[-1]["key"], "cluster": page["cluster"]}
            await self._write(changes_keys=changes_keys)

    def _check(
        self,
        items: list[dict[str, Any]],
        timeline: Timeline,
        index: int,
        *,
        is_whole: bool,
    ) -> None:
        """Check the pages so far against the state at the first page's index."""
        state = timeline.at(index).state
        expected = [(key, state.keys[key]) for key in sorted(state.values(_PREFIX))]
        found = [(it["key"], Versioned(it["value"], it["index"])) for it in items]
        if found != expected[: len(found)] or is_whole != (found == expected):
            details = f"a listing at {index} has {found!r:.300}, not {expected!r:.300}"
            self._user.verdict.fail(Promise.LISTINGS, details)
        if is_whole and _has_changed(timeline, index):
            self._user.count(Situation.OVERTAKEN_LISTING)

    def _check_refusal(self, timeline: Timeline, index: int) -> None:
        """Check that a node had a reason to have forgotten the keys at an index."""
        limits = self._user.cluster.options.limits.names
        if timeline.at(index).time <= self._reset_at:
            return
        # With a few prefixes only, removals elsewhere may look like the listing's own.
        is_in_doubt = _has_changed(timeline, index) or "deletion_prefixes" in limits
        if not ("undo_bytes" in limits and is_in_doubt):
            details = f"a listing at {index} was refused for no reason"
            self._user.verdict.fail(Promise.LISTINGS, details)


def _has_changed(timeline: Timeline, index: int) -> bool:
    """Return whether any of the listed keys has changed after an index."""
    first = timeline.at(index)
    return any(
        key.startswith(_PREFIX)
        for step in timeline.since(first.time)
        if step.index > index
        for key in step.state.changed_since(first.state)
    )
