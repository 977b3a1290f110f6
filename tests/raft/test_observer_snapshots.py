"""The observer detects violations that involve snapshots, memory and reads."""

import pytest
from attrs import evolve

from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.leader import Leader
from hraftd.raft.log import Log
from hraftd.raft.messages import (
    Entry,
    HardState,
    InstallSnapshot,
    InstallSnapshotResponse,
    Piece,
)
from hraftd.raft.ready import ConfirmedRead, Timing
from hraftd.testing.testbed.checks.observer import Observer
from tests.raft.observing import NOTHING, violated, watched
from tests.raft.one_server import member, server
from tests.raft.snapshots import snapshot_at, snapshot_of


def history(*, committed: int = 4) -> tuple[Observer, ConsensusModule, ConsensusModule]:
    """Return an observer and two of three servers, with ``committed`` entries."""
    observer, a, b, _ = watched((1, 4, 4, 4, 4), (1, 4, 4, 4, 4), (1,))
    a._take_role(Leader(a))
    a.commit_index = committed
    observer.observe(a)
    observer.handed_out(a, evolve(NOTHING, committed=a.log.between(1, committed)))
    return observer, a, b


def test_correct_snapshot_lifecycle_passes() -> None:
    """A snapshot is taken, sent, installed and restored, and the log continues."""
    observer, a, b = history()
    snapshot, pieces = snapshot_at(a, 4)
    observer.compacted("a", snapshot, pieces, 3)
    a.log.compact(snapshot, 3)
    observer.observe(a)
    observer.saved("a", evolve(NOTHING, hard_state=HardState(4, "a")))
    a.voted_for = "a"
    observer.observe(a)
    for piece in pieces:
        done = piece is pieces[-1]
        observer.called("a", InstallSnapshot(4, "a", snapshot, piece, done))
        observer.saved("b", evolve(NOTHING, pieces=(piece,)))
    b.log.install(snapshot)
    b.commit_to(4)
    observer.observe(b)
    observer.saved("b", evolve(NOTHING, snapshot=snapshot, entries=b.log.between(5, 5)))
    request = InstallSnapshot(4, "a", snapshot, pieces[-1], True)
    observer.answered("b", request, InstallSnapshotResponse(4, snapshot.size))
    observer.restored(b, snapshot)
    observer.observe(b)
    a.commit_index = 5
    observer.observe(a)
    b.commit_to(5)
    observer.observe(b)
    observer.handed_out(b, evolve(NOTHING, committed=b.log.between(5, 5)))


def test_only_applied_entries_may_be_compacted() -> None:
    """A snapshot covers exactly the entries that were applied to its state."""
    observer, _, b = history()
    b.commit_index = 4
    observer.observe(b)
    with violated("b has a snapshot at index 4, but .* only up to index 0"):
        observer.compacted("b", *snapshot_at(b, 4), 1)


@pytest.mark.parametrize(("last_index", "last_term"), [(4, 3), (5, 4)])
def test_snapshot_must_end_at_a_committed_entry(
    last_index: int, last_term: int
) -> None:
    """That entry must have the term that the snapshot names."""
    observer, _, b = history()
    b.log.install(snapshot_of([b""], last_index, last_term, b.configuration))
    b.commit_to(last_index)
    with violated(
        f"the snapshot of b ends with entry {last_index} of term {last_term}, which "
        "is not"
    ):
        observer.observe(b)


def test_snapshot_must_contain_the_configuration_in_effect_at_its_last_entry() -> None:
    """It is the one in effect at the last entry (canonical/raft 250)."""
    observer, a, b = history()
    older = a.configuration
    newer = older.with_server(member("d"))
    snapshot, pieces = snapshot_at(a, 4, newer)
    with violated("the snapshot of a at index 4 does not contain the configuration"):
        observer.compacted("a", snapshot, pieces, 5)
    b.log.install(snapshot)
    b.commit_to(4)
    with violated("the snapshot of b at index 4 does not contain the configuration"):
        observer.observe(b)


