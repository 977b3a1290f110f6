"""Merging the reports of several nodes into one timeline."""

from __future__ import annotations

import pytest

from hraftd.lab.event_merger import HELD_BACK, EventMerger

VOTE = {"from": "a", "to": "b", "what": "vote", "term": 2, "words": "vote?"}


def test_send_and_receive_reports_merge_into_one_event() -> None:
    """The reports may arrive in either order, and the event has both times."""
    moments = EventMerger()
    moments.add({"kind": "arrived", "at": 12.0, **VOTE})
    moments.add({"kind": "role", "at": 11.0, "node": "c"})
    moments.add({"kind": "sent", "at": 10.0, **VOTE})
    # Recent events may not be complete yet.
    assert moments.take(12.0) == []
    role, message = moments.take(12.0 + HELD_BACK)
    assert role["kind"] == "role"
    assert message == {"kind": "message", "at": 12.0, "sent": 10.0, **VOTE}
    assert moments.past() == [role, message]


def test_lost_message_is_flagged_and_not_paired_with_a_later_delivery() -> None:
    moments = EventMerger()
    first, second = ({**VOTE, "words": words} for words in ("vote?", "+1"))
    moments.add({"kind": "sent", "at": 1.0, **first})
    moments.add({"kind": "sent", "at": 2.0, **second})
    moments.add({"kind": "arrived", "at": 3.0, **second})
    moments.add({"kind": "sent", "at": 4.0, **first})
    moments.add({"kind": "arrived", "at": 5.0, **first})
    moments.add({"kind": "lost", "at": 6.0, **first})
    found = moments.take(1000.0)
    assert [one["sent"] for one in found] == [2.0, 4.0, 6.0]
    assert [one.get("lost", False) for one in found] == [False, False, True]


@pytest.mark.medium
def test_history_is_bounded_and_heartbeats_do_not_evict_process_events() -> None:
    moments = EventMerger()
    moments.add({"kind": "process", "at": 0.0, "node": "a", "state": "down"})
    for at in range(5_000):
        moments.add({"kind": "arrived", "at": float(at), **VOTE, "words": ""})
        moments.add({"kind": "sent", "at": float(at), **VOTE})
        moments.take(float(at))
    past = moments.past()
    assert past[0]["kind"] == "process"
    assert len(past) < 2_000
