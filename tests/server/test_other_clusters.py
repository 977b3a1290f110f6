"""Which other clusters may stop a server that is alone."""

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraftd.errors import WrongCluster
from hraftd.server.identity.other_clusters import CLAIM_SECONDS, can_claim
from tests.server.groups import cluster


@pytest.mark.parametrize(
    ("ours", "theirs", "may"),
    [
        ("one", "two", True),
        ("one", "two.3.9.100.ab", True),
        ("one.3.9.100.ab", "two", True),
        ("one", "x" * 256, True),
        ("one", "x" * 257, False),
        ("one", "one", False),
        ("one.3.9.100.ab", "one", False),
        ("one", "one.3.9.100.ab", False),
        ("one.3.9.100.ab", "one.3.9.100.cd", False),
        ("", "two", False),
        ("one", "", False),
    ],
)
def test_only_an_unrelated_cluster_has_a_claim(ours, theirs, may):
    assert can_claim(ours, theirs) is may


def dial(server, cluster_id="other", **options):
    """Let a member of another cluster connect, which the server refuses."""
    refusals = []
    server.admit(cluster_id, **options).addErrback(refusals.append)
    assert [refusal.type for refusal in refusals] == [WrongCluster]


def is_claimed(server):
    health = server.health
    assert health.is_excluded == health.is_former_member == bool(health.claim)
    return health.is_excluded


@pytest.mark.parametrize(
    ("members", "theirs", "is_listed", "expected"),
    [
        ("a", "other", True, True),
        ("a", "other", False, False),
        ("a", "{ours}.3.9.100.ab", True, False),
        ("ab", "other", True, False),
    ],
)
def test_server_is_claimed_only_if_it_is_alone_and_a_stranger_lists_it(
    members, theirs, is_listed, expected
):
    server = cluster(members).leader()
    dial(server, theirs.format(ours=server.cluster_id), is_listed=is_listed)
    assert is_claimed(server) is expected


def test_claim_lasts_until_a_node_joins_after_the_other_cluster_fell_silent():
    group = cluster("a")
    server = group.leader()
    with capturedLogs() as events:
        # Each connection renews the claim.
        for _ in range(2):
            dial(server)
            group.clock.advance(CLAIM_SECONDS - 0.2)
            server.health.record_newcomer()
            assert is_claimed(server)
        # Silence alone may only be an outage.
        group.clock.advance(0.4)
        assert is_claimed(server)
        for _ in range(2):
            server.health.record_newcomer()
            assert not is_claimed(server)
    lines = [formatEvent(event).partition(":")[0] for event in events]
    assert lines == ["a refuses all requests", "a serves requests again"]
