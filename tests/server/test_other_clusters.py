"""Which other clusters may stop a server that is alone."""

import pytest

from hraftd.server.identity.other_clusters import can_claim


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