def test_configuration_after_compaction_must_come_from_the_snapshot() -> None:
    """The rule applies if the log holds no configuration (dissertation 5.1)."""
    observer, a, _ = history()
    snapshot, pieces = snapshot_at(a, 4)
    observer.compacted("a", snapshot, pieces, 5)
    a.log.compact(snapshot, 5)
    observer.observe(a)
    a.log.configuration = a.configuration.without("c")
    with violated("the configuration that a uses differs from .* snapshot"):
        observer.observe(a)


@pytest.mark.parametrize("how", ["content", "cut off", "configuration"])
def test_snapshot_on_disk_must_match_its_digest_and_size(how: str) -> None:
    observer, a, _ = history()
    snapshot, pieces = snapshot_at(a, 4)
    wrong = snapshot, pieces[:-1]
    if how == "content":
        wrong = snapshot, (*pieces[:-1], Piece(pieces[-1].offset, b"x"))
    if how == "configuration":
        wrong = evolve(snapshot, size=snapshot.size + 1), pieces
    with violated("the data stored by a does not match its snapshot"):
        observer.compacted("a", *wrong, 5)


def test_saved_snapshot_must_keep_its_original_chunk_boundaries() -> None:
    """A transfer could not resume if the same content had other chunk boundaries."""
    observer, a, _ = history()
    snapshot, pieces = snapshot_at(a, 4)
    observer.compacted("a", snapshot, pieces, 5)
    joined = Piece(0, b"".join(piece.data for piece in pieces))
    with violated("the data stored by b does not match its snapshot"):
        observer.saved("b", evolve(NOTHING, pieces=(joined,), snapshot=snapshot))


def test_chunks_of_two_snapshots_are_not_mixed() -> None:
    """Each chunk follows the previous chunk of the same snapshot (smg 837)."""
    observer, a, _ = history()
    snapshot, (first, second) = snapshot_at(a, 4)
    with violated(
        f"b wrote a snapshot chunk at offset {second.offset}, but the next expected "
        "offset is 0"
    ):
        observer.saved("b", evolve(NOTHING, pieces=(second,)))
    observer, a, _ = history()
    observer.saved("b", evolve(NOTHING, pieces=(first,)))
    other = Piece(second.offset, second.data[::-1])
    with violated("the data stored by b does not match its snapshot"):
        observer.saved("b", evolve(NOTHING, pieces=(other,), snapshot=snapshot))
    observer, a, _ = history()
    observer.saved("b", evolve(NOTHING, pieces=(first,)))
    observer.saved("b", evolve(NOTHING, pieces=(first, second), snapshot=snapshot))


def test_partly_received_snapshot_must_not_be_resumed_after_a_restart() -> None:
    """A transfer starts over when the receiver restarts."""
    observer, a, _ = history()
    _, (first, second) = snapshot_at(a, 4)
    observer.saved("b", evolve(NOTHING, pieces=(first,)))
    observer.observe(server("b", (1, 4, 4, 4, 4), term=4))
    with violated(
        f"b wrote a snapshot chunk at offset {second.offset}, but the next expected "
        "offset is 0"
    ):
        observer.saved("b", evolve(NOTHING, pieces=(second,)))


def test_older_snapshot_must_not_replace_a_newer_one() -> None:
    """It would leave a gap, whether on disk or in memory (camunda 3573)."""
    for last_index in (3, 4):
        observer, a, _ = history()
        observer.compacted("a", *snapshot_at(a, 4), 5)
        with violated(
            f"a replaced its snapshot at index 4 with one at index {last_index}"
        ):
            other = snapshot_at(server("a", (1, 4, 4, 4)), last_index)
            observer.compacted("a", *other, 5)
    observer, a, _ = history()
    older, _ = snapshot_at(a, 3)
    newer, pieces = snapshot_at(a, 4)
    observer.compacted("a", newer, pieces, 5)
    a.log.compact(newer, 5)
    observer.observe(a)
    a.log.snapshot = older
    with violated("a replaced its snapshot at index 4 with one at index 3"):
        observer.observe(a)


