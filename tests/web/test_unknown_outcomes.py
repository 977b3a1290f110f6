"""How to resolve a write after a 504; the manual must recommend nothing else."""

import re

import pytest

from hraftd.interfaces import ClientRequest
from tests.project.pages import PAGES, text_of
from tests.tools.site_cluster import SiteCluster

pytestmark = pytest.mark.medium

IDEMPOTENT = {"Idempotency-Key": "first"}


def write(
    cluster: SiteCluster, node: str, value: bytes, headers: dict[str, str]
) -> int:
    return cluster.ask(node, "PUT", "/key/k?forward", value, headers).code


def read(cluster: SiteCluster) -> str:
    return cluster.ask("a", "GET", "/key/k?level=linearizable").json["k"]


def delay_write(cluster: SiteCluster, headers: dict[str, str]) -> None:
    """Get a 504 for a forwarded write, which stays in transit to the leader."""
    group = cluster.group
    group.holds = lambda message: isinstance(message.request, ClientRequest)
    assert write(cluster, "b", b"new", headers) == 504
    group.holds = lambda message: False
    assert len(group.waiting) == 1


def deliver_delayed_write(cluster: SiteCluster) -> None:
    """Let the leader receive the write, and wait until it has the outcome."""
    leader, outcomes = cluster.group.leader(), []
    serve = leader.serve

    def record(outcome: object) -> object:
        outcomes.append(outcome)
        return outcome

    leader.serve = lambda request: serve(request).addCallback(record)
    cluster.group.deliver()
    cluster.group.until(lambda: bool(outcomes))


@pytest.fixture
def cluster() -> SiteCluster:
    cluster = SiteCluster()
    assert write(cluster, "a", b"old", {}) == 200
    return cluster


def if_unchanged(cluster: SiteCluster) -> dict[str, str]:
    return {"If-Match": f'"{cluster.group.stores["a"].get("k").index}"'}


def test_write_can_take_effect_after_a_linearizable_read(cluster: SiteCluster) -> None:
    """So no page of the manual may recommend a read."""
    delay_write(cluster, {})
    assert read(cluster) == "old"
    deliver_delayed_write(cluster)
    assert read(cluster) == "new"

    advice = re.compile(r"(see|check) whether the write took effect|check the current")
    for page in PAGES:
        assert not advice.search(" ".join(text_of(page).lower().split())), page
    assert "A read does not settle it" in text_of("docs/reference/errors.rst")


def test_plain_write_can_overwrite_a_later_write(cluster: SiteCluster) -> None:
    delay_write(cluster, {})
    assert write(cluster, "a", b"later", {}) == 200
    deliver_delayed_write(cluster)
    assert read(cluster) == "new"


def test_retry_with_the_idempotency_key_settles_the_write(cluster: SiteCluster) -> None:
    delay_write(cluster, IDEMPOTENT)
    assert write(cluster, "c", b"new", IDEMPOTENT) == 200
    assert write(cluster, "a", b"later", {}) == 200
    deliver_delayed_write(cluster)
    assert read(cluster) == "later"


def test_412_for_a_retry_is_final_even_if_the_condition_holds_later(
    cluster: SiteCluster,
) -> None:
    headers = IDEMPOTENT | {"If-None-Match": "*"}
    delay_write(cluster, headers)
    assert write(cluster, "c", b"new", headers) == 412
    assert cluster.ask("a", "DELETE", "/key/k").code == 200
    deliver_delayed_write(cluster)
    assert cluster.found("k") == {404}


def test_other_error_for_a_retry_does_not_settle_the_write(
    cluster: SiteCluster,
) -> None:
    delay_write(cluster, IDEMPOTENT)
    assert cluster.ask("c", "PUT", "/key/k", b"new", IDEMPOTENT).code == 421
    deliver_delayed_write(cluster)
    assert read(cluster) == "new"


def test_repeating_a_write_with_if_match_settles_it(cluster: SiteCluster) -> None:
    """The first attempt fails even if the key gets its former value back."""
    headers = if_unchanged(cluster)
    delay_write(cluster, headers)
    assert write(cluster, "c", b"new", headers) == 200
    assert write(cluster, "a", b"old", {}) == 200
    deliver_delayed_write(cluster)
    assert read(cluster) == "old"


def test_if_none_match_blocks_the_write_only_while_the_key_exists(
    cluster: SiteCluster,
) -> None:
    headers = {"If-None-Match": "*"}
    delay_write(cluster, headers)
    assert write(cluster, "c", b"new", headers) == 412
    assert cluster.ask("a", "DELETE", "/key/k").code == 200
    deliver_delayed_write(cluster)
    assert read(cluster) == "new"
