"""A store's recent changes, and the watchers that are notified of them."""

from math import inf
from random import Random
from unittest.mock import Mock

import pytest

from hraftd.common.tuning import Tuning
from hraftd.node.kv.codec import decode_pairs, encode_command
from hraftd.node.kv.commands import Delete, Idempotent, Set, Transaction
from hraftd.node.kv.etcd.layout import CREATED, KEYS
from hraftd.node.kv.etcd.revisions import Revisions
from hraftd.node.kv.history import _OVERHEAD, Change, History
from hraftd.node.kv.history_index import HistoryIndex
from hraftd.node.kv.records import encode_index, record_of
from hraftd.node.kv.store import KeyValueStore
from tests.kv.observers import Watcher

#: Limits that are large enough to read everything at once.
ALL = (1 << 30, 1 << 30)


def told(
    history: History, after: int = 0, prefix: str = ""
) -> list[tuple[int, str, str]]:
    """Return the changes after an index, as tuples of index, key and new value."""
    position = history.position_after(after)
    found, end = history.read(position, prefix, after, *ALL)
    assert end is None
    return [(change[0], change[1], shown(change)) for change in by_change(found)]


def by_change(found: list[tuple[Change, bool]]) -> list[Change]:
    return [change for change, _ in found]


def shown(change: Change) -> str:
    _, _, record, is_expiry = change
    if record is None:
        return "expired" if is_expiry else "deleted"
    return record[8:].decode()


class TestStore:
    def test_changes_are_recorded_in_order_with_their_log_index(self) -> None:
        """
        Each change has the index of its entry, and they keep the command's order.

        Commands that change nothing are not recorded: deleting a missing key, a
        read-only transaction, or a retry.
        """
        store = KeyValueStore()
        once = encode_command(Idempotent("token", Set((("a", "3"),))))
        for index, command in enumerate(
            [
                encode_command(Set((("b", "1"), ("a", "2")))),
                encode_command(Delete("a")),
                encode_command(Delete("a")),
                once,
                once,
                encode_command(
                    Transaction((), (Set((("c", "4"),)), Delete("b"), Delete("x")), ())
                ),
                encode_command(Transaction((), (), ())),
            ],
            start=3,
        ):
            store.apply(index, command)
        assert told(store.history) == [
            (3, "b", "1"),
            (3, "a", "2"),
            (4, "a", "deleted"),
            (6, "a", "3"),
            (8, "c", "4"),
            (8, "b", "deleted"),
        ]

    def test_history_is_cleared_by_a_restore(self) -> None:
        store, other = KeyValueStore(), KeyValueStore()
        store.apply(1, encode_command(Set((("a", "1"),))))
        other.apply(1, encode_command(Set((("a", "1"),))))
        other.apply(2, encode_command(Set((("a", "2"),))))
        restoration = store.restore()
        for piece in other.snapshot():
            restoration.add(piece)
        assert told(store.history) == [(1, "a", "1")]
        restoration.finish()
        assert told(store.history) == []
        assert store.history.complete_after(2) == 2
        store.apply(5, encode_command(Set((("a", "5"),))))
        assert told(store.history) == [(5, "a", "5")]
        assert store.history.complete_after(5) == 2


