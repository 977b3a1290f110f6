"""Servers compare their data, and keep leadership away from a replica that differs."""

from typing import TYPE_CHECKING

import pytest

from hraftd.raft.errors import CannotTransfer
from tests.server.slow_disks import cluster

if TYPE_CHECKING:
    from tests.tools.servers import ServerGroup


def compared(digests: str, steps: int = 1) -> ServerGroup:
    """Return a cluster half a second into a round. A member with "-" abstains."""
    group = cluster()
    for server, digest in zip(group.servers.values(), digests, strict=True):
        if digest != "-":
            server.replica_checks.start(([int(digest)] * steps).__iter__)
    group.ticks(20)
    return group


@pytest.mark.medium
@pytest.mark.parametrize(
    ("digests", "outvoted", "is_disputed"),
    [("111", "", False), ("112", "c", False), ("123", "", True), ("12-", "", False)],
)
def test_round_is_decided_as_soon_as_a_majority_agrees_or_all_have_reported(
    digests: str, outvoted: str, *, is_disputed: bool
) -> None:
    for name, server in compared(digests).servers.items():
        assert server.replica_checks.is_outvoted == (name in outvoted)
        assert server.replica_checks.is_disputed == is_disputed


def test_scan_pauses_only_briefly_after_a_quick_step() -> None:
    assert compared("111", steps=20).leader().replica_checks.completed == 1


def test_leadership_is_transferred_only_to_a_member_with_the_majoritys_data() -> None:
    group = compared("112")
    leader, refusals = group.leader(), []
    leader.transfer_leadership("c").addErrback(refusals.append)
    assert [refusal.type for refusal in refusals] == [CannotTransfer]
    # A full disk is no obstacle.
    group.servers["b"].health.record_disk_space(1000)
    group.ticks(10)
    group.settled(leader.transfer_leadership("b"))
    assert group.leader().server_id == "b"
