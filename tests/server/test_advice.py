"""The parts report facts, and the operator reads them together with the advice."""

import pytest
from attrs import evolve
from msgspec.structs import replace

from hraftd.common.spelling import NATIVE
from hraftd.raft.errors import ConflictingHistory
from hraftd.raft.messages import AppendEntries, Entry
from hraftd.server.advice import advise, advise_client, advise_old_applicant
from hraftd.server.problems import (
    AlreadyVoter,
    DataSource,
    ForeignPeer,
    Forked,
    KeptApart,
    Moved,
    OldDirectory,
    Outvoted,
    RecoveryChoices,
    without_leader,
)
from tests.tools.servers import ServerGroup, member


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


OLD = OldDirectory(
    member="c",
    is_this_node=False,
    has_leader=False,
    is_cut_off=False,
    choices=None,
    all_restored=(),
    has_etcd_flags=False,
)
VOTER = AlreadyVoter(
    me="c", target="a:1", is_raft_port=False, is_unstarted=False, leaderless_member=None
)
ETCD_VOTER = replace(VOTER, is_raft_port=True)
MOVED = Moved(me="c", own_addresses=None, strangers=(), needs_consent=False)
FOREIGN = ForeignPeer(me="c", ours="one", theirs="two", pending=None, left_out=None)
FORKED = Forked(
    me="c",
    lacking=("a", "b"),
    choices=RecoveryChoices(newest=DataSource("c", ()), rollback=None, silent=()),
    serving=None,
    others_lead=False,
    is_listed=False,
)
OUTVOTED = Outvoted("c", (member("c"), evolve(member("a"), http="")), None)


@pytest.mark.parametrize(
    ("problem", "fact", "phrase"),
    [
        (OLD, {"is_this_node": True}, "the node that calls itself c"),
        (OLD, {"has_leader": True}, "`hraftd remove c`"),
        (OLD, {"all_restored": ("a", "c")}, "(a, c), hraftd.sqlite3-floors may be"),
        (OLD, {"has_etcd_flags": True}, "a new --initial-cluster-token"),
        (VOTER, {"is_secure": True}, "hraftd remove --secure DIR --endpoint a:1 c"),
        (VOTER, {"is_raft_port": True}, "hraftd remove --endpoint CLIENT_URL c"),
        (VOTER, {"leaderless_member": "a"}, "needs a leader, and a has none"),
        (ETCD_VOTER, {"is_unstarted": True}, "--initial-cluster-state new"),
        (replace(OLD, has_leader=True), {"has_leader": False}, "can elect a leader"),
        (
            MOVED,
            {"own_addresses": ("x:1", "y:1")},
            "c is at x:1, but the cluster has y:1",
        ),
        (MOVED, {"own_addresses": ("x:1", "")}, "has no address on record"),
        (MOVED, {"strangers": (("a", "b"),)}, "'b' responds at the address of a"),
        (MOVED, {"needs_consent": True}, "`etcdctl member update`"),
        (FOREIGN, {"ours": None}, "c does not belong to a cluster"),
        (KeptApart("a", "it waits", False), {"cause": None}, "its own data directory"),
        (FORKED, {"lacking": ()}, "are missing on the last leader"),
        (
            OUTVOTED,
            {"members": tuple(map(member, "abc"))},
            "--endpoint a:11000,b:11000`",
        ),
        (
            replace(OUTVOTED, members=(member("a"),)),
            {"members": OUTVOTED.members},
            "--endpoint ADDRESS_OF_ANOTHER_MEMBER",
        ),
    ],
)
def test_advice_has_a_step_only_in_the_situation_for_it(problem, fact, phrase) -> None:
    assert phrase not in advise(problem, NATIVE)
    assert phrase in advise(replace(problem, **fact), NATIVE)
