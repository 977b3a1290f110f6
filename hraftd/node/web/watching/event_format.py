"""
The events of a watch in hraftd's own API.

Changes are sent as server-sent events (``text/event-stream``, HTML standard): the lines
``event:``, ``id:`` and ``data:``, followed by an empty line. A client that reconnects
resumes after the last id it received. When a log entry has several changes, only the
last event has an id, so a client that disconnects partway through receives the whole
entry again. The periodic index update is an id without data: it does not count as an
event, but the client still remembers the id.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from hraftd.node.kv.records import mark_of, versioned

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.node.kv.history import Change

_encode = json.JSONEncoder(ensure_ascii=False).encode


def change_event(change: Change, *, is_last: bool) -> bytes:
    """
    Return the event for a change.

    :param is_last: whether this is the last change in its log entry.
    """
    index, key, record, is_expiry = change
    if record is not None:
        kind = "set"
        value = versioned(record).value
    else:
        kind = "expire" if is_expiry else "delete"
        value = None
    data = {"key": key, "value": value, "index": index}
    if record is not None and (mark := mark_of(record)):
        data["ephemeral"] = mark.label
    return event_lines(kind, f"id: {index}\n" if is_last else "", data)


def event_lines(kind: str, id_line: str, data: Mapping[str, object]) -> bytes:
    """Return an event; ``id_line`` is either empty or a whole line."""
    # The data has to be one line, and JSON escapes line breaks.
    return f"event: {kind}\n{id_line}data: {_encode(data)}\n\n".encode()
