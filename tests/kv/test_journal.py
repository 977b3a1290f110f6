"""The store keeps an application's journal without understanding it."""

import pytest

from hraftd.common.encoding.entries import CodecError
from hraftd.common.tuning import Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import BackupChunk, JournalEntry, RequireVersion
from hraftd.node.kv.store import KeyValueStore


def store_with(*payloads, application="App"):
    store = KeyValueStore(Tuning(chunk_bytes=60))
    store.apply(1, encode_command(RequireVersion(4)))
    for index, payload in enumerate(payloads, 2):
        store.apply(index, encode_command(JournalEntry(application, 0, payload)))
    return store


def load(pieces):
    store = KeyValueStore()
    restoration = store.restore()
    for piece in pieces:
        restoration.add(piece)
    restoration.finish()
    return store


def restore_backup(store, source):
    for number, piece in enumerate([*source.snapshot(), b""]):
        result = store.apply(
            50 + number, encode_command(BackupChunk("b", number, piece))
        )
    return result


def test_snapshot_is_unaffected_by_later_journal_compaction():
    store = store_with(b"1", b"2", b"3")
    store.journal.compact(0, 2, [b"check", b"point"])
    pieces = store.snapshot()
    store.journal.compact(0, 3, [b"later"])
    journal = load(pieces).journal
    assert (journal.application, journal.start) == ("App", 2)
    assert (journal.checkpoint, journal.entries) == ([b"check", b"point"], [b"3"])


def test_snapshot_uses_format_5_only_if_the_store_has_a_journal():
    assert [next(s.snapshot())[0] for s in (store_with(), store_with(b"1"))] == [4, 5]


def test_snapshot_with_missing_journal_entries_is_rejected():
    pieces = [*store_with(b"x" * 50, b"y" * 50).snapshot()]
    with pytest.raises(CodecError, match="journal items"):
        load(pieces[:-1])


def test_journal_ignores_entries_of_other_applications_and_outdated_checkpoints():
    store = store_with(b"1", b"2")
    store.apply(9, encode_command(JournalEntry("Other", 0, b"3")))
    store.journal.compact(0, 1, [b"new"])
    store.journal.compact(0, 1, [b"old"])
    store.journal.compact(7, 2, [b"another epoch"])
    assert (store.journal.checkpoint, store.journal.entries) == ([b"new"], [b"2"])


def test_journal_ignores_delayed_entries_from_before_a_restore():
    store = store_with(b"1", b"2")
    restore_backup(store, store_with(b"backup"))
    store.apply(90, encode_command(JournalEntry("App", 0, b"delayed")))
    store.apply(91, encode_command(JournalEntry("App", store.journal.epoch, b"new")))
    assert store.journal.entries == [b"backup", b"new"]


@pytest.mark.parametrize(
    "source", [store_with(), store_with(b"x", application="Other")]
)
def test_backup_is_refused_if_its_journal_is_missing_or_for_another_application(source):
    store = store_with(b"1")
    assert "but this cluster holds App" in str(restore_backup(store, source))
    assert store.journal.entries == [b"1"]
