"""The undo log remembers as much as fits, and more while a watcher needs it."""

from contextlib import suppress
from math import inf

import pytest

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv import undo
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set
from hraftd.node.kv.etcd.layout import CREATED, KEYS
from hraftd.node.kv.history import History
from hraftd.node.kv.records import INDEX_BYTES, record_of
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.kv.undo import Forgotten, UndoLog

NAME, RECORD = KEYS + "a", bytes(1000)
SIZE = undo._ENTRY_OVERHEAD + undo._KEY_OVERHEAD + len(NAME) + len(RECORD)

#: How many entries fit into the log and into its backlog.
ROOM, BACKLOG = 3, 4


def new_log(needed_after):
    tuning = Tuning(undo_bytes=ROOM * SIZE, backlog_bytes=BACKLOG * SIZE)
    history = History(tuning=tuning)
    history.keep_after(needed_after)
    return history, UndoLog(history, tuning)


def known(log, indexes):
    """Return the records that are not forgotten, by index."""
    records = {}
    for index in indexes:
        with suppress(Forgotten):
            records[index] = log.record_before(index, NAME)
        assert log.size_before(index, NAME) == len(records.get(index) or b"")
    return records


@pytest.mark.parametrize("needed_after", [0, 5, inf])
def test_backlog_has_the_latest_records_that_a_watcher_needs(needed_after):
    history, log = new_log(needed_after)
    for index in range(1, 13):
        indexes = range(1, index + 1)
        log.save(index, {NAME: RECORD}, {})
        log.save(index, {NAME: b"from within the same entry"}, {})
        backlog = [it for it in indexes if needed_after < it <= index - ROOM][-BACKLOG:]
        kept = [*backlog, *indexes[-ROOM:]]
        assert known(log, indexes) == dict.fromkeys(kept, RECORD)
        assert log.etcd_complete_after == max(index - ROOM, 0)
        # Writes are throttled while a watcher depends on the backlog.
        assert history.overdue == max(backlog, default=0)
    for served in kept[:-ROOM]:
        history.keep_after(served)
        assert min(known(log, indexes)) == served + 1


def test_other_keys_neither_enter_the_backlog_nor_compact_a_revision():
    history, log = new_log(0)
    for index in range(1, 13):
        log.save(index, {"x" * len(NAME): RECORD}, {})
    assert (history.overdue, log.etcd_complete_after, len(log._entries)) == (0, 0, ROOM)
    assert len(log.entries_between(12 - ROOM, 12)) == ROOM
    with pytest.raises(Forgotten):
        log.entries_between(12 - ROOM - 1, 12)


@pytest.mark.parametrize(
    ("names", "is_etcd"),
    [([], True), ([CREATED], True), (["x", NAME], True), (["my/etcd/key"], False)],
)
def test_entry_counts_as_etcds_if_it_replaced_an_etcd_key_or_nothing(names, is_etcd):
    """Only etcd's changes are saved although they have replaced nothing."""
    history, log = new_log(0)
    log.save(1, dict.fromkeys(names, RECORD), {})
    for index in range(2, 2 + ROOM):
        log.save(index, {"x" * len(NAME): RECORD}, {})
    assert log.etcd_complete_after == history.overdue == (1 if is_etcd else 0)


def test_neither_the_log_nor_the_history_lowers_the_overdue_index():
    history, log = new_log(0)
    history.overdue = ROOM
    for index in range(1, ROOM + 2):
        log.save(index, {NAME: RECORD}, {})
    assert history.overdue == ROOM
    history.record(1, [NAME], [bytes(DEFAULT_TUNING.history_bytes)])
    assert history.overdue == ROOM


@pytest.mark.parametrize(("needed_after", "fit"), [(0, BACKLOG), (inf, ROOM)])
def test_entry_is_known_completely_or_not_at_all(needed_after, fit):
    _, log = new_log(needed_after)
    for count, letter in enumerate("abcdefghijkl", 1):
        log.save(1, {KEYS + letter: RECORD}, {})
        assert known(log, [1]) == ({1: RECORD} if count <= fit else {})
    assert log._bytes == log._backlog_bytes == 0


@pytest.mark.parametrize("is_finished", [True, False])
def test_snapshot_leaves_only_entries_that_were_finished(is_finished):
    history, log = new_log(inf)
    log.save(1, {NAME: RECORD}, {})
    if is_finished:
        history.record(1, [NAME], [None])
    history.forget()
    history.complete_after(5)
    assert known(log, range(1, 6)) == ({1: RECORD} if is_finished else {})


def test_entries_of_another_history_are_not_mistaken_for_new_ones():
    history, log = new_log(inf)
    history.record(5, [NAME], [None])
    log.save(5, {NAME: RECORD}, {})
    history.forget()
    history.complete_after(2)
    assert log.entries_between(2, 9) == []


def test_snapshot_drops_an_unfinished_entry_from_the_backlog():
    history, log = new_log(0)
    log.save(1, {KEYS + letter: RECORD for letter in "abcd"}, {})
    assert known(log, [1])
    history.forget()
    history.complete_after(5)
    assert not known(log, [1])


@pytest.mark.parametrize(
    ("start", "later", "expected"),
    [
        (None, [6], {5: b"old", 6: b"new"}),
        (None, [5], {5: b"new"}),
        (2, [6], {5: None, 6: b"new"}),
        (5, [6, 7], {5: b"old", 6: b"new", 7: b"new"}),
    ],
)
def test_entry_outlasts_a_reset_only_if_it_precedes_the_new_state(
    start, later, expected
):
    history, log = new_log(inf)
    history.record(5, [NAME], [None])
    log.save(5, {NAME: record_of(1, "old")}, {})
    history.forget()
    if start is not None:
        history.complete_after(start)
    for index in later:
        log.save(index, {NAME: record_of(1, "new")}, {})
    records = known(log, expected)
    assert {index: it and it[INDEX_BYTES:] for index, it in records.items()} == expected
    if start is not None:
        assert log.complete_after() == start


@pytest.mark.parametrize(
    ("name", "deadlines", "fits"),
    [(NAME, {}, True), (NAME + "a", {}, False), (NAME, {NAME: bytes(8)}, False)],
)
def test_names_and_deadlines_count_towards_the_size(name, deadlines, fits):
    log = UndoLog(History(), Tuning(undo_bytes=SIZE))
    log.save(1, {name: RECORD}, deadlines)
    assert log.complete_after() == (0 if fits else 1)


def test_etcd_change_in_an_entry_that_was_dropped_is_forgotten():
    _, log = new_log(inf)
    log.save(1, {"x": RECORD * 2 * ROOM}, {})
    log.save(1, {NAME: RECORD}, {})
    assert not known(log, [1])


def test_key_had_no_record_before_the_entry_that_created_it():
    _, log = new_log(inf)
    log.save(1, {}, {})
    log.save(2, {NAME: record_of(2, "set earlier in the same entry")}, {})
    assert [log.record_before(index, NAME) for index in (1, 2, 3)] == [None] * 3
    assert [entry.index for entry in log.entries_between(1, 3)] == [2]


def test_store_saves_an_etcd_change_even_if_it_has_replaced_nothing():
    store = KeyValueStore()
    for index, key in (2, NAME), (3, "native"):
        store.apply(index, encode_command(Set(((key, "v"),))))
    assert [entry.index for entry in store.undo.entries_between(0, 3)] == [2]
