"""The log of one server: Raft 5.3, 5.4.1, 7."""

import pytest

from hraftd.raft.configuration import Configuration
from hraftd.raft.log import ENTRY_OVERHEAD, Compacted, Log
from hraftd.raft.messages import Entry, HardState, NoOp, Snapshot
from hraftd.raft.outbox import Outbox
from hraftd.raft.ready import Timing
from tests.raft.one_server import entries, member
from tests.raft.snapshots import snapshot_of

ABC = Configuration(tuple(map(member, "abc")))
ABCD = ABC.with_server(member("d"))


def log(*terms: int) -> Log:
    """Return a log of these terms; its first entry is a configuration."""
    return Log(entries(terms, "abc"))


def snapshot(
    last_index: int, last_term: int, configuration: Configuration = ABC
) -> Snapshot:
    return snapshot_of([b"state"], last_index, last_term, configuration)


def compacted(*terms: int) -> Log:
    """Return a log that follows a snapshot of 5 entries, the last in term 2."""
    return Log(
        [Entry(index, term, NoOp()) for index, term in enumerate(terms, start=6)],
        snapshot(5, 2),
    )


def test_older_entries_keep_their_terms_and_configuration_but_not_their_memory() -> (
    None
):
    stored = entries((1, 1, 2, 2, 3, 3), "abc")
    loaded = Log(stored[4:], older=[stored[:2], stored[2:4]])
    assert (loaded.memory_index, loaded.last_index) == (4, 6)
    assert all(loaded.matches(entry.index, entry.term) for entry in stored)
    assert list(loaded.between(5, 6)) == list(stored[4:])
    assert loaded.configuration == ABC
    # They have been applied, so they must not be handed out again.
    outbox = Outbox("a", HardState(3), loaded, Timing())
    assert outbox.commit_index == outbox.handed_out == loaded.memory_index


def test_last_index_of_an_empty_log_is_zero() -> None:
    """The first index is 1. All logs agree on index 0, which has term 0."""
    empty = Log()
    assert (empty.last_index, empty.last_term) == (0, 0)
    assert empty.matches(0, 0)
    assert empty.term_at(1) is None
    assert empty.configuration == Configuration()
    assert empty.configuration_index == 0


def test_term_lookup_returns_none_past_the_end_of_the_log() -> None:
    some = log(1, 1, 3)
    assert [some.term_at(index) for index in range(5)] == [0, 1, 1, 3, None]
    assert (some.last_index, some.last_term) == (3, 3)
    assert some.matches(2, 1)
    assert not some.matches(2, 3)
    assert not some.matches(4, 3)


def test_compacted_entries_have_no_known_term() -> None:
    """A compacted entry has no term, not even 0, that could match (etcd 76f1249)."""
    some = compacted(2, 3)
    for index in range(5):
        with pytest.raises(Compacted):
            some.term_at(index)
        with pytest.raises(Compacted):
            some.matches(index, 0)
    assert some.matches(5, 2)
    assert not some.matches(5, 0)
    assert [some.term_at(index) for index in (6, 7, 8)] == [2, 3, None]


@pytest.mark.parametrize(
    ("index", "term", "enough"),
    [(3, 3, True), (4, 3, True), (2, 3, False), (9, 2, False), (1, 4, True)],
)
def test_up_to_date_check_compares_terms_first_and_then_length(
    index: int, term: int, enough: bool
) -> None:
    """5.4.1: "the log with the later term is more up-to-date"; then length decides."""
    assert log(1, 1, 3).is_up_to_date(index, term) is enough


def test_compaction_keeps_the_last_index_and_term() -> None:
    """Entries in a snapshot count in the up-to-date check (Raft 7)."""
    empty = compacted()
    assert (empty.last_index, empty.last_term) == (5, 2)
    assert not empty.is_up_to_date(4, 2)
    assert empty.is_up_to_date(5, 2)


