"""The parts report facts, and the operator reads them together with the advice."""

import pytest

from hraftd.raft.errors import ConflictingHistory
from hraftd.raft.messages import AppendEntries, Entry
from hraftd.server.advice import advise_client, advise_old_applicant
from hraftd.server.problems import without_leader
from tests.tools.servers import ServerGroup


def test_refusal_of_a_conflicting_leader_says_to_keep_the_data() -> None:
    server = ServerGroup().first("a")
    status = server.status()
    term = status.term + 1
    request = AppendEntries(term, "b", 0, 0, (Entry(1, term, b"other"),), 0)
    failures = []
    server.handle(request).addErrback(failures.append)
    [failure] = failures
    assert failure.type is ConflictingHistory
    assert failure.getErrorMessage() == (
        "the leader's log differs at entry 1, but this server knows that entries up to "
        f"{status.commit_index} are committed. If the others were restored without it, "
        "keep its data, which may be the newest"
    )


@pytest.mark.parametrize(
    ("voters", "unreachable", "expected"),
    [
        (0, "", "if this persists"),
        (3, "c", "if this persists"),
        (3, "bc", "1 of 3 voters can be reached, but 2 are required"),
        (4, "cd", "2 of 4 voters can be reached, but 3 are required"),
    ],
)
def test_client_mentions_recovery_only_if_a_majority_is_unreachable(
    voters: int, unreachable: str, expected: str
) -> None:
    advice = advise_client(without_leader(voters, unreachable))
    assert expected in advice
    assert ("hraftd recover" in advice) == ("required" in expected)


@pytest.mark.parametrize("has_leader", [False, True])
def test_old_directory_is_told_to_remove_its_member_only_while_there_is_a_leader(
    has_leader: bool,
) -> None:
    advice = advise_old_applicant("c", has_leader=has_leader)
    assert ("hraftd remove c" in advice) == has_leader
    assert ("hraftd status" in advice) != has_leader
