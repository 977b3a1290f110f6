"""Reads a consistent, point-in-time view of all keys under a prefix."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.client.streams.event_stream import Cursor
from hraftd.client.streams.feed import Feed
from hraftd.client.streams.listing import list_consistently

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.client import Client, Page


async def read_prefix(client: Client, prefix: str) -> dict[str, str]:
    """
    Return the keys and values under a prefix, as of a single point in time.

    :raises Compacted: if no node has the changes that were made during the listing.
    """
    session = client._session
    feed = Feed(
        session,
        prefix,
        Cursor(),
        reconnect_timeout=session.timeout,
        searches_thoroughly=True,
    )

    def read_page(after: str | None) -> Deferred[Page]:
        return client.list(
            prefix, after=after, limit=session.page_keys, level="linearizable"
        )

    try:
        events = await list_consistently(feed, read_page)
    finally:
        feed.close()
    return {event.key: event.value for event in events if event.value is not None}
