"""Servers compare their data, and keep leadership away from a replica that differs."""

from functools import partial

import pytest
from attrs import evolve
from twisted.logger import capturedLogs, formatEvent

from hraftd.common.tuning import Tuning
from hraftd.errors import LeaderUnreachable
from hraftd.interfaces import ClientRequest, ReadConfirmation, ReadIndex
from hraftd.raft.configuration import Suffrage
from hraftd.raft.errors import CannotTransfer, NotLeader
from hraftd.server.monitoring.replica_checks import HALTED, OUTVOTED
from hraftd.server.raft_server import POLL_TICKS
from hraftd.server.timers import TICK
from tests.server.groups import cluster, outcome
from tests.tools.servers import ServerGroup, member, set_command

pytestmark = pytest.mark.medium

#: The ticks between two rounds, and the ticks that are enough for a round's messages.
INTERVAL, ROUND = 50, 15


def comparing(
    digests: str,
    steps: int = 1,
    *,
    nonvoters: str = "",
    copies: str = "",
    outvoted: str = "",
    halted: str = "",
    older: str = "",
    down: str = "",
    scans: list[str] | None = None,
) -> ServerGroup:
    """
    Return a cluster before its first round. A member with "-" abstains.

    :param scans: receives the name of each member that begins a scan.
    :param older: the members that run an earlier release.
    """
    names = "abc"[: len(digests)]
    group = cluster(names, tuning=Tuning(comparison_ms=round(INTERVAL * TICK * 1000)))
    for name in nonvoters:
        nonvoter = evolve(member(name), suffrage=Suffrage.NONVOTER)
        outcome(group, group.leader().add_server(nonvoter))
    if down:
        group.cut(*down)
        group.ticks(group.timing.election_timeout + 1)

    def checksums(name: str, digest: int):
        if scans is not None:
            scans.append(name)
        return iter([digest] * steps)

    for name, digest in zip(names, digests, strict=True):
        if digest != "-":
            group.servers[name].replica_checks.start(
                partial(checksums, name, int(digest)),
                is_outvoted=name in outvoted,
                is_halted=name in halted,
                is_independent=name not in copies,
                has_own_release=(set(names) - {name, *older}).__contains__,
            )
    return group


def compared(digests: str, steps: int = 1, **options) -> ServerGroup:
    """Return a cluster after its first round."""
    group = comparing(digests, steps, **options)
    group.ticks(ROUND)
    return group


def standings(group: ServerGroup) -> str:
    """Return "h" for each halted member, "o" for each outvoted one, and else "."."""
    checks = [server.replica_checks for server in group.servers.values()]
    return "".join(
        "h" if it.is_halted else "o" if it.is_outvoted else "." for it in checks
    )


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


@pytest.mark.parametrize(
    ("digests", "options", "expected"),
    [
        ("112", {}, "..o"),
        ("12", {}, "hh"),
        ("12", {"older": "b"}, ".."),
        ("12", {"nonvoters": "b"}, ".h"),
        ("12-", {"nonvoters": "c"}, "hh."),
        # A copy cannot help to outvote, and an outvoted member has lost already.
        ("112", {"copies": "b"}, "hhh"),
        ("112", {"copies": "b", "outvoted": "c"}, "..o"),
        ("123", {"outvoted": "c"}, "hhh"),
        # A verdict from before a restart lasts until a digest is agreed.
        ("1-", {"halted": "a"}, "h."),
        ("111", {"halted": "b", "outvoted": "c"}, "..."),
    ],
)
def test_members_halt_only_if_no_majority_can_decide(
    digests, options, expected
) -> None:
    group = compared(digests, **options)
    assert standings(group) == expected
    for server, standing in zip(group.servers.values(), expected, strict=True):
        assert server.health.is_suspect == (standing != ".")
    if expected.startswith("hh"):
        assert group.leader().replica_checks.is_disputed