def test_first_and_last_index_of_a_term_are_found() -> None:
    """Rejections use them, and so does the leader when it backs up (end of 5.3)."""
    some = log(1, 1, 4, 4, 4, 6)
    assert [some.first_index_of_term(i) for i in range(1, 7)] == [1, 1, 3, 3, 3, 6]
    assert [some.last_index_of_term(term) for term in range(1, 8)] == [
        2,
        None,
        None,
        5,
        None,
        6,
        None,
    ]


def test_edges_of_the_latest_terms_are_listed_once_each() -> None:
    some = log(1, 1, 4, 4, 4, 6)
    assert some.term_edges(2) == [(4, 3), (4, 5), (6, 6)]
    assert compacted(2, 2, 3).term_edges(9) == [(2, 5), (2, 7), (3, 8)]


def test_first_index_of_a_term_is_never_inside_the_snapshot() -> None:
    some = compacted(2, 2, 3)
    assert some.first_index_of_term(7) == 6
    assert some.last_index_of_term(2) == 7
    assert some.last_index_of_term(1) is None
    assert compacted(3).last_index_of_term(2) == 5
    assert compacted().last_index_of_term(2) == 5


def test_log_slices_include_both_endpoints() -> None:
    """A slice is empty if its last index is before its first."""
    some = log(1, 2, 3)
    assert [entry.term for entry in some.between(1, 3)] == [1, 2, 3]
    assert [entry.index for entry in some.between(2, 2)] == [2]
    assert some.between(3, 2) == ()
    assert some.between(1, 0) == ()
    assert [entry.index for entry in compacted(2, 3).between(6, 7)] == [6, 7]


def test_slicing_compacted_entries_raises_lookup_error() -> None:
    some = compacted(2, 3)
    with pytest.raises(LookupError):
        some.between(5, 7)
    with pytest.raises(LookupError):
        some.batch(5, 1000)


def test_batch_is_filled_up_to_the_size_limit() -> None:
    """The size is the bytes of the commands plus a small overhead per entry."""
    some = Log(
        [
            Entry(1, 1, ABC),
            Entry(2, 1, b"x" * 100),
            Entry(3, 1, NoOp()),
            Entry(4, 1, b"y" * 100),
        ]
    )
    three = 3 * ENTRY_OVERHEAD + 100
    assert [entry.index for entry in some.batch(1, three)] == [1, 2, 3]
    assert [entry.index for entry in some.batch(1, three - 1)] == [1, 2]
    assert [entry.index for entry in some.batch(1, 10_000)] == [1, 2, 3, 4]
    assert [entry.index for entry in some.batch(3, ENTRY_OVERHEAD)] == [3]
    assert some.batch(5, 10_000) == ()
    assert [entry.index for entry in some.batch(1, 10_000, last=3)] == [1, 2, 3]
    assert [entry.index for entry in some.batch(1, three - 1, last=3)] == [1, 2]


def test_oversized_entry_gets_a_batch_of_its_own() -> None:
    """If the limit blocked a large entry, it would block it forever."""
    some = Log([Entry(1, 1, b"x" * 1000), Entry(2, 1, b"y")])
    assert [entry.index for entry in some.batch(1, 10)] == [1]


def test_only_the_next_entry_can_be_appended() -> None:
    """A log has no gaps and no duplicate indexes."""
    some = log(1, 1)
    for index in (1, 2, 4):
        with pytest.raises(ValueError, match=f"entry {index} does not follow entry 2"):
            some.append([Entry(index, 1, NoOp())])
    assert some.last_index == 2


def test_configuration_takes_effect_as_soon_as_it_is_appended() -> None:
    """The latest configuration counts, committed or not (dissertation 4.1)."""
    some = Log([Entry(1, 1, ABC), Entry(2, 1, b"x")])
    assert (some.configuration, some.configuration_index) == (ABC, 1)
    some.append([Entry(3, 1, ABCD), Entry(4, 1, b"y")])
    assert (some.configuration, some.configuration_index) == (ABCD, 3)