class TestBounds:
    """How much history is kept, and from which index it is complete."""

    @pytest.mark.medium
    def test_oldest_changes_are_dropped_beyond_the_count_limit(self) -> None:
        """No change after the reported index is missing."""
        history = History(max_changes=32)
        for index in range(1, 1001):
            history.record(index, ("key",), (record_of(index, "x"),))
            complete_after = history.complete_after(index)
            assert 30 <= history.end - history.first <= 32 or index < 32
            indexes = [index for index, *_ in told(history, complete_after)]
            assert indexes == list(range(complete_after + 1, index + 1))

    def test_history_stays_within_its_byte_limit(self) -> None:
        """A value that is larger than the whole limit is not kept at all."""
        history = History(max_bytes=10_000)
        for index in range(1, 100):
            history.record(index, ("key",), (record_of(index, "x" * 1000),))
            found, _ = history.read(history.first, "", 0, *ALL)
            assert sum(len(record) for _, _, record, _ in by_change(found)) <= 10_000
        assert 95 > history.complete_after(99) > 80
        history.record(100, ("key",), (record_of(100, "x" * 10_000),))
        assert history.complete_after(100) == 100
        assert told(history, 100) == []
        history.record(101, ("key",), (record_of(101, "x"),))
        assert told(history, 100) == [(101, "key", "x")]

    @pytest.mark.parametrize("needed_after", [0, 5, inf])
    @pytest.mark.parametrize("limit", ["changes", "bytes"])
    @pytest.mark.parametrize("way", ["record", "record_etcd_puts", "draft"])
    def test_backlog_has_the_latest_changes_that_a_watcher_needs(
        self, needed_after: float, limit: str, way: str
    ) -> None:
        """An etcd key and its companion count as one change, with the bytes of both."""
        keys, records, room, backlog = (KEYS + "a", CREATED), (bytes(9), bytes(8)), 3, 4
        size = 2 * _OVERHEAD + sum(map(len, (*keys, *records)))
        limits = (room, 1 << 30) if limit == "changes" else (1 << 30, room * size)
        history = History(*limits, Tuning(backlog_bytes=backlog * size))
        history.keep_after(needed_after)
        for index in range(1, 13):
            if way == "draft":
                draft = history.draft(index)
                draft.record(index, keys, records)
                history.adopt(draft)
            else:
                getattr(history, way)(index, keys, records)
            within = index - history.overdue
            # Beyond the byte limit, room for more is made in advance.
            is_trimmed = limit == "bytes" and index > room and (index - room) % 2 == 1
            assert within == min(index, room) - is_trimmed
            dropped = max(history.overdue - backlog, min(needed_after, history.overdue))
            assert history.complete_after(index) == dropped
            assert history.revisions.complete_after == dropped or not dropped
            positions = range(history.first - 1, history.end + 1)
            kept = sorted([*range(dropped + 1, index + 1)] * len(keys))
            assert [*map(history.index_at, positions)] == [0, *kept, 0]
        for served in range(dropped + 1, history.overdue):
            history.keep_after(served)
            assert history.index_at(history.first) == served + 1
        history.forget()
        history.record(20, keys, records)
        history.keep_after(inf)
        assert history.index_at(history.first) == 20

    def test_reader_cannot_resume_from_an_entry_whose_changes_were_partly_evicted(
        self,
    ) -> None:
        history = History(max_changes=32)
        for _ in range(20):
            history.record(1, ("key",), (None,))
        for _ in range(20):
            history.record(2, ("key",), (None,))
        assert history.complete_after(2) == 1
        assert [index for index, *_ in told(history, 1)] == [2] * 20

    def test_command_that_sets_no_keys_is_not_recorded(self) -> None:
        """It would count as almost no bytes, yet use as much memory as any other."""
        store = KeyValueStore()
        store.apply(1, encode_command(Set(())))
        store.apply(2, encode_command(Set((("a", "1"),))))
        assert len(store.history._parts) == 1
        assert told(store.history) == [(2, "a", "1")]

    @pytest.mark.parametrize(
        ("applied", "first_noted", "expected"), [(7, None, 7), (9, 8, 7), (7, 9, 7)]
    )
    def test_index_at_which_the_history_starts_is_known_after_a_restore(
        self, applied: int, first_noted: int | None, expected: int
    ) -> None:
        """
        It follows from the applied index, or from the next recorded change.

        Entries that change no key may have come in between.
        """
        history = History()
        history.record(3, ("key",), (None,))
        history.forget()
        if first_noted is not None:
            history.record(first_noted, ("key",), (None,))
        assert history.complete_after(applied) == expected
        history.record(12, ("key",), (None,))
        assert history.complete_after(12) == expected


