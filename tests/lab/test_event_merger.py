"""Merging the reports of several nodes into one timeline."""

from hraftd.lab.event_merger import REORDER_DELAY, EventMerger

VOTE = {"from": "a", "to": "b", "what": "vote", "term": 2, "words": "vote?"}


def test_send_and_receive_reports_merge_into_one_event() -> None:
    """The reports may arrive in either order, and the event has both times."""
    merger = EventMerger()
    merger.add({"kind": "arrived", "at": 12.0, **VOTE})
    merger.add({"kind": "role", "at": 11.0, "node": "c"})
    merger.add({"kind": "sent", "at": 10.0, **VOTE})
    # Recent events may not be complete yet.
    assert merger.pop_ready(12.0) == []
    role, message = merger.pop_ready(12.0 + REORDER_DELAY)
    assert role["kind"] == "role"
    assert message == {"kind": "message", "at": 12.0, "sent": 10.0, **VOTE}


def test_lost_message_is_flagged_and_not_paired_with_a_later_delivery() -> None:
    merger = EventMerger()
    first, second = ({**VOTE, "words": words} for words in ("vote?", "+1"))
    merger.add({"kind": "sent", "at": 1.0, **first})
    merger.add({"kind": "sent", "at": 2.0, **second})
    merger.add({"kind": "arrived", "at": 3.0, **second})
    merger.add({"kind": "sent", "at": 4.0, **first})
    merger.add({"kind": "arrived", "at": 5.0, **first})
    merger.add({"kind": "lost", "at": 6.0, **first})
    found = merger.pop_ready(1000.0)
    assert [one["sent"] for one in found] == [2.0, 4.0, 6.0]
    assert [one.get("lost", False) for one in found] == [False, False, True]
