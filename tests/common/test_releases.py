"""Which features a peer supports, by what it has shown of itself."""

import pytest

from hraftd.common import releases
from hraftd.common.releases import CURRENT, UNKNOWN, Feature, PeerVersion


def supported(version: PeerVersion) -> set[str]:
    return {feature.name for feature in Feature if version.supports(feature)}


def test_unknown_peer_supports_nothing_and_this_node_everything() -> None:
    assert supported(UNKNOWN) == set()
    assert supported(CURRENT) == Feature.__members__.keys()


def test_peer_without_a_release_or_flags_has_only_its_wire_versions_features() -> None:
    assert supported(PeerVersion(2)) == {"LEASE_READS"}
    assert supported(PeerVersion(4)) == {"LEASE_READS", "USER_IDEMPOTENCY"}


@pytest.mark.parametrize(
    ("release", "features"),
    [
        ("0.8.0", set()),
        ("0.9.0.dev0", set()),
        ("0.9.0", {"ETCD_MEMBERS"}),
        ("0.10.0", {"ETCD_MEMBERS"}),
        ("1.0.0.dev0", {"ETCD_MEMBERS"}),
        ("1.0.0+debian1", {"ETCD_MEMBERS", "OPAQUE_TOKENS"}),
        ("1.1.0.dev0", {"ETCD_MEMBERS", "OPAQUE_TOKENS"}),
        ("nonsense", set()),
        ("9" * 5000 + ".0.0", set()),
    ],
    ids=lambda it: it[:14] if isinstance(it, str) else "",
)
def test_releases_are_compared_by_number(release, features, monkeypatch) -> None:
    monkeypatch.setattr(releases, "__version__", "2.0.0")
    assert supported(PeerVersion(release=release)) == features