def test_compaction_must_keep_entries_after_the_snapshot() -> None:
    observer, a, _ = history()
    with violated(
        "a deleted entry 5 of term 4, although its snapshot at index 4 does not"
    ):
        observer.compacted("a", *snapshot_at(a, 4), 6)


def test_installing_a_snapshot_must_keep_the_committed_entries_that_follow_it() -> None:
    """Those entries are written again together with the snapshot (figure 13)."""
    observer, a, _ = history(committed=5)
    snapshot, pieces = snapshot_at(a, 4)
    with violated(
        "b deleted entry 5 of term 4 from its disk, although it is committed"
    ):
        observer.saved("b", evolve(NOTHING, pieces=pieces, snapshot=snapshot))
    observer, a, _ = history(committed=5)
    gap = evolve(NOTHING, pieces=pieces, snapshot=snapshot, entries=(Entry(6, 4, b""),))
    observer.committed.pop(5)
    with violated("the disk of b has a gap after entry 4"):
        observer.saved("b", gap)


def test_snapshot_must_not_count_as_stable_before_it_is_saved() -> None:
    """Nor may the entries that it covers."""
    observer, a, _ = history()
    snapshot, _ = snapshot_at(a, 4)
    c = server("c", (1,), term=4)
    observer.observe(c)
    c.log.install(snapshot)
    c.commit_to(4)
    observer.observe(c)
    c.stable_index = 4
    with violated("c wrongly believes that its snapshot at index 4 is on"):
        observer.observe(c)


def test_commit_index_must_not_be_below_the_snapshot_index() -> None:
    """Every entry that a snapshot covers is committed."""
    observer, a, b = history()
    b.log.install(snapshot_at(a, 4)[0])
    with violated("the commit index of b changed from 0 to 0, .*index 4.*index 5"):
        observer.observe(b)


def test_snapshot_must_be_on_disk_before_it_is_acknowledged() -> None:
    """The last response says that it is installed; earlier ones promise nothing."""
    observer, a, _ = history()
    snapshot, pieces = snapshot_at(a, 4)
    request = InstallSnapshot(4, "a", snapshot, pieces[-1], True)
    observer.answered("c", request, InstallSnapshotResponse(4, pieces[-1].offset))
    with violated(
        "c acknowledged a snapshot from a at index 4 that is not on its disk"
    ):
        observer.answered("c", request, InstallSnapshotResponse(4, snapshot.size))
    observer.saved("c", evolve(NOTHING, pieces=pieces, snapshot=snapshot))
    observer.answered("c", request, InstallSnapshotResponse(4, snapshot.size))
    later = evolve(request, term=5)
    with violated(
        "c acknowledged a snapshot from a at index 4 that is not on its disk"
    ):
        observer.answered("c", later, InstallSnapshotResponse(5, snapshot.size))


def test_sent_chunks_must_match_a_snapshot_on_disk() -> None:
    """The final chunk must also be marked as final."""
    observer, a, _ = history()
    snapshot, pieces = snapshot_at(a, 4)
    observer.saved("a", evolve(NOTHING, hard_state=HardState(4, "a")))
    request = InstallSnapshot(4, "a", snapshot, pieces[0], False)
    with violated("a sent a chunk that is not part of .*offset 0"):
        observer.called("a", request)
    observer.compacted("a", snapshot, pieces, 5)
    observer.called("a", request)
    for wrong in (
        evolve(request, done=True),
        evolve(request, piece=pieces[1]),
        evolve(request, piece=Piece(0, b"x")),
    ):
        with violated("sent a chunk that is not part of"):
            observer.called("a", wrong)


