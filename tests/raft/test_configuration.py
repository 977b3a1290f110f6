"""Cluster membership and majorities."""

import pytest
from attrs import evolve

from hraftd.raft.configuration import (
    Configuration,
    MembershipConflict,
    Server,
    Suffrage,
    check_server_id,
)
from tests.raft.one_server import member


def of(voters: str, learners: str = "") -> Configuration:
    configuration = Configuration(tuple(map(member, voters)))
    for learner in learners:
        configuration = configuration.with_server(member(learner))
    return configuration


@pytest.mark.parametrize(
    ("voters", "majority"),
    [("a", 1), ("ab", 2), ("abc", 2), ("abcd", 3), ("abcde", 3), ("abcdef", 4)],
)
def test_majority_is_more_than_half_of_the_voters(voters: str, majority: int) -> None:
    """Two halves need not overlap, so half is not enough (Raft 5.2)."""
    configuration = of(voters)
    assert configuration.majority == majority
    assert configuration.is_majority(set(voters[:majority]))
    assert not configuration.is_majority(set(voters[: majority - 1]))


def test_only_voters_count_towards_a_majority() -> None:
    """Learners and non-members do not affect its size either (4.2.1)."""
    configuration = of("abc", "de")
    assert configuration.majority == 2
    assert not configuration.is_majority({"a", "d", "e", "x"})
    assert configuration.is_majority({"a", "c"})


def test_empty_configuration_has_no_majority() -> None:
    """A server that knows no configuration cannot elect itself."""
    assert not Configuration().is_majority(set())
    assert not Configuration().is_majority({"a"})


def test_members_are_sorted_by_id() -> None:
    """The order of joining never matters, so the same seed gives the same history."""
    assert [server.id for server in of("cab", "xd").servers] == list("abcdx")
    assert of("cab") == of("bca")


def test_learner_has_no_vote_until_it_is_promoted() -> None:
    """See dissertation 4.2.1."""
    configuration = of("ab", "c")
    assert [server.id for server in configuration.voters] == ["a", "b"]
    assert [server.id for server in configuration.learners] == ["c"]
    assert configuration.is_voter("a")
    assert not configuration.is_voter("c")
    assert not configuration.is_voter("x")
    promoted = configuration.with_voter("c")
    assert promoted.is_voter("c")
    assert promoted.get("c") == member("c")
    assert not configuration.is_voter("c"), "a configuration never changes"


def test_new_server_never_starts_as_a_voter() -> None:
    newcomer = Server("d", "d:1", suffrage=Suffrage.VOTER)
    for suffrage in (Suffrage.VOTER, Suffrage.LEARNER):
        added = of("a").with_server(evolve(newcomer, suffrage=suffrage)).get("d")
        assert added == Server("d", "d:1", suffrage=Suffrage.LEARNER)


@pytest.mark.parametrize(
    ("newcomer", "says"),
    [
        (Server("x", "b:12000"), "the Raft address b:12000 already belongs to b"),
        (
            Server("x", "x:1", "b:11000"),
            "the HTTP address b:11000 already belongs to b",
        ),
    ],
)
def test_two_members_cannot_share_an_address(newcomer: Server, says: str) -> None:
    """Otherwise one server would be counted twice."""
    with pytest.raises(MembershipConflict, match=f"^{says}$"):
        of("ab").with_server(newcomer)
    with pytest.raises(MembershipConflict, match=f"^{says}$"):
        of("abx").with_server(newcomer)


def test_adding_an_identical_member_returns_the_same_configuration() -> None:
    configuration = of("ab", "c")
    for server_id in "abc":
        assert configuration.with_server(member(server_id)) is configuration
    without_http = Server("c", "c:12000")
    assert configuration.with_server(without_http) is configuration


@pytest.mark.parametrize("server_id", ["b", "c"])
def test_voter_remains_a_voter_when_its_address_changes(server_id: str) -> None:
    """A member with the same id and a new address replaces the old member."""
    moved = of("ab", "c").with_server(Server(server_id, "new:1"))
    known = of("ab", "c").get(server_id)
    assert known is not None
    assert moved.get(server_id) == evolve(known, raft="new:1")
    assert len(moved.servers) == 3
    again = moved.with_server(Server(server_id, "new:1", "new:2"))
    assert again.get(server_id) == evolve(known, raft="new:1", http="new:2")


def test_any_server_can_be_made_a_nonvoter() -> None:
    """A non-voter is a permanent member without a vote."""
    for configuration in (of("ab"), of("abc"), of("ab", "c")):
        changed = configuration.with_server(member("c", Suffrage.NONVOTER))
        assert changed.get("c") == member("c", Suffrage.NONVOTER)
        assert changed.majority == 2
        assert [server.id for server in changed.learners] == ["c"]
        assert changed.with_server(member("c", Suffrage.NONVOTER)) is changed


def test_nonvoter_becomes_a_learner_before_it_becomes_a_voter() -> None:
    """It may be far behind, and has to catch up like any newcomer (4.2.1)."""
    configuration = of("ab").with_server(member("c", Suffrage.NONVOTER))
    changed = configuration.with_server(member("c"))
    assert changed.get("c") == member("c", Suffrage.LEARNER)


def test_removing_a_member_keeps_all_the_others() -> None:
    assert of("abc", "d").without("b") == of("ac", "d")
    assert of("abc", "d").without("d") == of("abc")
    with pytest.raises(KeyError):
        of("abc").without("x")


def test_last_voter_cannot_be_removed() -> None:
    """Without any voter nothing could ever be changed again."""
    configuration = of("a", "b")
    says = "a is the only voter, and a cluster needs at least one"
    with pytest.raises(MembershipConflict, match=says):
        configuration.without("a")
    with pytest.raises(MembershipConflict, match=says):
        configuration.with_server(member("a", Suffrage.NONVOTER))
    assert configuration.without("b") == of("a")


def test_several_members_may_have_an_empty_http_address() -> None:
    """An empty HTTP address means that the address is unknown."""
    configuration = Configuration((Server("a", "a:1"),))
    assert configuration.with_server(Server("b", "b:1")).get("b") is not None


def test_only_a_member_can_be_promoted() -> None:
    with pytest.raises(KeyError):
        of("ab").with_voter("x")


@pytest.mark.parametrize(
    "server_id", ["a", "node0", "localhost:12000", "[::1]:12000", "n-1_x", "x" * 128]
)
def test_valid_server_ids_are_accepted(server_id: str) -> None:
    """An id, which may be an address, must be safe in a URL, a log line and a path."""
    check_server_id(server_id)


@pytest.mark.parametrize(
    "server_id", ["", ".", "..", "...", "a/b", "a b", "a\n", "a\0", "a%", "x" * 129]
)
def test_invalid_server_ids_are_refused(server_id: str) -> None:
    """Such ids could escape a directory or break a log line."""
    with pytest.raises(ValueError, match="is not a valid node id; use up to 128"):
        check_server_id(server_id)
