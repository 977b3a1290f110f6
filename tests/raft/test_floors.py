"""The algorithm's part in keeping an old data directory from voting."""

import pytest

from hraftd.raft.configuration import Configuration, Suffrage
from hraftd.raft.log import Log
from hraftd.raft.messages import Entry, Position, RequestVote, Snapshot
from hraftd.raft.roles import Follower
from tests.raft.answers import accept, beat, lapse, leading, only, respond_until_idle
from tests.raft.one_server import lead, member, save, server


@pytest.mark.parametrize("name", ["a", "b"], ids=["voter", "candidate"])
@pytest.mark.parametrize(
    ("floor", "is_granted"),
    [((1, 1), True), ((2, 2), True), ((2, 3), False), ((3, 1), False)],
)
def test_vote_is_granted_only_if_both_logs_reach_their_floors(
    name: str, floor: tuple[int, int], *, is_granted: bool
) -> None:
    core = server("a", (1, 2))
    core.set_floors({name: Position(*floor)})
    request = RequestVote(4, "b", 2, 2)
    assert (core.why_no_vote(request) is None) == is_granted
    assert core.handle(request).vote_granted == is_granted


@pytest.mark.parametrize(
    ("floor", "has_it"),
    [((1, 1), True), ((3, 1), False), ((2, 3), True), ((1, 3), False), ((2, 4), False)],
)
def test_longer_log_of_another_history_lacks_the_floor(
    floor: tuple[int, int], *, has_it: bool
) -> None:
    snapshot = Snapshot(2, 2, Configuration(), 1, b"")
    assert Log([Entry(3, 2, b"")], snapshot).contains(Position(*floor)) == has_it


def test_server_below_its_floor_does_not_campaign() -> None:
    core = server("a", (1, 2))
    core.set_floors({"a": Position(2, 3)})
    for _ in range(3 * core.timing.election_timeout):
        core.tick()
    assert core.role == Follower()


def test_learner_is_promoted_only_once_it_has_a_floor() -> None:
    core, with_floor = leading(), set()
    core.promote_only_when(with_floor.__contains__)
    core.add_server(member("d"))
    lapse(core)
    assert not core.configuration.is_voter("d")
    with_floor.add("d")
    lapse(core)
    assert core.configuration.is_voter("d")


def test_new_leader_sends_entries_only_to_voters_until_it_has_committed_one() -> None:
    core = leading()
    core.add_server(member("d", Suffrage.NONVOTER))
    respond_until_idle(core)
    core.step_down()
    probes = lead(core)
    accept(core, only("d", beat(core)))
    assert [call.to for call in (*probes, *save(core).early_calls)] == ["b", "c"]
    accept(core, *probes)
    respond_until_idle(core)
    assert core.match_index("d") == core.log.last_index


def test_log_ends_at_its_last_entry() -> None:
    assert str(server("a", (1, 2, 2)).log.end) == "entry 3 of term 2"
