"""Raft 5.4: which servers may become leader, and which entries count as committed."""

import pytest

from hraftd.raft.messages import AppendEntriesResponse, RequestVote, RequestVoteResponse
from tests.raft.answers import leading, respond_until_idle
from tests.raft.one_server import lead, member, save, server


@pytest.mark.parametrize(
    ("mine", "last", "granted"),
    [
        ((1, 1), (2, 1), True),
        ((1, 1), (3, 1), True),
        ((1, 1), (1, 1), False),
        ((1, 1), (1, 2), True),
        ((1, 2), (9, 1), False),
        ((1,), (0, 0), False),
    ],
)
def test_vote_is_granted_only_if_the_candidates_log_is_up_to_date(
    mine: tuple[int, ...], last: tuple[int, int], granted: bool
) -> None:
    """A server never votes for a log less "up-to-date" than its own (5.4.1)."""
    core = server(log=mine, term=3)
    answer = core.handle(RequestVote(4, "b", *last))
    assert answer == RequestVoteResponse(4, granted)
    assert core.voted_for == ("b" if granted else None)


@pytest.mark.parametrize(
    ("voters", "needed"), [("ab", 1), ("abc", 1), ("abcd", 2), ("abcde", 2)]
)
def test_entry_is_committed_once_a_majority_has_it(voters: str, needed: int) -> None:
    """Exactly half of the voters is not enough (5.3; hashicorp 163a55f)."""
    core = server(voters=voters)
    answers = 0
    for probe in lead(core):
        core.response_received(probe, AppendEntriesResponse(2, True))
        for call in save(core).early_calls:
            if not call.request.entries:
                continue
            assert core.commit_index == (2 if answers >= needed else 0)
            core.response_received(call, AppendEntriesResponse(2, True))
            answers += 1
            assert core.commit_index == (2 if answers >= needed else 0)


def test_only_entries_that_a_voter_accepted_count_towards_a_commit() -> None:
    """Three bugs that the CCF paper describes."""
    # A rejection does not show which entries the follower has, whatever index it names.
    core = server(log=(1, 1))
    to_b, to_c = lead(core)
    core.response_received(to_b, AppendEntriesResponse(2, False, 1, 1))
    core.response_received(to_c, AppendEntriesResponse(2, False, 0, 3))
    assert core.match_index("b") == core.match_index("c") == 0
    assert core.commit_index == 0

    # Members without a vote do not count towards a majority.
    core = leading()
    core.add_server(member("x"))
    respond_until_idle(core, silent="bc")
    assert core.match_index("x") == 3
    assert core.commit_index == 2

    # A follower accepts only the entries in the request; the rest of its log has not
    # been compared.
    core = server(log=(1, 1), voters="ab")
    core.handle(RequestVote(3, "b", 9, 2))
    save(core)
    for _ in range(2 * core.timing.election_timeout):
        core.tick()
    [probe] = lead(core)
    core.propose(b"x")
    save(core)
    core.response_received(probe, AppendEntriesResponse(core.current_term, True))
    assert probe.request.prev_log_index == 2
    assert core.log.last_index == 4
    assert core.match_index("b") == 2
    assert core.commit_index == 0
