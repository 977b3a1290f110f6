"""What the laboratory remembers of a session, and what it drops."""

from itertools import pairwise

import pytest

from hraftd.lab import session as limits
from hraftd.lab.session import Session
from tests.lab.lessons import Event, decode, lesson

STATUS_BYTES = 200_000
TRAFFIC_BYTES = 40_000


@pytest.fixture
def session(monkeypatch: pytest.MonkeyPatch) -> Session:
    """Return a session that is full within seconds."""
    monkeypatch.setattr(limits, "MAX_STATUS_BYTES", STATUS_BYTES)
    monkeypatch.setattr(limits, "MAX_TRAFFIC_BYTES", TRAFFIC_BYTES)
    monkeypatch.setattr(limits, "MAX_CHANGES", 100)
    return Session(0)


def kept(session: Session, kind: str) -> list[Event]:
    return [event for event in decode(session.replay()) if event["kind"] == kind]


def test_short_session_is_complete_and_has_the_time_of_day() -> None:
    session = Session(5_000)
    events = list(lesson(1, 10))[:200]
    for event in events:
        session.add(event)
    *replayed, thinned, ready = decode(session.replay())
    assert [one["at"] for one in replayed] == [one["at"] + 5_000 for one in events]
    assert all(one["sent"] == one["at"] - 1 for one in replayed if "sent" in one)
    assert (thinned["begin"], thinned["until"], ready["kind"]) == (0, 0, "ready")


def test_traffic_displaces_neither_changes_nor_elections(session: Session) -> None:
    for event in lesson(1, 300):
        session.add(event)
    assert len(session.replay()) < STATUS_BYTES + TRAFFIC_BYTES + 1_000
    assert [one["state"] for one in kept(session, "wires")] == ["cut"]
    assert len(kept(session, "role")) == 4
    assert sum(one["what"] == "voted" for one in kept(session, "message")) == 3
    [thinned] = kept(session, "thinned")
    assert thinned["begin"] == 0 < thinned["until"]


def add_message(session: Session, at: int, **fields: str) -> list[int]:
    """Add a message of a fortieth of the limit; return the ids that it displaces."""
    message = {"kind": "message", "at": at, "what": "append", "words": "set", **fields}
    next_id = max(one.get("id", -1) for one in decode(session.replay())) + 1
    size = len(Session(0, next_id=next_id).add({**message, "padding": ""}))
    padding = "x" * (TRAFFIC_BYTES // 40 - size)
    *_, last = decode(session.add({**message, "padding": padding}))
    return last.get("ids", [])


def test_traffic_beyond_the_limit_loses_its_oldest_quarter(session: Session) -> None:
    *within_limit, beyond = [add_message(session, at) for at in range(41)]
    assert not any(within_limit)
    assert beyond == list(range(11))


def test_heartbeats_are_dropped_first_then_writes_and_elections_last(
    session: Session,
) -> None:
    """For two seconds after a change, a write shows its effects, and is kept longer."""
    vote, _, effect, write, heartbeat = range(5)
    add_message(session, 0, what="vote")
    session.add({"kind": "role", "at": 10_000, "node": "a"})
    add_message(session, 11_999)
    add_message(session, 12_000)
    add_message(session, 12_001, words="")
    session.add({"kind": "role", "at": 20_000, "node": "a"})
    *_, dropped = [add_message(session, 20_000 + at) for at in range(37)]
    assert dropped[:3] == [heartbeat, write, effect]
    assert vote not in dropped


def test_statuses_are_sampled_evenly_from_the_start(session: Session) -> None:
    for event in lesson(1, 300):
        session.add(event)
    times = [status["at"] for status in kept(session, "status")]
    even_gap = times[-1] / len(times)
    assert times[0] == 9
    assert max(later - earlier for earlier, later in pairwise(times)) < 4 * even_gap


def add_status(session: Session, at: int, **fields: int) -> None:
    member = {**fields, "timer": at, "texts": ["x" * 1_000]}
    session.add({"kind": "status", "at": at, "times": 1, "members": [member]})


def test_long_pause_leaves_only_the_state_in_which_the_burst_ended(
    session: Session,
) -> None:
    for number in range(2_000):
        is_pause = 300 <= number < 1_000
        add_status(session, 100 * number, last=300 if is_pause else number)
    states = [(one["at"], one["members"][0]["last"]) for one in kept(session, "status")]
    assert [at for at, last in states if last == 300] == [30_000]


@pytest.mark.parametrize("field", ["role", "term", "vote", "yes"])
def test_every_step_of_an_election_outlasts_other_statuses(
    session: Session, field: str
) -> None:
    steps = range(301, 306)
    for number in range(600):
        taken = sum(step <= number for step in steps)
        add_status(session, number, last=number, **{field: taken})
    assert set(steps) <= {status["at"] for status in kept(session, "status")}


def test_page_that_follows_the_session_has_the_same_events_as_a_new_one(
    session: Session,
) -> None:
    copy: dict[int, Event] = {}
    for event in lesson(1, 100):
        for update in decode(session.add(event)):
            if update["kind"] != "thinned":
                copy[update["id"]] = update
            for dropped in update.get("ids", ()):
                del copy[dropped]
    assert list(copy.values()) == decode(session.replay())[:-2]


def test_endless_changes_move_the_beginning_but_keep_what_is_in_force(
    session: Session,
) -> None:
    wires = {"kind": "wires", "node": "a"}
    session.add({**wires, "at": 1, "others": ["b", "c"], "state": "cut"})
    session.add({**wires, "at": 2, "node": "b", "others": ["a"], "state": "slow"})
    for at in range(3, 1_000):
        updates = session.add({"kind": "role", "at": at, "node": "a", "term": at})
        assert at > limits.MAX_CHANGES or b"thinned" not in updates
    assert [one["state"] for one in kept(session, "wires")] == ["cut", "slow"]
    [thinned] = kept(session, "thinned")
    times = [one["at"] for one in kept(session, "role")]
    assert len(times) <= limits.MAX_CHANGES
    assert times[1:] == list(range(thinned["begin"], 1_000))
