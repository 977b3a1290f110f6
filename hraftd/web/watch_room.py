"""Makes watchers wait for room in the output budget before they send large changes."""

from __future__ import annotations

from typing import Any

from hraftd.web.output import SMALL_BYTES

#: At least as many changes as a watcher examines in one turn.
_CHANGES = 512


def waits_for_room(watcher: Any, watchers: Any) -> bool:
    """Return whether a watcher must wait. It is queued again once there is room."""
    channel = watcher.request.channel
    output = channel.output
    if output.reserved:
        # The write follows immediately, unless a filter leaves nothing to write.
        output.release()
        return False
    if output.is_waiting:
        return True
    if watcher.position is None or not channel.site.output_budget.is_full:
        return False
    changes, _ = watchers.history.read(
        watcher.position, watcher.prefix, watcher.after, _CHANGES, SMALL_BYTES // 2
    )
    size = sum(len(record or b"") for (_, _, record, _), _ in changes)
    if size <= SMALL_BYTES:
        return False
    # The wait fails only if the connection ends, which also ends the watcher.
    output.reserve(size).addCallbacks(
        lambda _: watchers.enqueue(watcher), lambda _: None
    )
    return True
