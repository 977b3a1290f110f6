"""Which peers a server accepts, in particular after ``hraftd recover``."""

from itertools import combinations, permutations, product
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.task import Clock

from hraftd.common.spelling import NATIVE
from hraftd.errors import WrongCluster
from hraftd.node.kv.store import KeyValueStore
from hraftd.peers.link import LONGEST_PAUSE
from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.log import Log
from hraftd.raft.messages import HardState, Piece, Snapshot
from hraftd.raft.snapshot_digest import SnapshotDigest
from hraftd.server.advice import advise
from hraftd.server.identity.cluster import ClusterIdentity
from hraftd.server.identity.cluster_ids import ClusterId, missed_recovery
from hraftd.server.identity.pending_recovery import LISTEN_SECONDS
from hraftd.server.raft_server import RaftServer
from hraftd.server.timers import TICK
from hraftd.storage.memory_storage import MemoryStorage
from tests.tools.peers import build_links

#: One cluster, two recoveries from the same copy, and a recovery of the first of these.
#: A recovery appends the term and index at which the source's log ended, the index at
#: which the new log starts, and a random part. A pending id has only the first two.
HISTORIES = ["id", "id.3.7.1000.aa", "id.3.7.2000.bb", "id.9.1500.3000.cc"]
PENDING = "id.3.7"

MEMBERS = Configuration(
    (Server("source", "s:1"), Server("me", "m:1", "", Suffrage.LEARNER))
)
LOG = Log((), Snapshot(7, 3, MEMBERS, 1, bytes(32)))


def refusal(ours: str, theirs: str, sender: str = "source") -> str:
    identity = ClusterIdentity("me", ours, LOG)
    # Being told to join a cluster must make no difference to a server that has data.
    identity.expected = theirs
    problem = identity.join(theirs, sender, has_log=True)
    assert (identity.cluster_id, identity.unsaved) == (ours, None)
    return advise(problem, NATIVE)


@pytest.mark.parametrize(("ours", "theirs"), [*permutations(HISTORIES, 2)])
def test_different_histories_refuse_each_other_and_name_the_node_that_was_left_out(
    ours: str, theirs: str
) -> None:
    left_out = "me" if HISTORIES.index(ours) < HISTORIES.index(theirs) else "peer"
    reason = refusal(ours, theirs, "peer")
    assert reason.startswith(f"me belongs to cluster {ours}, not to {theirs}: ")
    assert f"recovered without {left_out}; to compare their data" in reason


def test_only_an_earlier_history_of_the_same_cluster_has_missed_a_recovery() -> None:
    ids = [*HISTORIES, PENDING, "other.3.7.1500.aa"]
    missed = {pair for pair in product(ids, repeat=2) if missed_recovery(*pair)}
    assert missed == set(combinations(HISTORIES, 2))


def test_refusal_of_an_unrelated_cluster_does_not_advise_discarding_data() -> None:
    assert refusal("id", "other.3.7.1000.aa") == (
        "me belongs to cluster id, not to other.3.7.1000.aa"
    )


@pytest.mark.parametrize("theirs", ["id.3.7.1000.aa", "id.3.8.1000.aa", "id.4.2.99.a"])
def test_pending_member_joins_one_recovery_that_is_at_least_as_up_to_date(
    theirs: str,
) -> None:
    identity = ClusterIdentity("me", PENDING, LOG)
    assert identity.join(theirs, "source", has_log=True) is None
    assert (identity.cluster_id, identity.unsaved) == (theirs, theirs)
    assert identity.join("id.9.9.5000.dd", "source", has_log=True) is not None


@pytest.mark.parametrize(
    ("theirs", "sender", "reason"),
    [
        ("id", "source", "waits for its data from source"),
        ("other.3.7.1000.aa", "source", "waits for its data from source"),
        ("id.3.7.1000.aa", "former member", "waits for its data from source"),
        ("id.3.6.1000.aa", "source", "me has later entries than source had"),
        ("id.2.9.1000.aa", "source", "me has later entries than source had"),
        # The source was not recovered this time, and still has its earlier id.
        ("id.1.2.7.aa", "source", "waits for its data from source"),
    ],
)
def test_pending_member_does_not_give_up_its_data_to_any_other_peer(
    theirs: str, sender: str, reason: str
) -> None:
    assert reason in refusal(PENDING, theirs, sender)


def test_pending_member_waits_briefly_and_prefers_the_latest_recovery() -> None:
    """The source of the first recovery has come back, and connects first."""
    clock, storage, content = Clock(), MemoryStorage(), SnapshotDigest()
    [data] = KeyValueStore().snapshot()
    content.update(data)
    snapshot = Snapshot(7, 3, MEMBERS, content.size, content.digest)
    storage.load()
    storage.save(HardState(3), [], PENDING, pieces=[Piece(0, data)], snapshot=snapshot)
    links = build_links("me", clock)
    server = RaftServer("me", storage, KeyValueStore(), links, clock)
    server.startService()
    first, second = HISTORIES[1:3]
    refusals = []
    server.admit(first, "source").addErrback(refusals.append)
    clock.advance(LONGEST_PAUSE)
    for cluster_id in (second, "other.3.7.9000.aa"):
        server.admit(cluster_id, "another member").addErrback(refusals.append)
    # The server decides on each peer after LISTEN_SECONDS.
    clock.pump([TICK] * round(2 * LISTEN_SECONDS / TICK))
    assert [refusal.type for refusal in refusals] == [WrongCluster] * 3
    assert "waits for its data from source" in server.status().leaderless
    assert not links.unanswered_bytes(), "it dials nobody so far"
    admitted = server.admit(second, "source")
    clock.pump([TICK] * round(1.2 * LISTEN_SECONDS / TICK))
    assert (admitted.result, storage.load().cluster_id) == (None, second)
    assert links.unanswered_bytes().keys() == MEMBERS.by_id.keys() - {"me"}


@pytest.mark.medium
@given(st.text() | st.from_regex(r"id(\.[0-9a-f]{1,25}){0,5}", fullmatch=True))
def test_any_text_from_a_peer_can_be_parsed_as_a_cluster_id(text: str) -> None:
    assert text.startswith(ClusterId.parse(text).original)


@pytest.mark.parametrize("text", [*HISTORIES, PENDING])
def test_cluster_id_survives_parsing(text: str) -> None:
    assert str(ClusterId.parse(text)) == text
    assert ClusterId.parse(text).is_pending == (text == PENDING)


@pytest.mark.parametrize("version", [4, 5])
@pytest.mark.parametrize("recovery", ["", ".1.5", ".1.5.1000.aa"])
def test_cluster_counts_as_imported_until_it_is_recovered(
    version: int, recovery: str
) -> None:
    """An import derives the id from the data, whereas a founder draws it at random."""
    cluster = ClusterId.parse(f"{UUID(int=2**128 // 3, version=version)}{recovery}")
    assert cluster.is_imported == (version == 5 and not recovery)


def test_server_admits_its_own_cluster_while_the_id_is_still_unsaved() -> None:
    identity = ClusterIdentity("me", None, LOG)
    identity.belong_to("id")
    assert identity.join("id", "peer", has_log=True) is None
