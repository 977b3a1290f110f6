"""
Which diagnosis a node without a leader gives if it finds several problems at once.

The order protects data. For example, a node that is told that it was removed rejoins
with an empty directory, so it must first be told if it has writes that the others lack.
"""

from functools import partial
from itertools import combinations
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from attrs import evolve
from msgspec.structs import replace
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from hraftd.common.causes import Cause
from hraftd.common.spelling import NATIVE
from hraftd.node.diagnosis import OwnState, diagnose
from hraftd.node.joining.leaderless import QUERY_SECONDS, LeaderlessDiagnosis
from hraftd.node.status import ListedMember, NodeAddress, NodeStatus
from hraftd.node.survey import NotJoined, Survey
from hraftd.raft.configuration import Configuration, Suffrage
from hraftd.raft.messages import Position
from hraftd.server.advice import advise
from hraftd.server.monitoring.status import Leaderless
from hraftd.server.problems import (
    AwaitingSource,
    CutOff,
    Forked,
    KeptApart,
    NoElection,
    NoMajority,
    OldDirectory,
    Problem,
)
from tests.server.replicas import FIRST
from tests.tools.servers import member

BACKUP = FIRST.write(Random(0))
#: A log that went on after the backup, and a copy of the backup that has led since.
LATEST = replace(BACKUP.log, end=Position(2, 5), committed=Position(2, 5))
FORKED = BACKUP.write(Random(1)).log
OLD = replace(BACKUP.log, is_old=True)
CLUSTER = LATEST.cluster_id

#: Each of the other voters shows a different problem, so that they can be combined.
VOTERS = "abcdef"

#: How the node words each problem.
PHRASES = {
    "pending": "waits for its data",
    "left out": "the cluster was recovered without a",
    "lone copy": "is from when a was the only voter",
    "fork": "knows to be committed are missing on c",
    "removed": "this node was removed from",
    "cut off": "d is the leader, but",
    "apart": "e is running but is not part of this cluster",
    "old": "runs from an old data directory",
    "moved": "there is no leader, and addresses have changed",
    "no majority": "voters can be reached (cannot reach",
    "no election": "a majority of the voters is reachable",
}


def status_of(name: str, **fields: object) -> NodeStatus:
    status = NodeStatus(
        me=NodeAddress(name),
        cluster=CLUSTER,
        commit_index=5,
        members=tuple(ListedMember(it, member(it).raft) for it in VOTERS),
        log=LATEST,
    )
    return replace(status, **fields)


def responses(problems: set[str]) -> dict[str, NodeStatus]:
    """Return the status at the address of each voter that responds."""
    found = {}
    if "no majority" not in problems:
        found = {name: status_of(name) for name in VOTERS[1:]}
    if "left out" in problems:
        found["b"] = status_of("b", cluster=f"{CLUSTER}.2.5.1000.aa")
    if "fork" in problems:
        found["c"] = status_of("c", log=FORKED)
    if "cut off" in problems:
        found["d"] = status_of("d", leader=NodeAddress("d"))
    if "removed" in problems:
        found["d"] = status_of("d", leader=NodeAddress("d"), members=())
    if "apart" in problems:
        found["e"] = status_of("e", cluster="another")
    if "moved" in problems:
        found["f"] = status_of("stranger")
    return found


def server_with(problems: set[str]) -> SimpleNamespace:
    """Return as much of the server of node a as a diagnosis reads."""
    is_pending = "pending" in problems
    server = SimpleNamespace(
        server_id="a",
        cluster_id=f"{CLUSTER}.2.5" if is_pending else CLUSTER,
        commit_index=5,
        configuration=Configuration(tuple(map(member, VOTERS))),
        log=replace(LATEST, is_old="old" in problems),
        leader_id=None,
        has_unstarted_voters=False,
        advise=partial(advise, spelling=NATIVE),
        is_member=True,
        is_withdrawn=False,
        is_lone_copy="lone copy" in problems,
        old_directories=[],
        forming="forming" in problems,
        pending_recovery=AwaitingSource("a", "b") if is_pending else None,
        leaderless=None,
        listeners=[],
    )
    server.health = server.lineage = server.consensus = server.voter_floors = server
    server.status = lambda: server
    server.summary = lambda: server.log
    server.on_change = server.listeners.append
    server.record_leaderless = lambda found: setattr(server, "leaderless", found)
    return server


def run_diagnosis(
    server: SimpleNamespace, statuses: dict[str, NodeStatus], **parts: object
) -> tuple[Leaderless, bool]:
    """Return a server's diagnosis, and whether it is logged at once."""
    by_address = {member(name).http: status for name, status in statuses.items()}

    async def ask(_: Survey, address: str) -> NodeStatus:
        if address not in by_address:
            raise NotJoined("connection refused")
        return by_address[address]

    clock = Clock()
    # The grace period counts from the start, not from the clock's origin.
    clock.advance(1000)
    parts = {"joiner": None, "roster": None} | parts
    diagnosis = LeaderlessDiagnosis(server, clock, lambda: None, None, "http", **parts)
    diagnosis.startService()
    clock.advance(QUERY_SECONDS)
    with patch.object(Survey, "status_of", ask), capturedLogs() as events:
        server.listeners.pop()()
    assert not any("log_failure" in event for event in events)
    return server.leaderless, bool(events)


