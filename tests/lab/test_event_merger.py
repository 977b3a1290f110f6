"""Reports of several nodes become one story."""

from __future__ import annotations

from hraftd.lab.event_merger import HELD_BACK, EventMerger

VOTE = {"from": "a", "to": "b", "what": "vote", "term": 2, "words": "vote?"}


def test_both_sides_of_a_message() -> None:
    """Sender and receiver report in any order, and become one event with both times."""
    moments = EventMerger()
    moments.add({"kind": "arrived", "at": 12.0, **VOTE})
    moments.add({"kind": "role", "at": 11.0, "node": "c"})
    moments.add({"kind": "sent", "at": 10.0, **VOTE})
    # They may not be complete yet.
    assert moments.take(12.0) == []
    role, message = moments.take(12.0 + HELD_BACK)
    assert role["kind"] == "role"
    assert message == {"kind": "message", "at": 12.0, "sent": 10.0, **VOTE}
    assert moments.past() == [role, message]


def test_a_message_that_never_arrived() -> None:
    """The next one like it is not taken for that, and one that is lost says so."""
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


def test_it_does_not_grow() -> None:
    """Heartbeats do not push out what has happened to processes."""
    moments = EventMerger()
    moments.add({"kind": "process", "at": 0.0, "node": "a", "state": "down"})
    for at in range(5_000):
        moments.add({"kind": "arrived", "at": float(at), **VOTE, "words": ""})
        moments.add({"kind": "sent", "at": float(at), **VOTE})
        moments.take(float(at))
    past = moments.past()
    assert past[0]["kind"] == "process"
    assert len(past) < 2_000
