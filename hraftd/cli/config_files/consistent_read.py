"""
Reads a consistent, point-in-time view of all keys under a prefix.

Each page of a listing reflects the store at the log index at which it was read, so
concurrent writes can make the pages inconsistent. If their indexes differ, a watch
fetches the changes between the first page's index and the last page's, and these are
applied to the listed keys. Unlike retrying the listing, this finishes no matter how
busy the cluster is.

The watch has seen all of those changes once the node reports progress up to the last
page's index. A node sends such a progress report as soon as a watch has caught up, but
after that only every 15 seconds. So if the reported index is too low, the watch is
reopened to get a new report sooner.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.client.responses import pages

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.client import Client, Event, Page
    from hraftd.client.watching import Watch

_PAGE_KEYS = 1000
#: Seconds between checks of a watch's index, which also advances without events.
_POLL_SECONDS = 0.02
#: Seconds of silence after which a watch is opened again. The last one stays open,
#: since a node older than 0.4.0 only sends its index every 15 seconds.
_SILENCES = (0.1, 0.2, 0.4, 0.8, inf)


async def read_prefix(
    client: Client, prefix: str, clock: IReactorTime, timeout: float
) -> dict[str, str]:
    """
    Return the keys and values under a prefix, as of a single point in time.

    :param timeout: how many seconds to keep trying other nodes if the connection is
        lost.
    :raises Compacted: if the node no longer has the changes made during the listing.
    """
    listed = await _list(client, prefix)
    reached, last = listed[0].index, listed[-1].index
    events: list[Event] = []
    for silence in _SILENCES:
        if reached >= last:
            break
        watch = client.watch(prefix, after=reached, patience=timeout)
        reached = max(reached, await _collect(events, last, watch, clock, silence))
    return _merge(listed, events)


async def _list(client: Client, prefix: str) -> list[Page]:
    listing = pages(
        lambda after: client.list(
            prefix, after=after, limit=_PAGE_KEYS, level="linearizable"
        )
    )
    return [page async for page in listing]


def _merge(listed: list[Page], events: list[Event]) -> dict[str, str]:
    values = {item.key: item.value for page in listed for item in page.items}
    for event in events:
        if event.value is None:
            values.pop(event.key, None)
        else:
            values[event.key] = event.value
    return values


async def _collect(
    events: list[Event], last: int, watch: Watch, clock: IReactorTime, silence: float
) -> int:
    """
    Collect events until the watch reaches index ``last`` or stalls.

    :return: the index that the watch reached.
    """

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
    return reached