def diagnosis_of(*problems: str) -> tuple[Leaderless, bool]:
    return run_diagnosis(server_with({*problems}), responses({*problems}))


def named_in(diagnosis: Leaderless) -> list[str]:
    return [name for name, phrase in PHRASES.items() if phrase in diagnosis.reason]


@pytest.mark.parametrize(
    ("first", "outranked"),
    [
        ("pending", "left out, lone copy, fork, removed, cut off, apart, old, moved"),
        ("left out", "lone copy, fork, removed, cut off, apart, old, moved"),
        ("lone copy", "fork, removed, cut off, apart, old, moved"),
        ("fork", "removed, cut off, apart, moved"),
        ("removed", "apart, old, moved"),
        ("cut off", "apart, moved"),
        ("apart", "old, moved"),
        ("old", "cut off, moved"),
        ("moved", "no election"),
        ("no majority", "no election"),
    ],
)
def test_problem_outranks_any_combination_of_lesser_problems(
    first: str, outranked: str
) -> None:
    lesser = [*outranked.split(", "), "no majority"]
    for count in range(len(lesser) + 1):
        for others in combinations(lesser, count):
            diagnosis, _ = diagnosis_of(first, *others)
            assert named_in(diagnosis) == [first], others


@pytest.mark.parametrize(
    ("problems", "expected"),
    [(("old", "fork"), "fork"), (("old", "apart", "cut off"), "old")],
)
def test_old_directory_is_named_unless_the_histories_differ(
    problems: tuple[str, ...], expected: str
) -> None:
    assert named_in(diagnosis_of(*problems)[0]) == [expected]


@pytest.mark.parametrize(
    ("problems", "consequences", "is_logged_at_once"),
    [
        ("pending", {}, True),
        ("left out", {"others_lead": True, "missed_recovery": True}, True),
        ("lone copy", {"cause": Cause.NO_MAJORITY}, True),
        ("fork", {"cause": Cause.NO_MAJORITY}, True),
        ("fork, removed", {"others_lead": True, "cause": Cause.NO_MAJORITY}, True),
        ("removed", {"others_lead": True, "is_removed": True}, True),
        ("cut off", {"others_lead": True}, True),
        ("apart", {}, True),
        ("apart, forming", {}, False),
        ("apart, forming, old", {}, True),
        ("old", {"cause": Cause.NO_MAJORITY}, True),
        ("old, cut off", {"others_lead": True}, True),
        ("moved", {}, False),
        ("no majority", {"cause": Cause.NO_MAJORITY}, False),
        ("no election", {}, False),
    ],
)
def test_consequences_of_each_diagnosis(
    problems: str, consequences: dict[str, object], is_logged_at_once: bool
) -> None:
    diagnosis, is_logged = diagnosis_of(*problems.split(", "))
    assert evolve(diagnosis, reason="") == Leaderless("", **consequences)
    assert is_logged == is_logged_at_once


def test_former_member_keeps_its_diagnosis_until_it_finds_a_leader_again() -> None:
    server = server_with(set())
    for problem, expected in (
        ("removed", "removed"),
        ("no majority", "removed"),
        ("cut off", "cut off"),
    ):
        diagnosis, _ = run_diagnosis(server, responses({problem}))
        assert named_in(diagnosis) == [expected]


@pytest.mark.parametrize("problem", ["removed", "cut off", "no majority"])
def test_only_a_removed_node_joins_again(problem: str) -> None:
    joins = []
    joiner = SimpleNamespace(join_again=lambda: joins.append("join"))
    run_diagnosis(server_with(set()), responses({problem}), joiner=joiner)
    assert bool(joins) == (problem == "removed")


def test_advice_for_a_move_mentions_root_only_if_etcd_may_have_users() -> None:
    def advice(**parts: object) -> str:
        return run_diagnosis(server_with(set()), responses({"moved"}), **parts)[
            0
        ].reason

    assert advice(roster=SimpleNamespace(may_have_auth=lambda: False)) == advice()
    assert advice(roster=SimpleNamespace(may_have_auth=lambda: True)) != advice()


@pytest.mark.parametrize(("ours", "theirs"), [(CLUSTER, None), (None, CLUSTER)])
def test_voter_is_apart_if_only_one_of_the_two_has_a_cluster_id(
    ours: str | None, theirs: str | None
) -> None:
    server = server_with(set())
    server.cluster_id = ours
    diagnosis, _ = run_diagnosis(server, {"e": status_of("e", cluster=theirs)})
    assert named_in(diagnosis) == ["apart"]