def test_truncation_deletes_an_entry_and_all_that_follow() -> None:
    """A conflicting entry is deleted along with everything after it (5.3)."""
    some = log(1, 1, 2, 2)
    some.truncate(3)
    assert some.last_index == 2
    some.truncate(1)
    assert (some.last_index, some.last_term) == (0, 0)


def test_entries_in_the_snapshot_cannot_be_truncated() -> None:
    """Everything in a snapshot is committed."""
    some = compacted(2, 3)
    with pytest.raises(LookupError):
        some.truncate(5)
    assert (some.first_index, some.last_index) == (6, 7)
    some.truncate(6)
    assert (some.last_index, some.last_term) == (5, 2)
    assert some.configuration == ABC


# Snapshots of this server.


def test_snapshot_replaces_the_log_up_to_its_last_index() -> None:
    """The prefix is dropped, but its last index and term are kept (Raft 7)."""
    some = log(1, 1, 2, 3)
    some.compact(snapshot(3, 2), first_index=4)
    assert (some.snapshot_index, some.snapshot_term) == (3, 2)
    assert (some.first_index, some.memory_index) == (4, 3)
    assert (some.last_index, some.last_term) == (4, 3)
    assert some.matches(3, 2)
    assert some.term_at(4) == 3
    with pytest.raises(Compacted):
        some.term_at(2)
    some.append([Entry(5, 3, NoOp())])
    assert some.term_at(5) == 3


def test_compacting_every_entry_leaves_an_empty_log() -> None:
    """The next entry has to follow the snapshot's last index and term."""
    some = log(1, 1, 2)
    some.compact(snapshot(3, 2), first_index=4)
    assert (some.last_index, some.last_term) == (3, 2)
    assert some.between(4, 3) == ()
    some.append([Entry(4, 2, NoOp())])
    assert some.last_index_of_term(2) == 4


@pytest.mark.parametrize("first_index", [2, 3, 4])
def test_compaction_keeps_trailing_entries_for_slow_followers(first_index: int) -> None:
    """Only the first one's term is kept, as the request for the next entry needs it."""
    some = log(1, 1, 2, 2, 3)
    some.compact(snapshot(4, 2), first_index)
    assert some.first_index == first_index + 1
    assert some.term_at(first_index) == (1, 1, 2, 2, 3)[first_index - 1]
    with pytest.raises(Compacted):
        some.term_at(first_index - 1)
    kept = some.between(some.first_index, some.last_index)
    assert [entry.index for entry in kept] == list(range(first_index + 1, 6))
    assert some.batch(first_index + 1, 10_000) == kept
    assert some.last_index_of_term(1) == (2 if first_index == 2 else None)


def test_log_is_the_same_after_a_restart() -> None:
    """Only the term of the first trailing entry is known."""
    before = log(1, 1, 2, 2, 3)
    disk = before.between(3, 5)
    before.compact(snapshot(4, 2), first_index=3)
    again = Log(disk, snapshot(4, 2))
    for some in (before, again):
        assert (some.first_index, some.last_index) == (4, 5)
        assert (some.snapshot_index, some.memory_index) == (4, 3)
        assert [some.term_at(index) for index in range(3, 7)] == [2, 2, 3, None]
        assert (some.configuration, some.configuration_index) == (ABC, 4)
        with pytest.raises(Compacted):
            some.term_at(2)


def test_snapshot_must_end_at_an_entry_in_the_log() -> None:
    """That entry must have the snapshot's last term."""
    some = log(1, 1)
    for wrong in (snapshot(3, 1), snapshot(2, 2)):
        with pytest.raises(ValueError, match="the log does not contain entry"):
            some.compact(wrong, first_index=1)
    assert (some.snapshot_index, some.first_index) == (0, 1)


