"""Reads a consistent, point-in-time view of all keys under a prefix."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.client.streams.event_stream import Cursor
from hraftd.client.streams.feed import Feed
from hraftd.client.streams.listing import list_consistently
from hraftd.client.streams.pages import read_page

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.client import Client, Page


async def read_prefix(client: Client, prefix: str) -> dict[str, str]:
    """
    Return the keys and values under a prefix, as of a single point in time.

    :raises Compacted: if no node has the changes that were made during the listing, or
        if the cluster was replaced.
    """
    session = client._session

    def read(after: str | None) -> Deferred[tuple[Page, str | None]]:
        return read_page(session, prefix, after, session.timeout)

    page, cluster = await read(None)
    if not page.more:
        return {item.key: item.value for item in page.items}
    # That page is read again, because it may be older than the cluster's id.
    feed = Feed(
        session,
        prefix,
        Cursor(None, cluster or None),
        reconnect_timeout=session.timeout,
        searches_thoroughly=True,
    )

    try:
        events = await list_consistently(feed, read)
    finally:
        feed.close()
    return {event.key: event.value for event in events if event.value is not None}
