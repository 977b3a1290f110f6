"""
Reads the pages of a listing, all from the state that its first page shows.

Each later page names the index of the first, and any node that still knows that state
serves it (:mod:`hraftd.node.kv.listings`). Nodes up to 1.4.0 serve only their current
state. Such a page is accepted if a watch shows that the remaining keys have not
changed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, evolve, field

from hraftd.client.errors import Compacted, Refused
from hraftd.client.streams.event_stream import Cursor
from hraftd.client.streams.feed import Feed
from hraftd.client.streams.pages import read_cluster_id

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.client.failover.retry import Session
    from hraftd.client.responses import Page

_TOO_OLD = (
    "the keys changed while they were listed, and nodes up to 1.4.0 cannot read an "
    "earlier state; list them again, or upgrade the nodes"
)


@define(eq=False)
class PageReader:
    """One listing of a prefix."""

    _session: Session
    _prefix: str
    #: The client's ``list``, with the listing's level.
    _list: Callable[..., Awaitable[Page]]
    #: The first page, without its keys.
    _first: Page | None = field(default=None, init=False)
    _is_from_old_node: bool = field(default=False, init=False)

    async def read(self, after: str | None, limit: int | None = None) -> Page:
        """
        Read the page after a key.

        :raises Compacted: if no node can show the state of the first page any more.
        """
        session = self._session
        limit = min(limit or session.page_keys, session.page_keys)

        async def read_at(at: Page | None) -> Page:
            return await self._list(self._prefix, after=after, at=at, limit=limit)

        if self._first is None:
            page = await read_at(None)
            cluster = page.cluster
            if page.more and cluster is None:
                self._is_from_old_node = True
                cluster = await read_cluster_id(session, self._prefix, session.timeout)
                # The cluster may have been replaced between the page and its id.
                page = await read_at(None)
            self._first = evolve(page, items=(), cluster=page.cluster or cluster)
            return page
        if self._is_from_old_node:
            page = await read_at(None)
            if await self._is_unchanged(self._first, after or "", page.index):
                return page
            # From here on, only a newer node can help.
            self._is_from_old_node = False
        try:
            return await read_at(self._first)
        except Refused as error:
            if error.code != "invalid_request":
                raise
            raise Compacted(_TOO_OLD, None) from error

    async def _is_unchanged(self, first: Page, after: str, index: int) -> bool:
        """Return whether the keys after a key are the same at both indexes."""
        session = self._session
        feed = Feed(
            session,
            self._prefix,
            Cursor(first.index, first.cluster or None),
            reconnect_timeout=session.timeout,
            searches_thoroughly=True,
        )
        try:
            # This checks the cluster, even if the index is the same.
            await feed.open()
            feed.expect(index)
            while not feed.has_reached(index):
                for events, changed in await feed.read():
                    if changed <= index and any(it.key > after for it in events):
                        return False
        finally:
            feed.close()
        return index >= first.index