def test_log_that_ends_before_its_snapshot_is_rejected() -> None:
    """So is a log with a gap after the snapshot (camunda 3573)."""
    with pytest.raises(ValueError, match="ends at index 2, before the end of its snap"):
        Log(entries((1, 1), "abc"), snapshot(3, 1))
    with pytest.raises(ValueError, match="entry 5 does not follow entry 3"):
        Log([Entry(5, 1, NoOp())], snapshot(3, 1))
    with pytest.raises(ValueError, match="entry 2 does not follow entry 0"):
        Log([Entry(2, 1, NoOp())])


def test_configuration_survives_compaction_of_its_entry() -> None:
    """It applies until a later one is appended, and again if that one is truncated."""
    some = Log([Entry(1, 1, ABC), Entry(2, 1, ABCD), Entry(3, 1, b"x")])
    some.append([Entry(4, 1, ABCD.with_voter("d"))])
    some.compact(snapshot(3, 1, ABCD), first_index=4)
    assert (some.configuration, some.configuration_index) == (ABCD.with_voter("d"), 4)
    some.truncate(4)
    assert (some.configuration, some.configuration_index) == (ABCD, 3)


def test_configuration_lookup_by_index_ignores_later_configurations() -> None:
    """A later one may never commit, so no snapshot may hold it (canonical/raft 250)."""
    some = Log([Entry(1, 1, ABC), Entry(2, 1, b"x"), Entry(3, 1, ABCD)])
    assert [some.configuration_at(index) for index in range(5)] == [
        Configuration(),
        ABC,
        ABC,
        ABCD,
        ABCD,
    ]
    some.compact(snapshot(2, 1), first_index=1)
    assert [some.configuration_at(index) for index in (2, 3)] == [ABC, ABCD]
    with pytest.raises(Compacted):
        some.configuration_at(1)


def test_history_of_configurations_runs_from_the_snapshot_to_an_index() -> None:
    some = Log([Entry(1, 1, ABC), Entry(2, 1, b"x"), Entry(3, 1, ABCD)])
    assert some.configurations_until(2) == [Configuration(), ABC]
    some.compact(snapshot(2, 1), first_index=1)
    assert some.configurations_until(3) == [ABC, ABCD]


def test_snapshot_configuration_overrides_those_in_entries_that_it_covers() -> None:
    """The snapshot has the members that count after a restart (PySyncObj 133)."""
    disk = [Entry(1, 1, ABC), Entry(2, 1, ABCD), Entry(3, 1, ABC), Entry(4, 1, b"x")]
    some = Log(disk, snapshot(4, 1, ABC))
    assert (some.configuration, some.configuration_index) == (ABC, 4)


# Another server's snapshot.


def test_installing_a_matching_snapshot_keeps_the_entries_after_it() -> None:
    """Figure 13, step 6: "retain log entries following it" if the logs match."""
    some = log(1, 1, 2, 2, 3)
    some.install(snapshot(3, 2, ABCD))
    assert (some.first_index, some.last_index, some.last_term) == (4, 5, 3)
    assert [entry.term for entry in some.between(4, 5)] == [2, 3]
    assert some.term_at(3) == 2
    assert (some.configuration, some.configuration_index) == (ABCD, 3)
    assert some.snapshot == snapshot(3, 2, ABCD)


@pytest.mark.parametrize("last", [(3, 3), (5, 4), (6, 3), (9, 9)])
def test_installed_snapshot_discards_a_conflicting_log(last: tuple[int, int]) -> None:
    """Figure 13, step 7: "discard the entire log"."""
    some = log(1, 1, 2, 2, 3)
    some.install(snapshot(*last))
    assert (some.last_index, some.last_term) == last
    assert (some.first_index, some.memory_index) == (last[0] + 1, last[0])
    with pytest.raises(Compacted):
        some.term_at(last[0] - 1)


