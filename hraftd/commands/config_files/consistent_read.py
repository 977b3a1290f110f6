"""
Reads all keys with a prefix as they were at one moment.

Each page of a listing has an index of its own. If these differ, replaying the changes
between the first and the last of them brings every page to the last index. Unlike
listing again, that finishes however busy the cluster is.

A watch proves that it has reached an index with its next event, or else with the
keep-alive that a node sends every 15 seconds. Two things avoid that wait: watching all
keys if the user may, and listing again if the watch is silent.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.client import NotAllowed, NotAuthenticated
from hraftd.client.answers import pages

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.client import Client, Event, Page
    from hraftd.client.watching import Watch

_PAGE_KEYS = 1000
#: Seconds between checks of a watch's index, which also advances without events.
_POLL_SECONDS = 0.02
#: For each attempt, the seconds of silence after which it gives up.
_SILENCES = (0.25, 0.25, inf)


async def read_prefix(
    client: Client, prefix: str, clock: IReactorTime, timeout: float
) -> dict[str, str]:
    """
    Return the keys with a prefix and their values, at a moment during this call.

    :param timeout: seconds to look for another node if the connection is lost.
    :raises Compacted: if more was written meanwhile than a node remembers.
    """
    watched = ""
    for silence in _SILENCES:
        listed = await _list(client, prefix)
        first, last = listed[0].index, listed[-1].index
        if first == last:
            return _merge(listed, [], prefix)
        try:
            watch = client.watch(watched, after=first, patience=timeout)
            events = await _events_until(last, watch, clock, silence)
        except (NotAllowed, NotAuthenticated):
            watched = prefix
            watch = client.watch(watched, after=first, patience=timeout)
            events = await _events_until(last, watch, clock, silence)
        if events is not None:
            return _merge(listed, events, prefix)
    raise AssertionError("the last attempt does not give up")


async def _list(client: Client, prefix: str) -> list[Page]:
    listing = pages(
        lambda after: client.list(
            prefix, after=after, limit=_PAGE_KEYS, level="linearizable"
        )
    )
    return [page async for page in listing]


def _merge(listed: list[Page], events: list[Event], prefix: str) -> dict[str, str]:
    values = {item.key: item.value for page in listed for item in page.items}
    for event in events:
        if event.value is None:
            values.pop(event.key, None)
        elif event.key.startswith(prefix):
            values[event.key] = event.value
    return values


async def _events_until(
    last: int, watch: Watch, clock: IReactorTime, silence: float
) -> list[Event] | None:
    """Return all events up to an index, or ``None`` if the watch is silent too long."""
    events = []

    async def collect() -> None:
        async for event in watch:
            if event.index <= last:
                events.append(event)

    reached, deadline = 0, inf
    async with watch:
        collecting = Deferred.fromCoroutine(collect())
        while reached < last and clock.seconds() < deadline and not collecting.called:
            await deferLater(clock, _POLL_SECONDS)
            if watch.index is not None and watch.index > reached:
                reached, deadline = watch.index, clock.seconds() + silence
    # Closing the watch has ended the collection. This raises its error, if any.
    await collecting
    return events if reached >= last else None