class TestRead:
    @pytest.mark.medium
    def test_reader_gets_every_change_under_its_prefix_once_and_in_order(self) -> None:
        """
        A reader that keeps reading misses nothing, or is told that it is too late.

        This holds however little it reads at a time, and whatever is recorded in the
        meantime. The last change of each entry is marked as such.
        """
        late = on_time = 0
        for seed in range(200):
            rng = Random(seed)
            tuning = Tuning(segment_changes=rng.choice([1, 3, 500]))
            history = History(rng.choice([20, 30, 400]), tuning=tuning)
            everything: list[Change] = []
            index = 0

            def write(history=history, everything=everything, rng=rng) -> None:
                nonlocal index
                index += rng.randint(1, 3)
                if rng.random() < 0.5:
                    # Many changes at once, as records or as the command that set them.
                    keys = rng.choices(["a", "a/1", "a/2", "b", "b/1"], k=4)
                    command = encode_command(Set(tuple((key, "x") for key in keys)))
                    columns = decode_pairs(command, encode_index(index))
                    assert columns is not None
                    history.record(index, *columns, rng.choice([command, None]))
                    everything += [
                        (index, *pair, False) for pair in zip(*columns, strict=True)
                    ]
                    return
                for _ in range(rng.randint(1, 6)):
                    key = rng.choice(["a", "a/1", "a/2", "b", "b/1", "c"])
                    record = rng.choice(
                        [None, record_of(index, "x" * rng.randint(0, 50))]
                    )
                    everything.append((index, key, record, False))
                    history.record(index, (key,), (record,))

            for _ in range(20):
                write()
            prefix = rng.choice(["", "a", "a/", "b/", "c"])
            after = rng.randint(history.complete_after(index), index + 3)
            position: int | None = history.position_after(after)
            got: list[tuple[Change, bool]] = []
            for _ in range(60):
                if position is None:
                    position = history.end
                    write()
                if rng.random() < 0.6:
                    write()
                if position < history.first:
                    late += 1
                    break
                limits = rng.choice([1, 5, 100]), rng.choice([1, 300, 5000])
                found, position = history.read(position, prefix, after, *limits)
                got += found
            else:
                on_time += 1
            wanted = [
                change
                for change in everything
                if change[0] > after and change[1].startswith(prefix)
            ]
            assert by_change(got) == wanted[: len(got)]
            for at, (change, is_last) in enumerate(got):
                following = wanted[at + 1 :]
                assert is_last == (not following or following[0][0] != change[0])
            if position is None:
                assert len(got) == len(wanted)
        assert late > 10
        assert on_time > 100

    def test_read_stops_at_the_requested_limit(self) -> None:
        """It exceeds the limit only to finish one change."""
        history = History(tuning=Tuning(segment_changes=2000))
        for index in range(1, 1001):
            history.record(index, (f"key{index}",), (record_of(index, "x" * 1000),))
        found, position = history.read(0, "", 0, 10, 1 << 30)
        assert (len(found), position) == (10, 10)
        found, position = history.read(0, "key1000", 0, 10, 1 << 30)
        assert (len(found), position) == (0, 10)
        found, position = history.read(0, "", 0, 1000, 5000)
        assert (len(found), position) == (5, 5)
        size = len("key1") + len(record_of(1, "x" * 1000)) + _OVERHEAD
        assert history.read(0, "", 0, 1000, 3 * size)[1] == 3
        assert history.read(0, "", 0, *ALL, until=7)[1] == 7

    @pytest.mark.parametrize(
        ("length", "stops"), [(3, [1, 2]), (4, []), (70, [33, 66])]
    )
    def test_readers_skip_other_keys_by_sorting_one_more_segment_each(
        self, length: int, stops: list[int]
    ) -> None:
        """Each examines one change, and a segment has from 4 to 32 changes."""
        history = History(tuning=Tuning(segment_changes=4))
        for index in range(1, length + 1):
            history.record(index, ("other",), (None,))
        position = 0
        for stop in (*stops, None):
            found, position = history.read(position, "key", 0, 1, 1)
            assert (found, position) == ([], stop)
        if length > 4:
            assert history.read(0, "key", 0, 3, 1) == ([], None)
        history.forget()
        assert history._index.next_segment(0) is None

    def test_index_fills_its_gaps_and_is_dropped_with_the_changes(self) -> None:
        history = History(64, tuning=Tuning(segment_changes=4))
        for index in range(1, 61):
            history.record(index, (f"key{index % 10}",), (None,))
        for after in 50, 48, 30, 28, 0, 0:
            found = [index for index, *_ in told(history, after, "key9")]
            assert found == [it for it in range(after + 1, 61) if it % 10 == 9]
        spans = [(it.start, it.end) for it in history._index._segments]
        assert spans == [(0, 30), (30, 50), (50, 60)]
        history.record(61, ["other"] * 60, [None] * 60)
        assert history._index.next_segment(0) is None

    def test_watcher_near_the_end_pays_nothing_for_the_index(self) -> None:
        history = History(tuning=Tuning(segment_changes=4))
        for index in range(1, 10):
            history.record(index, ("key",), (None,))
        history._index = Mock(wraps=history._index)
        assert [index for index, *_ in told(history, 6, "key")] == [7, 8, 9]
        assert history._index.mock_calls == []

    def test_segment_is_scanned_if_more_than_a_quarter_of_it_matches(self) -> None:
        segment = HistoryIndex().add(10, [*"zbzazbza"])
        found = [segment.find(prefix, 12) for prefix in "abcz~"]
        assert found == [[13, 17], [15], [], None, []]

    def test_read_stops_at_the_limit_even_within_a_large_entry(self) -> None:
        history = History()
        for number in range(1000):
            history.record(1, (f"key{number}",), (record_of(1, "x" * 1000),))
        found, position = history.read(0, "", 0, 10, 5000)
        assert (len(found), position) == (5, 5)
        assert not any(is_last for _, is_last in found)


