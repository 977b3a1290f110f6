"""How the release of a peer is compared and named."""

import pytest

from hraftd.common.releases import CURRENT, PeerVersion, unsupported_release


@pytest.mark.parametrize("release", ["1.4.0", "1.4.0+debian1", "1.10.0", "2.0.0.dev1"])
def test_same_or_later_release_is_new_enough(release: str) -> None:
    assert PeerVersion(release=release).is_at_least("1.4.0")


@pytest.mark.parametrize(
    "release",
    [None, "1.3.9", "1.4.0.dev0", "nonsense", "9" * 5000 + ".0.0"],
    ids=range(5),
)
def test_earlier_or_unreadable_release_is_not(release: str | None) -> None:
    assert not PeerVersion(release=release).is_at_least("1.4.0")


def test_development_version_has_the_features_of_its_release() -> None:
    assert CURRENT.is_at_least(CURRENT.release.removesuffix(".dev0"))


def test_refusal_repeats_only_the_numbers_of_a_release() -> None:
    message = unsupported_release("n2", "1.2.0\x1b[2J")
    assert message.startswith("n2 runs hraftd 1.2.0; upgrade it to 2.0.0 first")


def test_refusal_of_an_unnamed_release_says_that_it_is_older() -> None:
    assert unsupported_release("n2").startswith("n2 runs hraftd older than 2.0.0;")