@pytest.mark.parametrize(("down", "expected"), [("c", "hh."), ("", "...")])
def test_silent_voter_is_awaited_for_a_round_and_then_only_if_it_is_up(
    down: str, expected: str
) -> None:
    group = comparing("12-", down=down)
    group.ticks(INTERVAL - 1)
    assert standings(group) == "..."
    group.ticks(ROUND)
    assert standings(group) == expected


@pytest.mark.parametrize(
    ("digests", "first", "second"),
    [("11", False, False), ("12", True, True), ("11-", False, True)],
)
def test_copy_is_uncounted_once_a_round_has_failed_to_confirm_it(
    digests: str, first: bool, second: bool
) -> None:
    group = compared(digests, copies="b")
    a, b = (group.servers[name].replica_checks for name in "ab")
    assert b.is_uncounted == first
    group.ticks(INTERVAL)
    assert (a.is_uncounted, b.is_uncounted) == (False, second)
    assert b.is_independent != second


@pytest.mark.parametrize("has_new_entry", [True, False])
@pytest.mark.parametrize("digests", ["11", "12"])
def test_only_a_new_entry_of_a_halted_leader_brings_the_next_round_forward(
    digests: str, has_new_entry: bool
) -> None:
    scans = []
    group = compared(digests, scans=scans)
    if has_new_entry:
        group.leader().flush()
    group.ticks(INTERVAL - ROUND - 1)
    assert scans.count("a") == (2 if has_new_entry and digests == "12" else 1)


def test_scan_may_take_longer_than_the_interval() -> None:
    step_seconds = 0.001
    group = comparing("1", steps=round((INTERVAL + 1) * TICK / step_seconds))
    group.until(lambda: group.leader().replica_checks.completed, ticks=2 * INTERVAL)


def test_stopping_abandons_a_scan() -> None:
    group = comparing("1", steps=1000)
    group.ticks(2)
    group.settled(group.leader().stopService())
    assert not group.machines["a"].running.clock.getDelayedCalls()


@pytest.mark.parametrize(
    ("digests", "halted", "count"), [("11", "", 0), ("12", "", 1), ("12", "ab", 0)]
)
def test_leader_logs_the_digests_of_a_new_difference(digests, halted, count) -> None:
    with capturedLogs() as events:
        compared(digests, halted=halted)
    lines = [formatEvent(event) for event in events]
    assert sum("the digests are" in line for line in lines) == count


@pytest.mark.parametrize("digests", ["12", "121"])
def test_listeners_are_told_of_a_verdict_at_once_but_not_with_each_heartbeat(
    digests: str,
) -> None:
    group, seen = comparing(digests), []
    b = group.servers["b"]
    b.on_change(lambda: seen.append(b.health.is_suspect))
    group.until(lambda: b.health.is_suspect)
    assert seen[-1]
    seen.clear()
    group.ticks(POLL_TICKS)
    assert seen == [True]


def test_halted_leader_fails_its_pending_commands_and_refuses_new_ones() -> None:
    group = comparing("12")
    leader = group.leader()
    group.ticks(1)
    group.disk("a").hold()
    pending = outcome(group, leader.propose(set_command("k", "v")), ROUND)
    assert pending.getErrorMessage() == "the data of a differs from other nodes'"
    assert outcome(group, leader.propose(set_command("k", "v"))).check(NotLeader)


@pytest.mark.parametrize(("digests", "reason"), [("12", HALTED), ("121", OUTVOTED)])
def test_suspect_member_forwards_no_command_but_other_requests(digests, reason) -> None:
    group = compared(digests)
    ask = partial(group.servers["b"].ask_leader, seconds=1)
    refusal = outcome(group, ask(ClientRequest(set_command("k", "v"))))
    assert (refusal.type, refusal.getErrorMessage()) == (LeaderUnreachable, reason)
    index = outcome(group, ask(ReadIndex(ReadConfirmation.MAJORITY)))
    assert index == group.leader().status().commit_index