class TestPrefixes:
    def test_watchers_of_a_matching_prefix_are_notified_once(self) -> None:
        """They get the position of the first change since the last notification."""
        history = History()
        prefixes = history.prefixes
        watchers = {prefix: Watcher() for prefix in ("", "a", "a/b", "a/bc", "é", "b")}
        for prefix, watcher in watchers.items():
            prefixes.add(prefix, watcher)
        second = Watcher()
        prefixes.add("a", second)
        for key in ("x", "a", "a/b", "a/b", "aé"):
            history.record(1, (key,), (None,))
        assert not any(watcher.positions for watcher in watchers.values())
        prefixes.notify()
        prefixes.notify()
        assert {prefix: w.positions for prefix, w in watchers.items()} == {
            "": [0],
            "a": [1],
            "a/b": [2],
            "a/bc": [],
            "é": [],
            "b": [],
        }
        assert second.positions == [1]
        history.record(2, ("é!",), (None,))
        prefixes.notify()
        assert watchers["é"].positions == [5]
        assert watchers[""].positions == [0, 5]

    def test_watchers_are_notified_of_every_key_that_an_entry_sets(self) -> None:
        """That includes keys whose changes are dropped from the history immediately."""
        history = History(max_changes=32)
        watchers = {key: Watcher() for key in ("key0", "key1", "key99")}
        for key, watcher in watchers.items():
            history.prefixes.add(key, watcher)
        history.record(1, ("other",), (None,))
        history.record(2, [f"key{n}" for n in range(100)], [record_of(2, "x")] * 100)
        history.prefixes.notify()
        assert {key: each.positions for key, each in watchers.items()} == {
            "key0": [1],
            "key1": [2],
            "key99": [100],
        }
        assert history.end == 101
        assert history.end - history.first <= 32
        assert history.complete_after(2) == 2

    def test_watchers_are_woken_by_the_first_matching_change_or_a_restore(self) -> None:
        history = History()
        woken: list[int] = []
        history.prefixes.wake = lambda: woken.append(history.end)
        history.record(1, ("a",), (None,))
        history.forget()
        assert woken == []
        watcher = Watcher()
        history.prefixes.add("a", watcher)
        history.record(2, ("b",), (None,))
        history.record(3, ("a",), (None,))
        history.record(4, ("a",), (None,))
        assert woken == [3]
        history.prefixes.notify()
        history.record(5, ("a",), (None,))
        assert woken == [3, 5]
        history.forget()
        assert woken == [3, 5, 5]
        history.prefixes.notify()
        assert watcher.positions == [2]

    def test_removing_all_watchers_empties_the_prefix_index(self) -> None:
        prefixes = History().prefixes
        watchers = [(f"{number % 7}" * (number % 5), Watcher()) for number in range(50)]
        for prefix, watcher in watchers:
            prefixes.add(prefix, watcher)
        assert prefixes.lengths == [0, 1, 2, 3, 4]
        for prefix, watcher in watchers:
            prefixes.remove(prefix, watcher)
        assert prefixes.lengths == []
        assert prefixes._groups == {}


@pytest.mark.parametrize(
    ("after", "until", "expected"),
    [(0, 0, True), (0, 2, False), (1, 2, True), (1, 3, False), (3, 9, True)],
)
def test_prefix_is_unchanged_only_in_a_known_period_without_its_changes(
    after: int, until: int, expected: bool
) -> None:
    history = History()
    history.forget()
    assert history.is_unchanged("a", after, until) == (after == until)
    history.complete_after(1)
    for index, key in (2, "b"), (3, "a"), (4, "b"):
        history.record(index, [key], [record_of(index, "v")])
    assert history.is_unchanged("a", after, until) == expected


@pytest.mark.parametrize("limits", [{"max_changes": 5}, {"max_bytes": 2000}])
def test_shortcut_for_etcd_puts_keeps_the_same_changes(limits: dict[str, int]) -> None:
    quick, general = History(**limits), History(**limits)
    for index in range(1, 20):
        changes = (KEYS + "k" * 100, CREATED), (record_of(index, "v" * 100),) * 2
        quick.record_etcd_puts(index, *changes)
        general.record(index, *changes)
        assert (told(quick), quick.end) == (told(general), general.end)
    assert quick.first > 0
    assert (quick.complete_after(index) > 0, quick.start) == (True, 0)


def test_reset_forgets_the_removals() -> None:
    history = History()
    history.record(1, ["a"], [None])
    history.forget()
    assert not history.removals.may_include("a", "", range(9))


def test_snapshot_carries_the_latest_revision_and_the_minimum() -> None:
    loaded = Revisions()
    loaded.load(Revisions(last=7, minimum=5).encode())
    assert (loaded.current(9), loaded.minimum) == (7, 5)
