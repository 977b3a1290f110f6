"""Data counts as older only if the kept data has all of its committed entries."""

from itertools import permutations
from random import Random

import pytest
from attrs import evolve
from msgspec.structs import replace

from hraftd.common.spelling import NATIVE
from hraftd.node.status import NodeStatus
from hraftd.raft.messages import Position
from hraftd.server.advice import advise
from hraftd.server.identity.comparison import (
    LogRanking,
    decode_recovery,
    left_out_of_recovery,
)
from hraftd.server.identity.lineage import LogSummary
from tests.server.replicas import FIRST, Disk
from tests.tools.seeds import SEED


def compare(**disks: Disk) -> LogRanking:
    return LogRanking({name: disk.log for name, disk in disks.items()})


@pytest.mark.medium
def test_node_that_is_not_at_risk_has_no_entry_of_its_own() -> None:
    rng = Random(SEED)
    for _ in range(150):
        disks = [FIRST]
        for _ in range(8):
            disk = rng.choice(disks)
            is_pending = disk.log.cluster_id.count(".") == 2
            if rng.random() < 0.6 and not is_pending:
                disks.append(disk.write(rng))
            else:
                disks.append(disk.recover(rng, is_source=rng.random() < 0.7))
        named = {str(number): it for number, it in enumerate(rng.sample(disks, 5))}
        ranking = compare(**named)
        for kept, other in permutations(named, 2):
            is_safe = named[other].entries <= named[kept].entries
            assert is_safe or other in ranking.at_risk(kept), (kept, other, named)
        if any(not ranking.at_risk(name) for name in named):
            assert not ranking.at_risk(ranking.best()), named


def test_recovered_cluster_provably_has_what_its_source_had() -> None:
    rng = Random(0)
    latest = FIRST.write(rng).write(rng)
    source = latest.recover(rng).write(rng).recover(rng).write(rng)
    # A member that has joined since knows nothing of the recoveries.
    ahead = source.write(rng)
    joined = evolve(ahead, log=replace(ahead.log, recovered_from=()))
    ranking = compare(a=FIRST, b=latest, source=source, joined=joined)
    assert (ranking.best(), ranking.at_risk("joined")) == ("joined", [])
    assert compare(b=latest, joined=joined).at_risk("joined") == ["b"]


def test_unused_recovery_of_a_lagging_node_is_older_than_its_waiting_member() -> None:
    rng = Random(0)
    lagging = FIRST.write(rng)
    waiting = lagging.write(rng).recover(rng, is_source=False)
    ranking = compare(a=lagging.recover(rng).recover(rng), b=waiting)
    assert (ranking.best(), ranking.at_risk("b")) == ("b", [])


def test_recovery_whose_record_is_lost_proves_nothing() -> None:
    recovered = FIRST.recover(Random(0))
    forgetful = evolve(recovered, log=replace(recovered.log, recovered_from=()))
    assert compare(a=FIRST, b=recovered).at_risk("b") == []
    assert compare(a=FIRST, b=forgetful).at_risk("b") == ["a"]


def test_recovery_of_a_restored_copy_is_not_preferred_to_the_original() -> None:
    rng = Random(0)
    backup = FIRST.write(rng)
    end = Position(2, 5)
    original = evolve(backup, log=replace(backup.log, end=end, committed=end))
    copy = backup.write(rng)
    recovered = copy.recover(rng).write(rng)
    assert compare(a=copy, b=recovered, original=original).best() == "original"


def test_higher_term_of_an_uncommitted_entry_proves_nothing() -> None:
    original = FIRST.write(Random(0))
    copy = evolve(FIRST, log=replace(FIRST.log, end=Position(9, 2)))
    ranking = compare(copy=copy, original=original)
    assert ranking.best() == "original"
    assert ranking.at_risk("copy") == ["original"]


@pytest.mark.parametrize(
    ("end", "is_safe"),
    [((2, 4), False), ((2, 5), True), ((3, 4), False), ((3, 5), True)],
)
def test_kept_log_must_reach_the_last_committed_entry(end, is_safe: bool) -> None:
    log = FIRST.write(Random(0)).log
    other = replace(log, end=Position(2, 5), committed=Position(2, 5))
    ranking = LogRanking({"kept": replace(log, end=Position(*end)), "other": other})
    assert (ranking.at_risk("kept") == []) == is_safe


@pytest.mark.parametrize("withdrawn", [None, "short", "long"])
def test_withdrawn_log_is_preferred_and_compared_only_with_a_proof(withdrawn) -> None:
    """The other log has no record of how its term began."""
    short = FIRST.write(Random(0)).log
    logs = {"short": short, "long": replace(short, end=Position(2, 5))}
    for name, log in logs.items():
        is_withdrawn = name == withdrawn
        starts = log.starts if name == (withdrawn or "short") else ()
        logs[name] = replace(log, is_withdrawn=is_withdrawn, starts=starts)
    ranking = LogRanking(logs)
    assert ranking.at_risk("long") == (["short"] if withdrawn else [])
    assert ranking.best() == (withdrawn or "long")


@pytest.mark.parametrize("has_more", [False, True])
def test_node_that_missed_a_recovery_is_saved_first_if_it_has_more(has_more) -> None:
    rng = Random(0)
    left_out = FIRST.write(rng) if has_more else FIRST
    logs = {"a": left_out.log, "b": FIRST.recover(rng).log}
    advice = advise(left_out_of_recovery("a", logs), NATIVE)
    assert ("a may have writes that b lacks" in advice) == has_more
    assert ("out of date" in advice) != has_more


def test_voter_is_preferred_only_among_equals() -> None:
    voter = evolve(FIRST, log=replace(FIRST.log, is_voter=True))
    assert compare(a=FIRST, voter=voter).best() == "voter"
    assert compare(z=FIRST.write(Random(0)), voter=voter).best() == "z"


def test_empty_log_is_never_at_risk_but_an_unreadable_one_is() -> None:
    logs = {"a": FIRST.log, "empty": LogSummary(), "b": NodeStatus.parse({}).log}
    assert LogRanking(logs).at_risk("a") == ["b"]


def test_node_remembers_a_bounded_number_of_recoveries() -> None:
    rng, disk, sizes = Random(0), FIRST, []
    for _ in range(100):
        disk = disk.write(rng).recover(rng)
        sizes.append(len(disk.log.recovered_from))
    assert max(sizes) == sizes[10]


@pytest.mark.parametrize("data", [None, b"", b"[", b'["\xff", []]', b"[1, 2]", b"{}"])
def test_damaged_record_of_a_recovery_proves_nothing(data: bytes | None) -> None:
    assert decode_recovery(data) == ("", ())
