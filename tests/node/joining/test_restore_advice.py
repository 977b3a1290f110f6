"""Whichever data the advice keeps, it first saves the data that would be lost."""

import re
from contextlib import nullcontext
from random import Random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from hraftd.common.spelling import NATIVE
from hraftd.node.diagnosis import OwnState, diagnose
from hraftd.node.recovery import CannotRecover, stopped_node
from hraftd.node.recovery_source import RunningMember, check_newest
from hraftd.node.status import ListedMember, NodeAddress, NodeStatus
from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import Position
from hraftd.server.advice import advise
from hraftd.server.identity.comparison import LogRanking
from tests.server.replicas import FIRST
from tests.tools.servers import member
from tests.tools.virtual_cluster import VirtualCluster

BACKUP = FIRST.write(Random(0))
#: A log that went on after the backup, a copy that has led since, and one that has not.
LATEST = replace(BACKUP.log, end=Position(2, 5), committed=Position(2, 5))
FORKED = BACKUP.write(Random(1)).log
OLD = replace(BACKUP.log, is_old=True)
STRANGER = replace(LATEST, cluster_id="other", committed=Position(2, 9))


def advice(logs, leaders="", listed="abc", known_to_be_old=""):
    """Return the advice of node a, given the logs of a, b and c, if they respond."""
    logs = dict(zip("abc", logs, strict=False))
    own = OwnState(
        id="a",
        cluster_id="id",
        configuration=Configuration(tuple(map(member, "abc"))),
        commit_index=0,
        log=logs.pop("a"),
        old_directories=known_to_be_old,
    )
    others = {
        name: NodeStatus(
            me=NodeAddress(name),
            leader=NodeAddress(name) if name in leaders else None,
            cluster=log.cluster_id,
            members=tuple(map(ListedMember, listed)),
            log=log,
        )
        for name, log in logs.items()
    }
    return advise(diagnose(own, others, {}), NATIVE)


def assert_says(text, *parts):
    assert re.search(".*".join(map(re.escape, parts)), text), text


@pytest.mark.parametrize(
    ("copy", "first_step"),
    [
        (FORKED, "a, b may have writes that c lacks"),
        (OLD, "c has the newest data"),
    ],
)
def test_advice_leads_to_the_latest_data_and_offers_the_rollback(copy, first_step):
    assert_says(
        advice([copy, copy, LATEST]),
        first_step,
        "(4) start c",
        "with a in place of c, and add --despite-newer",
        "c may have writes that a lacks",
    )


def test_rollback_is_offered_only_to_a_copy_that_responds_and_is_not_kept_anyway():
    assert "in place of" not in advice([OLD, OLD, OLD])
    text = advice([LATEST], known_to_be_old="b")
    assert_says(text, "First start b, c", "(4) start a")
    assert "in place of" not in text


def test_node_of_another_cluster_is_saved_but_never_continued():
    text = advice([FORKED, LATEST, STRANGER])
    assert_says(text, "a, c may have writes that b lacks", "(4) start b")


@pytest.mark.parametrize("listed", ["abc", "bc"])
@pytest.mark.parametrize(("own", "serving"), [(FORKED, LATEST), (LATEST, FORKED)])
def test_node_is_saved_before_it_rejoins_and_removed_only_if_listed(
    own, serving, listed
):
    text = advice([own, serving, serving], leaders="bc", listed=listed)
    assert_says(text, "a may have writes that b lacks", "stop a", "aside", "--join")
    assert ("hraftd remove a" in text) == ("a" in listed)


@pytest.mark.parametrize(
    ("own", "other", "refusal"),
    [
        (LATEST, BACKUP.log, None),
        (BACKUP.log, None, None),
        (BACKUP.log, LATEST, "^b has newer data.*back up b.*--despite-newer"),
        (FORKED, LATEST, "^b may have writes that a lacks.*--despite-newer"),
        (LATEST, FORKED, "^b may have writes that a lacks"),
        (OLD, None, "^a lacks entries"),
    ],
)
def test_recovery_is_refused_if_it_could_lose_writes(own, other, refusal):
    node = SimpleNamespace(id="a", log=own)
    with pytest.raises(CannotRecover, match=refusal) if refusal else nullcontext():
        check_newest(node, {"b": RunningMember(has_leader=False, log=other)})


@pytest.mark.medium
def test_running_node_can_prove_what_it_was_recovered_from(tmp_path):
    cluster = VirtualCluster(tmp_path)
    cluster.names = "a"
    cluster.start("a")
    cluster.write("a", "key")
    cluster.kill("a")
    with stopped_node(tmp_path / "a") as node:
        former = node.log
        node.replace_members(node.configuration.servers, 1_800_000_000, Random(0))
    cluster.start("a")
    cluster.write("a", "later")
    logs = {"former": former, "a": cluster.nodes["a"].server.status().log}
    cluster.kill("a")
    assert LogRanking(logs).at_risk("a") == []