def test_restored_snapshot_must_be_on_disk_and_newer_than_the_applied_index() -> None:
    """A state never moves backwards, and its source must survive a crash."""
    observer, a, b = history()
    snapshot, pieces = snapshot_at(a, 3)
    with violated("b restored .* index 3, but it has applied entries up to 0"):
        observer.restored(b, snapshot)
    observer.compacted("a", snapshot, pieces, 4)
    with violated("a restored .* index 3, but it has applied entries up to 4"):
        observer.restored(a, snapshot)


@pytest.mark.parametrize("first", [4, 6])
def test_snapshot_install_must_not_skip_or_reapply_entries(first: int) -> None:
    """After a restore, the next entry to apply is the one that follows the snapshot."""
    observer, a, b = history()
    snapshot, pieces = snapshot_at(a, 4)
    b.log.install(snapshot)
    b.log.append([Entry(6, 4, b"")])
    b.commit_to(4)
    behind = b.log.between(5, 6)
    observer.observe(b)
    saved = evolve(NOTHING, pieces=pieces, snapshot=snapshot, entries=behind)
    observer.saved("b", saved)
    with violated("State Machine Safety: b applied entry 5 of term 4 after entry 0"):
        observer.handed_out(b, evolve(NOTHING, committed=behind))
    observer.restored(b, snapshot)
    wrong = Entry(first, 4, b"%d of 4" % first)
    with violated(f"State Machine Safety: b applied entry {first} of term 4 after"):
        observer.handed_out(b, evolve(NOTHING, committed=(wrong,)))


def test_restarted_server_must_use_the_snapshot_on_its_disk() -> None:
    """It may not start with another snapshot, or a log that reaches further back."""
    observer, a, _ = history()
    snapshot, pieces = snapshot_at(a, 4)
    observer.compacted("a", snapshot, pieces, 3)
    disk = a.log.between(3, 5)

    def start(log: Log) -> ConsensusModule:
        return ConsensusModule("a", HardState(4), log, server()._rng)

    with violated("the state that a started with differs"):
        observer.observe(start(Log(a.log.between(1, 5))))
    with violated("the state that a started with differs"):
        observer.observe(start(Log(disk[:-1], snapshot)))
    with violated("the state that a started with differs"):
        observer.observe(start(Log(disk, evolve(snapshot, digest=b""))))
    observer.observe(start(Log(disk, snapshot)))


def test_number_of_entries_in_memory_must_stay_within_the_limit() -> None:
    """Entries that are applied and on disk need not all stay in memory."""
    observer = Observer()
    a = server("a", (1, 4, 4, 4), term=4, timing=Timing(memory_entries=3), voters="a")
    observer.observe(a)
    a._take_role(Leader(a))
    a.commit_index = 4
    observer.observe(a)
    ready = evolve(NOTHING, committed=a.log.between(1, 4))
    with violated("a has applied its whole log, but still keeps 4 entries in memory"):
        observer.handed_out(a, ready)


# Reads.


def test_stale_read_is_detected() -> None:
    """A read must see every entry committed anywhere before it was requested (6.4)."""
    observer, a, b = history()
    b.current_term = 5
    b._take_role(Leader(b))
    observer.observe(b)
    observer.asked(b, 1)
    observer.asked(a, 2)
    stale = evolve(NOTHING, confirmed_reads=(ConfirmedRead(1, 3),))
    with violated("b allowed a read at entry 3, but entry 4 was already"):
        observer.handed_out(b, stale)
    fresh = evolve(NOTHING, confirmed_reads=(ConfirmedRead(2, 4),))
    observer.handed_out(a, fresh)
    future = evolve(NOTHING, confirmed_reads=(ConfirmedRead(3, 5),))
    with violated("a allowed a read at entry 5, but"):
        observer.handed_out(a, future)


def test_observer_forgets_pending_reads_when_a_leader_steps_down() -> None:
    observer, a, _ = history()
    observer.asked(a, 1)
    a._take_role(server().role)
    observer.observe(a)
    assert observer._lives["a"].reads == {}