def test_configuration_after_an_installed_snapshot_stays_in_effect() -> None:
    """Entries after the snapshot may have changed the members again."""
    some = Log([Entry(1, 1, ABC), Entry(2, 1, b"x"), Entry(3, 1, ABCD)])
    some.install(snapshot(2, 1))
    assert (some.configuration, some.configuration_index) == (ABCD, 3)
    some.install(snapshot(3, 2))
    assert (some.configuration, some.configuration_index) == (ABC, 3)


# Memory.


def test_terms_and_configurations_of_evicted_entries_are_still_known() -> None:
    some = log(1, 1, 2, 2, 3)
    some.forget(4, max_entries=2, max_bytes=1000)
    assert (some.first_index, some.memory_index, some.last_index) == (1, 3, 5)
    assert [some.term_at(index) for index in range(6)] == [0, 1, 1, 2, 2, 3]
    assert some.configuration == ABC
    assert [entry.index for entry in some.between(4, 5)] == [4, 5]
    assert [entry.index for entry in some.batch(4, 10_000)] == [4, 5]
    for first in (1, 3):
        with pytest.raises(LookupError):
            some.between(first, 5)
        with pytest.raises(LookupError):
            some.batch(first, 10_000)
    with pytest.raises(LookupError):
        some.truncate(3)
    some.append([Entry(6, 3, NoOp())])
    assert some.last_index_of_term(3) == 6


@pytest.mark.parametrize(
    ("index", "max_entries", "max_bytes", "kept"),
    [
        # Every entry may be evicted, so the limits decide. Each entry has 36 bytes.
        (5, 5, 180, 5),
        (5, 4, 180, 4),
        (5, 5, 179, 4),
        (5, 5, 73, 2),
        (5, 0, 180, 0),
        # Entries that have not been applied are kept, however large.
        (2, 0, 0, 3),
        (0, 0, 0, 5),
    ],
)
def test_applied_entries_are_evicted_from_memory_above_the_count_or_size_limit(
    index: int, max_entries: int, max_bytes: int, kept: int
) -> None:
    """Entries that have not been applied always stay in memory."""
    some = Log([Entry(i, 1, bytes(20)) for i in range(1, 6)])
    for _ in range(2):
        some.forget(index, max_entries, max_bytes)
        assert some.last_index - some.memory_index == kept


def test_entries_of_a_long_log_are_evicted_from_memory_in_large_batches() -> None:
    """A million applied entries leave the memory in a few steps."""
    some = Log([Entry(i, 1, b"") for i in range(1, 1601)])
    kept = []
    for index in range(10, 1601, 10):
        some.forget(index, 0, 0)
        kept.append(index - some.memory_index)
    assert kept[:11] == [10, 20, 30, 40, 50, 60, 70, 80, 90, 0, 10]
    assert kept[-1] == 0
    assert sum(not count for count in kept) < len(kept) / 2


def test_byte_count_stays_correct_through_every_operation() -> None:
    """Otherwise the log would evict too much, or nothing (etcd a370b6f)."""

    def make(index: int) -> Entry:
        return Entry(index, 1, bytes(10 * index))

    some = Log([make(index) for index in range(1, 11)])
    some.truncate(9)
    some.forget(2, 0, 0)
    some.compact(snapshot(4, 1), first_index=4)
    some.append([make(9)])
    some.install(snapshot(6, 1))
    left = sum(ENTRY_OVERHEAD + 10 * index for index in (7, 8, 9))
    some.forget(9, 9, left)
    assert some.memory_index == 6
    some.forget(9, 9, left - 1)
    assert some.memory_index == 7


def test_compacting_evicted_entries_does_not_affect_those_still_in_memory() -> None:
    some = log(1, 1, 2, 2, 3)
    some.forget(4, max_entries=1, max_bytes=1000)
    some.compact(snapshot(3, 2), first_index=2)
    assert (some.first_index, some.memory_index) == (3, 4)
    assert [some.term_at(index) for index in range(2, 6)] == [1, 2, 2, 3]
    some.compact(snapshot(4, 2), first_index=5)
    assert (some.first_index, some.memory_index) == (5, 4)