def problem_of(
    *others: NodeStatus, members: tuple = tuple(map(member, "abc")), **own: object
) -> Problem:
    """Return the problem of node a, if these nodes respond at their own addresses."""
    state = OwnState(
        id="a",
        cluster_id=CLUSTER,
        configuration=Configuration(members),
        commit_index=5,
        log=LATEST,
        raft_address=member("a").raft,
    )
    return diagnose(evolve(state, **own), {it.me.id: it for it in others}, {})


@pytest.mark.parametrize(
    ("has_unstarted_voters", "http", "cluster", "is_late"),
    [
        (True, "", None, True),
        (False, "", None, False),
        (True, "b:11000", None, False),
        (True, "", "another", False),
    ],
)
def test_empty_voter_is_merely_late_only_if_it_has_never_run(
    has_unstarted_voters: bool, http: str, cluster: str | None, is_late: bool
) -> None:
    problem = problem_of(
        status_of("b", cluster=cluster),
        members=(member("a"), evolve(member("b"), http=http), member("c")),
        has_unstarted_voters=has_unstarted_voters,
    )
    assert problem == (NoElection() if is_late else KeptApart("b", None, False))


def test_stranger_at_the_address_of_a_member_does_not_decide_on_a_removal() -> None:
    stranger = status_of("stranger", leader=NodeAddress("stranger"), members=())
    diagnosis, _ = run_diagnosis(server_with(set()), {"b": stranger})
    assert named_in(diagnosis) == ["moved"]


def test_nonvoter_is_blamed_neither_for_another_cluster_nor_for_old_data() -> None:
    members = *map(member, "abc"), evolve(member("d"), suffrage=Suffrage.NONVOTER)
    for status in status_of("d", cluster="another"), status_of("d", log=OLD):
        assert problem_of(status, members=members) == NoMajority(3, ("b", "c"))


@pytest.mark.parametrize(
    ("cluster", "reason", "cause"),
    [
        (f"{CLUSTER}.2.5", "b waits for its data", "b waits for its data"),
        (f"{CLUSTER}.2.5", "", None),
        ("another", "b cannot reach its own peers", None),
    ],
)
def test_voter_is_quoted_only_if_it_awaits_a_recovery(
    cluster: str, reason: str, cause: str | None
) -> None:
    status = status_of("b", cluster=cluster, leaderless=reason)
    assert problem_of(status) == KeptApart("b", cause, False)


@pytest.mark.parametrize(
    ("own_members", "listed_at"), [("abc", ""), ("bc", "elsewhere:12000")]
)
def test_address_is_not_blamed_unless_both_nodes_have_one_on_record(
    own_members: str, listed_at: str
) -> None:
    listed = (ListedMember("a", listed_at),)
    leader = status_of("b", leader=NodeAddress("b"), members=listed)
    problem = problem_of(leader, members=tuple(map(member, own_members)))
    assert problem == CutOff(me="a", leader="b", listed_at=None, moved=None)


def test_fork_that_another_node_has_is_not_this_nodes_problem() -> None:
    ahead = replace(LATEST, end=Position(2, 6), committed=Position(2, 6))
    leader = status_of("b", leader=NodeAddress("b"), log=ahead)
    assert isinstance(problem_of(leader, status_of("c", log=FORKED)), CutOff)


def test_withdrawn_node_reports_the_fork_although_nobody_responds() -> None:
    problem = problem_of(log=replace(LATEST, is_withdrawn=True))
    assert isinstance(problem, Forked)
    assert problem.lacking == ()


def test_old_copy_learns_of_silent_members_from_the_newest_data() -> None:
    problem = problem_of(status_of("b"), log=OLD)
    assert problem.choices.silent == tuple("cdef")


def test_another_voters_old_directory_does_not_explain_being_cut_off() -> None:
    leader = status_of("b", leader=NodeAddress("b"))
    assert isinstance(problem_of(leader, status_of("c", log=OLD)), CutOff)


@pytest.mark.parametrize(
    ("others", "leader", "needs_recovery", "are_all_restored"),
    [
        ((LATEST, LATEST), None, False, False),
        ((LATEST, OLD), None, True, False),
        ((OLD, OLD), None, True, True),
        ((OLD, OLD), NodeAddress("b"), False, False),
    ],
)
def test_old_directory_needs_a_recovery_only_if_the_others_cannot_elect_a_leader(
    others: tuple,
    leader: NodeAddress | None,
    needs_recovery: bool,
    are_all_restored: bool,
) -> None:
    logs = zip("bc", others, strict=True)
    statuses = (status_of(name, log=log, leader=leader) for name, log in logs)
    problem = problem_of(*statuses, log=OLD)
    assert isinstance(problem, OldDirectory)
    assert bool(problem.choices) == needs_recovery
    assert bool(problem.all_restored) == are_all_restored
