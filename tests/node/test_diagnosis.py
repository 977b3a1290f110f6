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
from hraftd.node.joining.leaderless import QUERY_SECONDS, LeaderlessDiagnosis
from hraftd.node.status import ListedMember, NodeAddress, NodeStatus
from hraftd.node.survey import NotJoined, Survey
from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import Position
from hraftd.server.advice import advise
from hraftd.server.monitoring.status import Leaderless
from hraftd.server.problems import AwaitingSource
from tests.server.replicas import FIRST
from tests.tools.servers import member

BACKUP = FIRST.write(Random(0))
#: A log that went on after the backup, and a copy of the backup that has led since.
LATEST = replace(BACKUP.log, end=Position(2, 5), committed=Position(2, 5))
FORKED = BACKUP.write(Random(1)).log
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
    server: SimpleNamespace, statuses: dict[str, NodeStatus]
) -> tuple[Leaderless, bool]:
    """Return a server's diagnosis, and whether it is logged at once."""
    by_address = {member(name).http: status for name, status in statuses.items()}

    async def ask(_: Survey, address: str) -> NodeStatus:
        if address not in by_address:
            raise NotJoined("connection refused")
        return by_address[address]

    clock = Clock()
    diagnosis = LeaderlessDiagnosis(
        server, clock, lambda: None, None, "http", joiner=None, roster=None
    )
    diagnosis.startService()
    clock.advance(QUERY_SECONDS)
    with patch.object(Survey, "status_of", ask), capturedLogs() as events:
        server.listeners.pop()()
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
